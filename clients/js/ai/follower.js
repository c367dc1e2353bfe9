// Follows one job, and writes its answer as a UI message stream.
//
// Invariant: the chunks so far add up to the answer's current text. If that text is replaced, as by a new attempt,
// `reset-step` clears the message and the chunks begin again.

import { AccordError } from "../accord.js";
import { isTransient, Timer } from "../src/retry.js";
import { answerId, isFinished, mayBeFailure, metadataOf, openQuestionOf, questionPart } from "./turns.js";

/** @import { UIMessageChunk } from "ai" */
/** @import { Channel, Message } from "../accord.js" */
/** @import { JobInfo, Turn } from "./turns.js" */

/**
 * @typedef {object} FollowerHost
 * @property {Channel} channel
 * @property {() => Turn["questions"]} answered The job's questions that have a reply.
 * @property {() => Promise<JobInfo | undefined>} readJob
 * @property {string} [errorText] Ends the stream with this error, once it has written the answer as it is now.
 */

/** No frame reports that a job without an answer was cancelled, so the job is polled. The interval doubles. */
const POLL_MS_MIN = 1_000;
const POLL_MS_MAX = 30_000;
const TEXT_ID = "text";

export class Follower {
  #id;
  #host;
  #output;
  #timer = new Timer();
  #listeners;
  #isClosed = false;
  /** @type {string | undefined} The text that the chunks add up to. Undefined before the first one. */
  #text;
  /** @type {Set<string>} The ids of the questions that were written. */
  #questions = new Set();

  /**
   * @param {string} id The job's.
   * @param {FollowerHost} host
   * @param {ReadableStreamDefaultController<UIMessageChunk>} output
   */
  constructor(id, host, output) {
    this.#id = id;
    this.#host = host;
    this.#output = output;
    this.#listeners = [
      host.channel.on("state", () => this.#update()),
      host.channel.on("message", ({ agent, reply_to }) => agent && !reply_to && this.check()),
    ];
    this.#update();
    this.check();
  }

  /** Reads the job, to learn whether it has ended or waits for a reply. */
  async check(pollMs = POLL_MS_MIN) {
    if (this.#isClosed) return;
    try {
      const job = await this.#host.readJob();
      const { channel, answered } = this.#host;
      const open = openQuestionOf(job, answered());
      if (!job && this.#answer) return this.#finish(this.#answer);
      if (!job) throw new AccordError("No agent has received this message.", 404, "/problems/unknown-job");
      if (open || isFinished(job) || this.#host.errorText) {
        // The frames can be behind the job.
        const read = (/** @type {number | undefined} */ seq) => (seq ? channel.get(seq) : undefined);
        const [answer, question] = await Promise.all([read(job.reply_seq), read(open?.seq)]);
        return this.#finish(answer, question, job.state);
      }
    } catch (error) {
      if (!(error instanceof AccordError && isTransient(error))) return this.#fail(error);
    }
    if (!this.#isClosed) this.#timer.set(pollMs, () => this.check(Math.min(2 * pollMs, POLL_MS_MAX)));
  }

  close() {
    this.#isClosed = true;
    this.#timer.clear();
    for (const remove of this.#listeners) remove();
  }

  /** The id of the message that this stream still writes. */
  get messageId() {
    return this.#isClosed ? undefined : answerId(this.#id);
  }

  get #answer() {
    return this.#host.channel.state.messages.find(({ agent, reply_to }) => agent && reply_to === this.#id);
  }

  #update() {
    const { status, error, answers } = this.#host.channel.state;
    if (status === "closed")
      return this.#fail(error ?? new AccordError("The transport was closed.", 0, "/problems/closed"));
    const answer = this.#answer;
    if (mayBeFailure(answer)) return void this.check();
    if (answer && !answer.streaming) return this.#finish(answer);
    // The deltas of an agent with `reply = "message"` are absent for a moment after a reconnect.
    const text = answer?.message ?? answers.find(({ job }) => job === this.#id)?.text ?? this.#text;
    const questions = this.#host.answered();
    if (text || this.#text || questions.length > 0) this.#write(text ?? "", questions);
  }

  /**
   * @param {string} text
   * @param {Turn["questions"]} questions
   */
  #write(text, questions) {
    const output = this.#output;
    if (this.#text === undefined || !text.startsWith(this.#text)) {
      output.enqueue(
        this.#text === undefined ? { type: "start", messageId: answerId(this.#id) } : { type: "reset-step" },
      );
      output.enqueue({ type: "text-start", id: TEXT_ID });
      this.#text = "";
      this.#questions.clear();
    }
    const delta = text.slice(this.#text.length);
    if (delta) output.enqueue({ type: "text-delta", id: TEXT_ID, delta });
    this.#text = text;
    for (const asked of questions) {
      if (!this.#questions.has(asked.question.id)) output.enqueue(questionPart(asked));
      this.#questions.add(asked.question.id);
    }
  }

  /**
   * @param {Message | undefined} answer
   * @param {Message} [question] The one for which the job waits.
   * @param {JobInfo["state"]} [state]
   */
  #finish(answer, question, state) {
    if (this.#isClosed) return;
    this.close();
    const questions = [...this.#host.answered(), ...(question ? [{ question }] : [])];
    const { errorText } = this.#host;
    if (answer || errorText || this.#text !== undefined || questions.length > 0) {
      this.#write(answer?.message ?? this.#text ?? "", questions);
      this.#output.enqueue({ type: "text-end", id: TEXT_ID });
      this.#output.enqueue({ type: "finish", messageMetadata: metadataOf(answer, state) });
    }
    if (errorText) this.#output.enqueue({ type: "error", errorText });
    this.#output.close();
  }

  /** @param {unknown} error */
  #fail(error) {
    if (this.#isClosed) return;
    this.close();
    this.#output.error(error);
  }
}
