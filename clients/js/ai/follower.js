// Follows one job, and streams one assistant message of it until the job ends or asks a question.

import { AccordError } from "../accord.js";
import { isTransient, Timer } from "../src/retry.js";
import { exchangesOf } from "./messages.js";
import { isOpen, mayBeFailure } from "./turns.js";
import { Writer } from "./writer.js";

/** @import { UIMessageChunk } from "ai" */
/** @import { Message } from "../accord.js" */
/** @import { Conversation } from "./conversation.js" */
/** @import { Exchange } from "./messages.js" */
/** @import { Turn } from "./turns.js" */

/**
 * @typedef {object} Target
 * @property {Turn} turn As last seen.
 * @property {string} [messageId] Default: the turn's last assistant message.
 * @property {object} [inherited] The metadata of another message, with which the chat begins this one.
 * @property {string} [errorText] Ends the stream with this error, once it has written the message as it is now.
 */

/**
 * @typedef {object} FollowerHost
 * @property {(turn: Turn, written: Exchange) => void} onWrite
 * @property {(earlier: Exchange[]) => void} onEarlier Gets the exchanges before the one that the stream writes.
 * @property {() => void} onClose
 */

/** No frame reports that a job without an answer was cancelled, so the job is polled. The interval doubles. */
const POLL_MS_MIN = 1_000;
const POLL_MS_MAX = 30_000;

export class Follower {
  #conversation;
  #host;
  #output;
  #job;
  #errorText;
  /** The chat merges metadata, so a member can only be cleared with `null`. */
  #cleared;
  #writer = new Writer();
  #timer = new Timer();
  #listeners;
  #isClosed = false;
  /** @type {Map<number, Message>} The turn's messages by `seq`, because a busy channel drops them from its state. */
  #kept = new Map();
  /** @type {number | undefined} The newest `seq` that the job has named. The frames can be behind it. */
  #jobSeq;
  /** @type {Message | undefined} The answer as it was before the job was last read. */
  #checkedAnswer;

  /**
   * @param {Conversation} conversation
   * @param {Target} target
   * @param {FollowerHost} host
   * @param {ReadableStreamDefaultController<UIMessageChunk>} output
   */
  constructor(conversation, { turn, messageId, errorText, inherited }, host, output) {
    this.#conversation = conversation;
    this.#host = host;
    this.#output = output;
    this.#job = turn.command.id;
    this.#errorText = errorText;
    this.#cleared = inherited && Object.fromEntries(Object.keys(inherited).map((name) => [name, null]));
    this.turn = turn;
    this.messageId = messageId;
    this.#keep(turn);
    const { channel } = conversation;
    this.#listeners = [
      channel.on("state", () => this.#update()),
      channel.on("message", ({ agent, reply_to, job }) => agent && !reply_to && !job && this.check()),
    ];
    this.#update();
    this.check();
  }

  /** Reads the job, to learn whether it has ended or waits for a reply. */
  async check(pollMs = POLL_MS_MIN) {
    if (this.#isClosed) return;
    try {
      const answer = this.#current?.answer;
      const job = await this.#conversation.readJob(this.#job);
      if (!job && !this.#current?.answer)
        throw new AccordError("No agent has received this message.", 404, "/problems/unknown-job");
      const seqs = [job?.reply_seq ?? 0, job?.question?.seq ?? 0];
      const { channel, loadedSeq } = this.#conversation;
      for (const seq of seqs) if (seq && seq < loadedSeq) this.#kept.set(seq, await channel.get(seq));
      this.#jobSeq = Math.max(...seqs);
      this.#checkedAnswer = answer;
      this.#update();
    } catch (error) {
      if (!(error instanceof AccordError && isTransient(error))) return this.#fail(error);
    }
    if (!this.#isClosed) this.#timer.set(pollMs, () => this.check(Math.min(2 * pollMs, POLL_MS_MAX)));
  }

  /** Ends the stream without a further chunk. */
  end() {
    if (this.#isClosed) return;
    this.close();
    this.#output.close();
  }

  close() {
    this.#isClosed = true;
    this.#timer.clear();
    for (const remove of this.#listeners) remove();
    this.#host.onClose();
  }

  get #current() {
    const older = [...this.#kept.values()].filter(({ seq }) => seq < this.#conversation.loadedSeq);
    older.sort((one, other) => one.seq - other.seq);
    return this.#conversation.turns(older).find(({ command }) => command.id === this.#job);
  }

  /** @param {Turn} turn */
  #keep({ command, answer, questions }) {
    for (const message of [command, answer, ...questions.flatMap(({ question, reply }) => [question, reply])])
      if (message) this.#kept.set(message.seq, message);
  }

  #update() {
    if (this.#isClosed) return;
    const { status, error, isCaughtUp } = this.#conversation.channel.state;
    if (status === "closed")
      return this.#fail(error ?? new AccordError("The transport was closed.", 0, "/problems/closed"));
    const isBehind = this.#conversation.newestSeq < (this.#jobSeq ?? (this.#errorText ? Infinity : 0));
    if (!isCaughtUp || isBehind) return;
    const turn = this.#current;
    const exchanges = turn ? exchangesOf(turn) : [];
    this.messageId ??= exchanges.at(-1)?.response.id;
    const index = exchanges.findIndex(({ response }) => response.id === this.messageId);
    // The user's message was deleted or superseded.
    if (!turn || index < 0) return this.#finish();
    this.turn = turn;
    this.#keep(turn);
    if (mayBeFailure(turn.answer) && turn.answer?.message !== this.#checkedAnswer?.message)
      return void this.check();
    const { response, isEmpty } = exchanges[index];
    const isOver =
      !isOpen(turn) || turn.questions.at(-1)?.isOpen || index < exchanges.length - 1 || this.#errorText;
    this.#host.onEarlier(exchanges.slice(0, index));
    if (this.#writer.hasStarted || response.parts.length > 0 || (isOver && !isEmpty)) {
      for (const chunk of this.#writer.write(response, this.#cleared)) this.#output.enqueue(chunk);
      if (isOver) this.#output.enqueue({ type: "finish", messageMetadata: response.metadata });
      this.#host.onWrite(turn, exchanges[index]);
    }
    if (isOver) this.#finish();
  }

  #finish() {
    if (this.#errorText) this.#output.enqueue({ type: "error", errorText: this.#errorText });
    this.end();
  }

  /** @param {unknown} error */
  #fail(error) {
    if (this.#isClosed) return;
    this.close();
    this.#output.error(error);
  }
}
