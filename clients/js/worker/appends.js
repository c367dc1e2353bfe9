// Batches the text of an answer into the appends of one lease, and drops the text that exceeds its limit.
//
// Invariant: an index keeps the text that it was first sent with, so the lease can retry an append safely.

import { AccordError } from "../accord.js";
import { Timer } from "../src/retry.js";
import { byteLength, cutToBytes, wellFormed } from "./text.js";

/** Each append is a commit. Readers still see 20 updates a second. */
const BATCH_MS = 50;
/** In UTF-16 code units. At most 12 KiB of UTF-8, below the default `message_bytes_max`. */
const APPEND_LENGTH_MAX = 4_096;
/** A writer waits while more text than this is unsent. */
const BUFFER_LENGTH_MAX = 65_536;

export class Appends {
  #lease;
  #limits;
  #onError;
  #buffer = "";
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

  /** @param {string} text */
  write(text) {
    this.#buffer += text;
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#timer.set(BATCH_MS, () => this.#send(false));
  }

  /** Resolves when there is room for more text. */
  async ready() {
    if (this.#buffer.length > BUFFER_LENGTH_MAX) await this.#send(false);
  }

  /** Resolves when all text is stored. */
  async flush() {
    await this.#send(true);
    if (this.#discarded) throw this.#discarded.reason;
  }

  /** @param {unknown} reason */
  discard(reason) {
    this.#discarded ??= { reason };
    this.#buffer = "";
    this.#timer.clear();
  }

  /** @param {boolean} isLast */
  #send(isLast) {
    this.#sending = this.#sending.then(async () => {
      this.#timer.clear();
      this.#isScheduled = false;
      // Text that arrives meanwhile waits for the next batch.
      for (let left = this.#buffer.length; left > 0; ) {
        const text = this.#take(isLast);
        if (!text) return;
        left -= text.length;
        if (!this.cut) await this.#append(wellFormed(text));
      }
    });
    this.#sending.catch(this.#onError);
    return this.#sending;
  }

  /** @param {string} whole */
  async #append(whole) {
    let text = cutToBytes(whole, this.#limits.bytesMax - this.bytes);
    if (text !== whole) [this.cut, text] = ["full", text + this.#limits.mark];
    try {
      if (text) await this.#lease.act("append", { index: this.#index++, text });
      this.bytes += byteLength(text);
    } catch (error) {
      if (!isTooLarge(error)) throw error;
      this.cut = "refused";
    }
  }

  /**
   * Takes the next append from the buffer. It never splits a surrogate pair.
   * @param {boolean} isLast
   */
  #take(isLast) {
    let text = cutToBytes(this.#buffer.slice(0, APPEND_LENGTH_MAX), this.#limits.appendBytesMax);
    if (!isLast || text !== this.#buffer) text = text.replace(/[\ud800-\udbff]$/, "");
    this.#buffer = this.#buffer.slice(text.length);
    return text;
  }
}

/** @param {unknown} error */
export function isTooLarge(error) {
  return error instanceof AccordError && error.status === 413;
}
