// The agents' unfinished jobs in a channel, with the text of their answers so far.
//
// No frame reports that a job is queued, or that a queued job was cancelled. The list is therefore read after a join
// and after each command, and polled while a job is active. A job that waits for a reply or a time is not polled, so
// its channel can hibernate.

import { redraw } from "../ui/draw.js";
import { findLoaded } from "./copies.js";

/** @import { Change, Message } from "../../accord.js" */
/**
 * @typedef {object} Job An entry of `GET …/jobs`.
 * @property {string} id
 * @property {number} seq
 * @property {string} agent
 * @property {string} username
 * @property {string} message
 * @property {"pending" | "running" | "waiting" | "done" | "failed" | "cancelled"} state
 * @property {"reply" | "time"} [waits_for]
 * @property {number} [next_attempt_at]
 * @property {{id: string, seq: number}} [question]
 * @property {number} [reply_seq]
 */
/** @typedef {{id: string, agent: string, text: string, status: string, command?: Job}} Work */

/** The time between two reads. It doubles while nothing happens, because most jobs start at once. */
const INTERVAL_MS_MIN = 400;
const INTERVAL_MS_MAX = 3_000;
/** Below the largest delay of a timer, which is 24 days. */
const PARKED_MS_MAX = 86_400_000;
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
  #room;

  /** @param {import("./room.js").Room} room */
  constructor(room) {
    const { channel } = room;
    this.#room = room;
    this.#channel = channel;
    channel.on("state", ({ status }) => {
      if (this.#isJoined === (status === "joined")) return;
      this.#isJoined = status === "joined";
      if (status === "closed") this.#listed = [];
      this.#invalidate();
    });
    channel.on("message", (message) => this.#received(message));
    channel.on("change", (change) => this.#changed(change));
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
      const begun = state === "running" && command.reply_seq ? { status: "Answering…" } : undefined;
      if (status) all.push({ id, agent, command, text: "", status, ...(answer ? progress(answer) : begun) });
    }
    // The first words can arrive before the list.
    for (const [id, answer] of answers) all.push({ id, agent: answer.agent, ...progress(answer) });
    return all.filter(({ id }) => !this.#ended.has(id));
  }

  /**
   * Returns the unfinished job whose command, question or streamed reply is this message.
   * @param {number} seq
   */
  of(seq) {
    return this.#listed.find((job) => job.seq === seq || job.question?.seq === seq || job.reply_seq === seq);
  }

  /**
   * Returns the `seq` of each open question that an agent has asked a user.
   * @param {string} agent
   * @param {string} username
   */
  questions(agent, username) {
    return this.#listed.flatMap((job) => (job.agent === agent && job.username === username && job.question?.seq) || []);
  }

  /** @param {boolean} isShown */
  show(isShown) {
    // A waiting job may have been cancelled in the meantime.
    this.#isStale ||= isShown && !this.#isShown && this.#listed.length > 0;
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
  #received({ agent, reply_to, message, streaming }) {
    if (agent && reply_to && !streaming) return this.#end(reply_to);
    const mayConcernJob = agent || reply_to || message.startsWith("/") || this.#room.info?.agent;
    if (mayConcernJob) this.#invalidate();
    // Any message in its thread can answer a question.
    else if (this.#listed.some(isParked)) this.#invalidate(INTERVAL_MS_MAX);
  }

  /** @param {Change} change */
  #changed(change) {
    if (change.type === "trimmed" || change.type === "reaction") return;
    const job = this.of(change.seq);
    if (change.type === "appended") {
      const reply = change.end ? findLoaded(this.#channel, change.seq) : undefined;
      const id = reply?.agent ? reply.reply_to : job?.id;
      if (id && change.end) this.#end(id);
      else if (job && job.state !== "running") this.#invalidate();
    } else if (job) {
      // Deleted or replaced text must not stay on the screen.
      if (job.seq === change.seq) job.message = "";
      this.#invalidate();
    }
  }

  /** @param {string} id */
  #end(id) {
    if (this.#isReading) this.#ended.add(id);
    this.#listed = this.#listed.filter((job) => job.id !== id);
    // The next job may have started, and a reply to `/cancel` ends other jobs.
    if (this.unfinished.length > 0) this.#invalidate();
  }

  #invalidate(withinMs = INTERVAL_MS_MIN) {
    this.#isStale = true;
    this.#intervalMs = Math.min(this.#intervalMs, withinMs);
    this.#schedule();
  }

  #schedule() {
    clearTimeout(this.#timer);
    if (!this.#isShown || !this.#isJoined || this.#isReading) return;
    const waitsMs = this.unfinished.map(({ command }) =>
      command && isParked(command) ? Number(command.next_attempt_at) - Date.now() : 0,
    );
    if (this.#isStale) waitsMs.push(0);
    if (waitsMs.length === 0) return;
    const pauseMs = this.#readAt + this.#intervalMs - performance.now();
    this.#timer = setTimeout(() => this.#read(), Math.max(pauseMs, Math.min(...waitsMs, PARKED_MS_MAX)));
  }

  async #read() {
    this.#isReading = true;
    this.#isStale = false;
    this.#intervalMs = Math.min(2 * this.#intervalMs, INTERVAL_MS_MAX);
    try {
      /** @type {Job[]} */
      const jobs = await this.#channel.request("/jobs");
      const asked = new Set(this.#listed.map(({ question }) => question?.id));
      this.#listed = jobs.filter(({ id, state }) => STATUS.has(state) && !this.#ended.has(id));
      for (const job of this.#listed) if (job.question && !asked.has(job.question.id)) this.#room.asked(job);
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

/**
 * Whether a job has given up its lease to wait for a reply or a time.
 * @param {Job} job
 */
export function isParked({ state, waits_for }) {
  return state === "waiting" && waits_for !== undefined;
}

/** @param {import("../../accord.js").Answer} answer */
function progress({ text, ended }) {
  return { text, status: ended === "retry" ? "Trying again…" : "Answering…" };
}
