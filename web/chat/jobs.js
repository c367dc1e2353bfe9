// The agents' unfinished jobs in a channel, with the text of their answers so far.
//
// No frame reports that a job is queued, or that a queued job was cancelled. The list is therefore read after a join
// and after each command, and polled while a job is unfinished. An idle channel is not polled, so it can hibernate.

import { redraw } from "../ui/draw.js";

/** @import { Channel, Message } from "../../accord.js" */
/**
 * @typedef {object} Job An entry of `GET …/jobs`.
 * @property {string} id
 * @property {number} seq
 * @property {string} agent
 * @property {string} username
 * @property {string} message
 * @property {"pending" | "running" | "waiting" | "done" | "failed" | "cancelled"} state
 */
/** @typedef {{id: string, agent: string, text: string, status: string, command?: Job}} Work */

/** The time between two reads. It doubles while nothing happens, because most jobs start at once. */
const INTERVAL_MS_MIN = 400;
const INTERVAL_MS_MAX = 3_000;
const STATUS = new Map([
  ["pending", "Waiting to start…"],
  ["running", "Thinking…"],
  ["waiting", "Waiting to try again…"],
]);

export class Jobs {
  /** @type {Job[]} */
  #listed = [];
  /** @type {Set<string>} The jobs that ended after the latest read began. */
  #ended = new Set();
  #isShown = false;
  #isJoined = false;
  #isStale = true;
  #isReading = false;
  #readAt = -Infinity;
  #intervalMs = INTERVAL_MS_MIN;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #channel;

  /** @param {Channel} channel */
  constructor(channel) {
    this.#channel = channel;
    channel.on("state", ({ status }) => {
      if (this.#isJoined === (status === "joined")) return;
      this.#isJoined = status === "joined";
      if (status === "closed") this.#listed = [];
      this.#invalidate();
    });
    channel.on("message", (message) => this.#received(message));
    channel.on("change", (change) => {
      if (change.type !== "edited" && change.type !== "deleted") return;
      const job = this.#listed.find(({ seq }) => seq === change.seq);
      if (!job) return;
      // Deleted or replaced text must not stay on the screen.
      job.message = "";
      this.#invalidate();
    });
    channel.on("gap", () => {
      this.#listed = [];
    });
  }

  /** @returns {Work[]} Oldest first. */
  get unfinished() {
    const answers = new Map(this.#channel.state.answers.map((answer) => [answer.job, answer]));
    /** @type {Work[]} */
    const all = [];
    for (const command of this.#listed) {
      const { id, agent, state } = command;
      const [answer, status] = [answers.get(id), STATUS.get(state)];
      answers.delete(id);
      if (status) all.push({ id, agent, command, text: "", status, ...(answer && progress(answer)) });
    }
    // The first words can arrive before the list.
    for (const [id, answer] of answers) all.push({ id, agent: answer.agent, ...progress(answer) });
    return all.filter(({ id }) => !this.#ended.has(id));
  }

  /** @param {boolean} isShown */
  show(isShown) {
    this.#isShown = isShown;
    this.#schedule();
  }

  /** @param {string} id */
  async stop(id) {
    try {
      await this.#channel.request(`/jobs/${id}`, { method: "DELETE" });
    } catch (error) {
      const { problem } = /** @type {import("../../accord.js").AccordError} */ (error);
      if (problem !== "/problems/job-over" && problem !== "/problems/unknown-job") throw error;
    }
    this.#end(id);
  }

  /** @param {Message} message */
  #received({ agent, reply_to, message }) {
    if (agent && reply_to) this.#end(reply_to);
    else if (message.startsWith("/")) this.#invalidate();
  }

  /** @param {string} id */
  #end(id) {
    if (this.#isReading) this.#ended.add(id);
    const job = this.#listed.find((other) => other.id === id);
    if (job) job.state = "done";
    // The next job may have started, and a reply to `/cancel` ends other jobs.
    if (this.unfinished.length > 0) this.#invalidate();
  }

  #invalidate() {
    this.#isStale = true;
    this.#intervalMs = INTERVAL_MS_MIN;
    this.#schedule();
  }

  #schedule() {
    clearTimeout(this.#timer);
    if (!this.#isShown || !this.#isJoined || this.#isReading) return;
    if (!this.#isStale && this.unfinished.length === 0) return;
    this.#timer = setTimeout(() => this.#read(), this.#readAt + this.#intervalMs - performance.now());
  }

  async #read() {
    this.#isReading = true;
    this.#isStale = false;
    this.#intervalMs = Math.min(2 * this.#intervalMs, INTERVAL_MS_MAX);
    try {
      /** @type {Job[]} */
      const jobs = await this.#channel.request("/jobs");
      this.#listed = jobs.map((job) => (this.#ended.has(job.id) ? { ...job, state: "done" } : job));
    } catch {
      // The connection's own notice explains an outage.
      this.#isStale = true;
    }
    this.#ended.clear();
    this.#isReading = false;
    this.#readAt = performance.now();
    this.#schedule();
    redraw();
  }
}

/** @param {import("../../accord.js").Answer} answer */
function progress({ text, ended }) {
  return { text, status: ended === "retry" ? "Trying again…" : "Answering…" };
}
