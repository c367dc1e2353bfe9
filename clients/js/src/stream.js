// What an application sees of a message that it streams.

import { Appender, stopped } from "./appender.js";
import { withPart } from "./changes.js";
import { AccordError, checkArgument } from "./error.js";
import { byteLength, parsePart } from "./fields.js";
import { abortable } from "./retry.js";

/** @import { Message, Part, PlacedPart } from "./types.js" */

/** The cluster's limit for one streamed message. It also bounds the text that waits here. */
const STREAM_BYTES_MAX = 1 << 20;

/** Made by `channel.stream()`. */
export class Stream {
  #host;
  #appender;
  #controller = new AbortController();
  /** The text of all writes, without `#half`. */
  #text = "";
  /** A high surrogate that waits for its other half. */
  #half = "";
  /** @type {PlacedPart[] | undefined} */
  #parts;
  #bytes = 0;
  #isWritable = true;
  /** @type {{length: number, resolve(): void}[]} Callers of `flush`, in order. */
  #flushes = [];
  /** @type {(outcome: Promise<Message>) => void} */
  #resolve = () => {};
  /** @type {Promise<Message>} */
  #done = new Promise((resolve) => {
    this.#resolve = resolve;
  });
  #isFinished = false;
  /** @type {AccordError | undefined} Why the client itself stopped the message. */
  #error;

  /**
   * @param {object} host
   * @param {import("./connection.js").Connection} host.connection
   * @param {string} host.channel
   * @param {(appender: Appender) => Promise<Message>} host.open
   * @param {(appender: Appender) => void} host.release
   * @param {(seq: number, era?: string) => Promise<Message>} host.stop
   * @param {AbortSignal} [signal]
   */
  constructor(host, signal) {
    this.#host = host;
    this.#appender = new Appender(host.connection, host.channel, {
      progress: (pos, isLast) => this.#progress(pos, isLast),
      fail: (error) => this.#abort(error),
    });
    /**
     * The empty message, once it is stored.
     * @readonly
     */
    this.opened = host.open(this.#appender);
    this.opened.catch((error) => this.#abort(error));
    const stop = () => void this.stop();
    const forget = () => signal?.removeEventListener("abort", stop);
    signal?.addEventListener("abort", stop);
    this.#done.then(forget, forget);
  }

  /** Aborted when the message is stopped or fails. Pass it to the request that produces the text. */
  get signal() {
    return this.#controller.signal;
  }

  /**
   * Queues text. It never waits: text that cannot be sent yet is combined into fewer appends.
   * @param {string} text
   * @returns {boolean} False if the text was dropped, because the message has ended. `end` tells why.
   */
  write(text) {
    checkArgument(typeof text === "string", "A stream takes strings.");
    if (!this.#isWritable) return false;
    const joined = this.#half + text;
    const whole = joined.replace(/[\ud800-\udbff]$/, "");
    checkArgument(!/\p{Surrogate}/u.test(whole), "A message must be well-formed text.");
    if (!this.#reserve(byteLength(whole))) return false;
    this.#half = joined.slice(whole.length);
    this.#text += whole;
    this.#appender.write(whole);
    return true;
  }

  /**
   * Queues a part after the text so far, or replaces the one with its `id`.
   * @param {Part} part
   * @returns {boolean} As for `write`.
   */
  part(part) {
    const copy = parsePart(part);
    const { text_offset, ...old } = this.#parts?.find(({ id }) => id === copy.id) ?? {};
    const growth = byteLength(JSON.stringify(copy)) - byteLength(JSON.stringify(old));
    if (!this.#isWritable || !this.#reserve(growth)) return false;
    this.#parts = withPart(this.#parts, { ...copy, text_offset: this.#text.length });
    this.#appender.writePart(copy);
    return true;
  }

  /** Resolves once a majority has all writes so far on disk. Rejects if the message is stopped or fails first. */
  async flush() {
    const length = this.#appender.written;
    await this.opened;
    if (length <= this.#appender.stored) return;
    /** @type {Promise<void>} */
    const stored = new Promise((resolve) => this.#flushes.push({ length, resolve }));
    await Promise.race([
      stored,
      this.#done.then(() => length > this.#appender.stored && Promise.reject(stopped())),
    ]);
  }

  /**
   * Completes the message.
   * @param {string} [text] Written first.
   * @returns {Promise<Message>} It has `interrupted` if someone stopped it earlier.
   */
  end(text = "") {
    if (this.write(text)) {
      checkArgument(!this.#half, "A message must be well-formed text.");
      this.#isWritable = false;
      this.#appender.write("", true);
    }
    return this.#done;
  }

  /** Stores the text so far, and ends the message with `interrupted`. After `end` it has no effect. */
  stop() {
    if (this.#isWritable) {
      this.#isWritable = false;
      this.#controller.abort(this.#error ?? stopped());
      const finish = () => this.#abort(stopped());
      this.flush().then(finish, finish);
    }
    return this.#done;
  }

  /**
   * Returns whether further bytes fit the message, and stops it otherwise.
   * @param {number} bytes
   */
  #reserve(bytes) {
    this.#bytes += bytes;
    if (this.#bytes <= STREAM_BYTES_MAX) return true;
    this.#error = new AccordError("A streamed message holds at most 1 MiB.", 413, "/problems/too-large");
    this.stop();
    return false;
  }

  /**
   * @param {string} pos
   * @param {boolean} isLast
   */
  #progress(pos, isLast) {
    while (this.#flushes[0]?.length <= this.#appender.stored) this.#flushes.shift()?.resolve();
    if (!isLast) return;
    this.#finish(async () => {
      const { streaming, ...message } = await this.opened;
      return { ...message, message: this.#text, ...(this.#parts && { parts: this.#parts }), updated: pos };
    });
  }

  /** @param {AccordError} error */
  #abort(error) {
    this.#finish(async () => {
      this.#controller.abort(error);
      const { seq } = await this.opened;
      const stop = () => this.#host.stop(seq, this.#appender.era);
      // Stopping a message that has ended only returns it.
      if (error.problem === "/problems/not-streaming") {
        const message = await stop();
        if (!this.#error) return message;
      } else if (error.status !== 410) {
        // Readers would otherwise wait five minutes for more text. After 410 the seq may be another message.
        stop().catch(() => {});
      }
      throw this.#error ?? error;
    });
  }

  /** @param {() => Promise<Message>} outcome */
  #finish(outcome) {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#isWritable = false;
    this.#appender.pause();
    this.#host.release(this.#appender);
    this.#resolve(outcome());
  }
}

/**
 * Writes all of `source`, and ends the stream. If either side ends early, so does the other.
 * @param {AsyncIterable<string> | Iterable<string>} source
 * @param {Stream} stream
 */
export async function pipe(source, stream) {
  const copy = async () => {
    for await (const text of source) if (!stream.write(text)) break;
    return stream.end();
  };
  try {
    // A source that is silent must not delay the result of a stop.
    return await abortable(copy(), stream.signal);
  } catch (error) {
    if (stream.signal.aborted) return stream.end();
    await stream.stop().catch(() => {});
    throw error;
  }
}
