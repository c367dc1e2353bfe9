// A user's turns with an agent: the channel's messages, completed with the details that only their jobs have.

import { loadTurns } from "./history.js";
import { isFinished, isOpen, lastPostSeq, mayBeFailure, supersededBy, turnsOf } from "./turns.js";

/** @import { Accord, Channel, Message, SendOptions } from "../accord.js" */
/** @import { JobInfo, Turn } from "./turns.js" */

export class Conversation {
  #accord;
  #agent;
  /**
   * The last read of each job, with the newest `seq` and the job's answer at its start.
   * @type {Map<string, {job?: JobInfo, seq: number, answer?: Message}>}
   */
  #reads = new Map();
  /** @type {Map<string, Pick<Message, "job" | "supersedes">>} The fields that the node did not store, by message. */
  #fields = new Map();
  /** @type {Map<string, string>} By job. The channel forgets a draft when it reconnects. */
  #drafts = new Map();

  /**
   * @param {Accord} accord
   * @param {Channel} channel
   * @param {string} [agent]
   */
  constructor(accord, channel, agent) {
    this.#accord = accord;
    this.channel = channel;
    this.#agent = agent;
  }

  get newestSeq() {
    return this.channel.state.messages.at(-1)?.seq ?? 0;
  }

  /** Messages below this `seq` may exist without being loaded. */
  get loadedSeq() {
    const { messages, hasOlder } = this.channel.state;
    return hasOlder ? (messages[0]?.seq ?? Infinity) : 0;
  }

  get isSuperseded() {
    return supersededBy(this.#messages(), this.#accord.state.username);
  }

  /**
   * @param {Message[]} [older] Messages below `loadedSeq`.
   * @returns {Turn[]}
   */
  turns(older) {
    const turns = turnsOf(this.#messages(older), {
      username: this.#accord.state.username,
      agent: this.#agent,
    });
    for (const turn of turns) {
      const { id } = turn.command;
      const { job, seq = 0 } = this.#reads.get(id) ?? {};
      const draft = this.channel.state.answers.find((each) => each.job === id);
      if (turn.answer) this.#drafts.delete(id);
      else if (draft) this.#drafts.set(id, draft.text);
      turn.draft = this.#drafts.get(id);
      turn.state = job?.state;
      const last = turn.questions.at(-1);
      if (last && !last.reply && isOpen(turn))
        last.isOpen = last.question.seq > seq || waitsFor(job, last.question.id);
    }
    return turns;
  }

  /** @param {number} count How many of the channel's messages to load at least. */
  async load(count) {
    await this.channel.whenCaughtUp();
    await loadTurns(this.channel, count, { username: this.#accord.state.username, agent: this.#agent });
    await this.refresh();
  }

  /** Reads the jobs of the turns whose messages leave something in doubt. */
  async refresh() {
    await this.channel.whenCaughtUp();
    const asked = this.channel.state.messages.filter(({ agent, reply_to }) => agent && !reply_to);
    const doubtful = this.turns().filter((turn) => {
      const { command, answer, questions } = turn;
      const read = this.#reads.get(command.id);
      if (read && (!read.job || isFinished(read.job))) return false;
      if (!isOpen(turn)) return mayBeFailure(answer);
      // An answer that continues without a reply shows that its question has expired.
      if (questions.at(-1)?.isOpen && answer !== read?.answer) return true;
      return asked.some(({ seq, job = command.id }) => job === command.id && seq > (read ?? command).seq);
    });
    await Promise.all(doubtful.map(({ command }) => this.readJob(command.id)));
  }

  /** @param {string} id */
  async readJob(id) {
    const seq = this.newestSeq;
    const answer = this.channel.state.messages.find(({ agent, reply_to }) => agent && reply_to === id);
    /** @type {JobInfo | undefined} */
    const job = await this.channel.request(`/jobs/${id}`).catch((error) => {
      if (error.status !== 404) throw error;
    });
    // Its text alone does not always show that a message has started a job.
    if (job) this.#fields.set(id, { ...this.#fields.get(id), job: id });
    if (job?.question) this.#fields.set(job.question.id, { job: id });
    const other = this.#reads.get(id);
    const isOvertaken = other?.job && (isFinished(other.job) || other.seq > seq);
    if (!isOvertaken || (job && isFinished(job))) this.#reads.set(id, { job, seq, answer });
    return job;
  }

  /** @param {string} id A job's. */
  async cancel(id) {
    const username = encodeURIComponent(this.#accord.state.username ?? "");
    await this.channel.request(`/jobs/${id}?username=${username}`, { method: "DELETE" }).catch((error) => {
      // The job has ended meanwhile, or the message has started none.
      if (error.status !== 409 && error.status !== 404) throw error;
    });
    await this.readJob(id);
  }

  /**
   * Resolves once the channel's state has the message. An acknowledgement can overtake earlier frames.
   * @param {string} text
   * @param {SendOptions} options
   */
  async post(text, options) {
    const { channel } = this;
    const message = await channel.send(text, options);
    while (channel.state.status !== "closed" && this.newestSeq < message.seq) {
      await new Promise((resolve) => {
        const remove = channel.on("state", () => resolve(remove()));
      });
    }
    return message;
  }

  /**
   * Posts a message in place of the user's turns from `supersedes` on.
   * @param {string} text
   * @param {SendOptions} options
   * @param {number} supersedes
   */
  async replace(text, options, supersedes) {
    const stored = await this.post(text, { ...options, supersedes }).catch((error) => {
      // The channel is no direct conversation, the message has expired, or the cluster lacks the feature.
      if (![400, 410, 501].includes(error.status)) throw error;
    });
    if (stored) return stored;
    const replaced = this.turns().filter((turn) => lastPostSeq(turn) >= supersedes);
    const message = await this.post(text, options);
    this.#fields.set(message.id, { ...this.#fields.get(message.id), supersedes });
    await Promise.all(replaced.filter(isOpen).map(({ command }) => this.cancel(command.id)));
    return message;
  }

  /** @param {Message[]} older */
  #messages(older = []) {
    return [...older, ...this.channel.state.messages].map((message) => {
      const fields = this.#fields.get(message.id);
      return fields ? { ...message, ...fields } : message;
    });
  }
}

/**
 * @param {JobInfo | undefined} job
 * @param {string} question Its id.
 */
export function waitsFor(job, question) {
  return job?.state === "waiting" && job.question?.id === question;
}
