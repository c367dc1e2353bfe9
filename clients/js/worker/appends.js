// Batches the text and parts of an answer into the appends of one lease, and drops what exceeds its limit.
//
// Invariant: an index keeps the content that it was first sent with, so the lease can retry an append safely.

import { AccordError } from "../accord.js";
import { Timer } from "../src/retry.js";
import { byteLength, cutToBytes, wellFormed } from "./text.js";

/** @import { Part } from "../accord.js" */

/** Each append is a commit. Readers still see 20 updates a second. */
const BATCH_MS = 50;
/** In UTF-16 code units. At most 12 KiB of UTF-8, below the default `message_bytes_max`. */
const APPEND_LENGTH_MAX = 4_096;
/** A writer waits while more text or more parts than this are unsent. */
const BUFFER_PARTS_MAX = 16;
const BUFFER_LENGTH_MAX = 65_536;

export class Appends {
  #lease;
  #limits;
  #onError;
  #buffer = "";
  /** @type {Map<string, {part: Part, at: number}>} The unsent parts by id, with their places in the buffer. */
  #parts = new Map();
  #index = 0;
  #timer = new Timer();
  #isScheduled = false;
  /** @type {{reason: unknown} | undefined} */
  #discarded;
  /** @type {Promise<void>} Stays rejected after a failure, because later text must not follow a gap. */
  #sending = Promise.resolve();

  /**
   * @param {import("./lease.js").Lease} lease
   * @param {{bytesMax: number, appendBytesMax: number, mark: string}} limits `mark` follows a text that was cut.
   * @param {import("./answer.js").AnswerState} stored
   * @param {(error: unknown) => void} onError
   */
  constructor(lease, limits, { bytes = 0, cut }, onError) {
    this.bytes = bytes;
    this.cut = cut;
    this.#limits = limits;
    this.#lease = lease;
    this.#onError = onError;
  }

  /** @param {string | Part} item */
  write(item) {
    if (typeof item === "string") {
      this.#buffer += item;
    } else {
      const end = this.#buffer.length - Number(/[\ud800-\udbff]/.test(this.#buffer.slice(-1)));
      this.#parts.set(item.id, { part: item, at: this.#parts.get(item.id)?.at ?? end });
    }
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#timer.set(BATCH_MS, () => this.#send(false));
  }

  /** Resolves when there is room for more text. */
  async ready() {
    if (this.#buffer.length > BUFFER_LENGTH_MAX || this.#parts.size > BUFFER_PARTS_MAX)
      await this.#send(false);
  }

  /** Resolves when all text is stored. */
  async flush() {
    await this.#send(true);
    if (this.#discarded) throw this.#discarded.reason;
  }

  /** Empties the answer, after a flush. Returns `false` if it is not streamed, which a webhook cannot know before. */
  async restart() {
    try {
      await this.#act({ text: "", restart: true });
    } catch (error) {
      if (isNotStreamed(error)) return false;
      throw error;
    }
    [this.bytes, this.cut] = [0, undefined];
    return true;
  }

  /** @param {unknown} reason */
  discard(reason) {
    this.#discarded ??= { reason };
    this.#buffer = "";
    this.#parts.clear();
    this.#timer.clear();
  }

  /** @param {boolean} isLast */
  #send(isLast) {
    this.#sending = this.#sending.then(async () => {
      this.#timer.clear();
      this.#isScheduled = false;
      // Text that arrives meanwhile waits for the next batch.
      for (let left = this.#buffer.length + this.#parts.size; left > 0; ) {
        const { text, part } = this.#take(isLast);
        if (!text && !part) return;
        left -= text.length + (part ? 1 : 0);
        if (!this.cut) await this.#append(wellFormed(text), part);
      }
    });
    this.#sending.catch(this.#onError);
    return this.#sending;
  }

  /**
   * @param {string} whole
   * @param {Part} [part]
   */
  async #append(whole, part) {
    let text = cutToBytes(whole, this.#limits.bytesMax - this.bytes);
    if (text !== whole) [this.cut, text] = ["full", text + this.#limits.mark];
    try {
      // An older node would ignore a part beside a text, but refuses an append without one.
      if (text || part) await this.#act(part ? { part } : { text });
      this.bytes += byteLength(text);
    } catch (error) {
      if (!isTooLarge(error)) throw error;
      this.cut = "refused";
    }
  }

  /** @param {object} fields */
  async #act(fields) {
    await this.#lease.act("append", { index: this.#index, ...fields });
    this.#index++;
  }

  /**
   * Takes the next append from the buffer. It never splits a surrogate pair.
   * @param {boolean} isLast
   */
  #take(isLast) {
    const [next] = this.#parts.values();
    if (next?.at === 0) {
      this.#parts.delete(next.part.id);
      return { text: "", part: next.part };
    }
    const before = this.#buffer.slice(0, next?.at);
    let text = cutToBytes(before.slice(0, APPEND_LENGTH_MAX), this.#limits.appendBytesMax);
    if (!(isLast || next) || text !== before) text = text.replace(/[\ud800-\udbff]$/, "");
    this.#buffer = this.#buffer.slice(text.length);
    for (const waiting of this.#parts.values()) waiting.at -= text.length;
    return { text };
  }
}

/** @param {unknown} error */
export function isTooLarge(error) {
  return error instanceof AccordError && error.status === 413;
}

/** @param {unknown} error */
export function isNotStreamed(error) {
  return error instanceof AccordError && error.problem === "/problems/not-streaming";
}
