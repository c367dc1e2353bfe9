// Completes a job with an answer of any size: whole if the node can store it, and otherwise cut and marked.

import { Appends, isTooLarge } from "./appends.js";
import { itemsOf } from "./output.js";
import { byteLength, cutToBytes, wellFormed } from "./text.js";

/**
 * @typedef {object} AnswerState The stored text at a wait.
 * @property {number} [bytes]
 * @property {"full" | "refused"} [cut] Why further text is dropped.
 * @property {boolean} [isStale] Whether it lacks output, or has some from a path that the handler no longer takes.
 * @property {string} [partsDigest]
 */

export const ANSWER_BYTES_MAX = 1_024 * 1_024;
/** The default limit, for a webhook, or a node that does not tell its own. */
const MESSAGE_BYTES_MAX = 16_384;
/** For a node without the field `truncated`. */
const CUT_MARK = " … (cut off)";

export class Answer {
  #lease;
  #messageBytesMax;
  #isLimitKnown;
  #mark;
  #isStale;
  #partsDigest;

  /**
   * @param {import("./job.js").JobRequest} request
   * @param {import("./lease.js").Lease} lease
   * @param {import("./journal.js").Waiting | undefined} waiting
   * @param {(error: unknown) => void} onError
   */
  constructor(request, lease, waiting, onError) {
    this.#lease = lease;
    this.#messageBytesMax = request.message_bytes_max ?? MESSAGE_BYTES_MAX;
    this.#isLimitKnown = request.message_bytes_max !== undefined;
    this.#mark = request.command_revision === undefined ? CUT_MARK : "";
    this.#isStale = waiting?.isStale;
    this.#partsDigest = waiting?.partsDigest;
    /** The key of the wait up to which the answer has the text. */
    this.mutedUntil = waiting?.key;
    const limits = {
      bytesMax: request.answer_bytes_max ?? ANSWER_BYTES_MAX - byteLength(this.#mark),
      appendBytesMax: this.#messageBytesMax,
      mark: this.#mark,
    };
    this.appends = new Appends(lease, limits, waiting ?? {}, onError);
  }

  /** @returns {AnswerState} */
  get state() {
    const { bytes, cut } = this.appends;
    return { bytes, cut, isStale: this.#isStale || Boolean(this.mutedUntil) };
  }

  /** Makes `complete` write the whole answer again. */
  invalidate() {
    this.#isStale = true;
  }

  /** @param {import("./output.js").Output} output That of this run, which has reached the wait that it continues. */
  unmute(output) {
    this.mutedUntil = undefined;
    // A concurrent branch can be further than it was when the wait began.
    this.#isStale ||= output.partsDigest !== this.#partsDigest;
  }

  /**
   * @param {{message?: string, data?: object, state?: object, usage?: object, truncated?: boolean}} result
   * @param {import("./output.js").Output} output That of this run. The appends are flushed.
   */
  async complete({ message, truncated, ...fields }, { text, parts }) {
    let streamed = wellFormed(text);
    if (truncated && this.#mark) message = (message ?? streamed) + this.#mark;
    else if (truncated) Object.assign(fields, this.#truncated);
    const { isStale } = this.state;
    const hasStaleParts = isStale && (parts.length > 0 || this.#partsDigest);
    const room = this.#messageBytesMax - byteLength(JSON.stringify(fields.data) ?? "");
    const whole = message ?? streamed;
    const replaces = message !== undefined || (isStale && streamed);
    const mayFit = byteLength(whole) <= (this.#isLimitKnown ? room : ANSWER_BYTES_MAX);
    if (replaces && mayFit && !hasStaleParts && (await this.#tryComplete({ ...fields, message: whole })))
      return;
    const continues = whole.startsWith(streamed);
    let canAppend = message === undefined ? !(this.mutedUntil && streamed) : !isStale && continues;
    const needsRestart = !canAppend || (isStale && (streamed || parts.length > 0));
    if (needsRestart && !this.#mark && (await this.appends.restart())) {
      [streamed, canAppend] = [continues ? streamed : "", true];
      for (const item of itemsOf({ text: streamed, parts })) this.appends.write(item);
    }
    if (canAppend) {
      this.appends.write(whole.slice(streamed.length));
      await this.appends.flush();
      const { cut } = this.appends;
      const lacksMark = this.#mark && cut === "refused";
      if (!lacksMark && (await this.#tryComplete({ ...fields, ...(cut && this.#truncated) }))) return;
    }
    const start = cutToBytes(whole, room - byteLength(this.#mark));
    const ending = start === whole ? { message: whole } : { message: start + this.#mark, ...this.#truncated };
    await this.#lease.act("complete", { ...fields, ...ending });
  }

  get #truncated() {
    return this.#mark ? {} : { truncated: true };
  }

  /** @param {object} body */
  async #tryComplete(body) {
    try {
      await this.#lease.act("complete", body);
      return true;
    } catch (error) {
      if (isTooLarge(error)) return false;
      throw error;
    }
  }
}
