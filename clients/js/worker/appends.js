// Batches the text of an answer into the appends of one lease.
//
// Invariant: an index keeps the text that it was first sent with, so the lease can retry an append safely.

import { Timer } from "../src/retry.js";

/** Each append is a commit. Readers still see 20 updates a second. */
const BATCH_MS = 50;
/** In UTF-16 code units. At most 12 KiB of UTF-8, below the default `message_bytes_max`. */
const APPEND_LENGTH_MAX = 4_096;
/** A writer waits while more text than this is unsent. */
const BUFFER_LENGTH_MAX = 65_536;

export class Appends {
  #lease;
  #onError;
  #buffer = "";
  #index = 0;
  #timer = new Timer();
  #isScheduled = false;
  /** @type {Promise<void>} Stays rejected after a failure, because later text must not follow a gap. */
  #sending = Promise.resolve();

  /**
   * @param {import("./lease.js").Lease} lease
   * @param {(error: unknown) => void} onError
   */
  constructor(lease, onError) {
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
  flush() {
    return this.#send(true);
  }

  discard() {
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
        const text = this.#cut(isLast);
        if (!text) return;
        left -= text.length;
        await this.#lease.act("append", { index: this.#index++, text: wellFormed(text) });
      }
    });
    this.#sending.catch(this.#onError);
    return this.#sending;
  }

  /**
   * Takes the next append from the buffer. It never splits a surrogate pair.
   * @param {boolean} isLast
   */
  #cut(isLast) {
    let text = this.#buffer.slice(0, APPEND_LENGTH_MAX);
    if (!isLast || text !== this.#buffer) text = text.replace(/[\ud800-\udbff]$/, "");
    this.#buffer = this.#buffer.slice(text.length);
    return text;
  }
}

/**
 * Replaces unpaired surrogates, which a node refuses.
 * @param {string} text
 */
export function wellFormed(text) {
  return text.replace(/\p{Surrogate}/gu, "\ufffd");
}
