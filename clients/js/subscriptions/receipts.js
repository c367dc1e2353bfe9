// Acknowledges batches and gives them back, while the loop continues.
//
// Invariant: one request runs at a time, with all receipts that have waited for it. The queue holds at most the
// batches of one pull, because the consumer flushes it before the next.

import { AccordError } from "../accord.js";
import { isEmpty } from "../src/rest.js";
import { abortable, backgroundTimeout, backoffMs, isTransient } from "../src/retry.js";
import { pause } from "../worker/cluster.js";

/** @typedef {{action: "ack" | "nack", delayMs?: number, expiresAt: number}} Verdict */
/** @typedef {Verdict & {receipt: string, settle(error?: AccordError): void}} Queued */

/** How long an ending loop tries to send its receipts. It outlasts a request to a frozen node. */
const CLOSING_MS = 15_000;

export class Receipts {
  #cluster;
  #path;
  #stopping;
  /** @type {Queued[]} */
  #queue = [];
  /** @type {Promise<void> | undefined} */
  #sending;
  #closed = new AbortController();

  /**
   * @param {import("../worker/cluster.js").Cluster} cluster
   * @param {string} path The subscription.
   * @param {AbortSignal} stopping Limits the wait of `flush`.
   */
  constructor(cluster, path, stopping) {
    this.#cluster = cluster;
    this.#path = path;
    this.#stopping = stopping;
  }

  /**
   * Retries until `expiresAt`.
   * @param {string} receipt
   * @param {Verdict} verdict
   * @returns {Promise<AccordError | undefined>} The error, if it failed. Never rejects.
   */
  send(receipt, verdict) {
    return new Promise((settle) => {
      this.#queue.push({ ...verdict, receipt, settle });
      this.#sending ??= this.#sendAll();
    });
  }

  /** Resolves once all receipts are answered, or the consumer stops. */
  async flush() {
    await abortable(this.#sending, this.#stopping).catch(() => {});
  }

  async close() {
    const error = new AccordError("No node answered before the loop ended.", 0, "/problems/closed");
    const timer = backgroundTimeout(CLOSING_MS, () => this.#closed.abort(error));
    await this.#sending;
    clearTimeout(timer);
  }

  async #sendAll() {
    while (this.#queue.length > 0) {
      const [{ action, delayMs }] = this.#queue;
      const group = this.#queue.filter((other) => other.action === action && other.delayMs === delayMs);
      this.#queue = this.#queue.filter((other) => !group.includes(other));
      const error = await this.#post(group);
      // With a list, the other receipts were accepted.
      for (const { receipt, settle } of group)
        settle(error?.receipts?.includes(receipt) === false ? undefined : error);
    }
    this.#sending = undefined;
  }

  /** @param {Queued[]} group */
  async #post(group) {
    const [{ action, delayMs, expiresAt }] = group;
    const { signal } = this.#closed;
    const body = { receipts: group.map(({ receipt }) => receipt), delay_ms: delayMs };
    for (let failures = 0; ; failures++) {
      try {
        await this.#cluster.request(`${this.#path}/${action}`, { body, signal }, isEmpty);
        return undefined;
      } catch (thrown) {
        const error = /** @type {AccordError} */ (thrown);
        if (signal.aborted || !isTransient(error) || performance.now() > expiresAt) return error;
        await pause(backoffMs(failures), signal).catch(() => {});
      }
    }
  }
}
