// Turns the nodes' counters into the samples that the charts draw. Pure: time is passed in.

/** @import { Report } from "./monitor.js" */
/** @typedef {{at: number, rate?: number, latencyMs?: number, flushMs?: number}} Sample */

const KEPT_MS = 10 * 60_000;

export class History {
  /** @type {Sample[]} Oldest first. A value is missing where nothing was measured. */
  samples = [];
  /** @type {Map<number, {report: Report, rate?: number}>} By node. */
  #previous = new Map();
  /** @type {number | undefined} */
  #slowestMs;

  /** @param {number} ms How long a message of this window waited for its acknowledgement. */
  acknowledged(ms) {
    this.#slowestMs = Math.max(this.#slowestMs ?? 0, ms);
  }

  /**
   * @param {Report[]} reports
   * @param {number} at
   */
  sample(reports, at) {
    const steps = reports.map((report) => this.#step(report));
    const rates = steps.flatMap(({ rate }) => rate ?? []);
    const flushes = steps.flatMap(({ flushMs }) => flushMs ?? []);
    this.samples = this.samples.filter((sample) => at - sample.at <= KEPT_MS);
    this.samples.push({
      at,
      rate: rates.length > 0 ? rates.reduce((sum, rate) => sum + rate) : undefined,
      latencyMs: this.#slowestMs,
      flushMs: flushes.length > 0 ? Math.max(...flushes) : undefined,
    });
    this.#slowestMs = undefined;
  }

  /**
   * @param {Report} report
   * @returns {{rate?: number, flushMs?: number}}
   */
  #step(report) {
    const before = this.#previous.get(report.node);
    // The node has not answered since: its last rate is the best guess.
    if (before?.report === report) return { rate: before.rate };
    const step = before ? difference(before.report, report) : {};
    this.#previous.set(report.node, { report, rate: step.rate });
    return step;
  }
}

/**
 * @param {Report} old
 * @param {Report} now
 * @returns {{rate?: number, flushMs?: number}}
 */
function difference(old, now) {
  const seconds = (now.timestamp - old.timestamp) / 1000;
  const messages = now.usage.messages_in - old.usage.messages_in;
  const flushes = now.usage.fsyncs - old.usage.fsyncs;
  const flushSeconds = now.usage.fsync_seconds - old.usage.fsync_seconds;
  // Counters begin at zero when a node restarts.
  if (seconds <= 0 || Math.min(messages, flushes, flushSeconds) < 0) return {};
  return { rate: messages / seconds, flushMs: flushes > 0 ? (1000 * flushSeconds) / flushes : undefined };
}
