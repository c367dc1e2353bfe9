// The appends of one streamed message: pipelined, and stored exactly once.
//
// Invariant: an index keeps the content that it was first sent with. A node ignores an append that it has, and
// rejects one that skips ahead, so after any failure it is safe to resend all unacknowledged appends.

import { AccordError, errorOf, unsupported } from "./error.js";
import { backoffMs, FAILURES_PER_NODE, mayPass, randomKey, Timer } from "./retry.js";

/** @import { ServerFrame } from "./frames.js" */
/** @import { Part } from "./types.js" */

/** Text that is written while so many appends are in flight is combined into the next one. */
const WINDOW_MAX = 8;
/** In UTF-16 code units. At most 3 KiB of UTF-8, far below the default `message_bytes_max`. */
const APPEND_LENGTH_MAX = 1_024;

export class Appender {
  /** @type {number | undefined} Set once the message is stored. */
  seq;
  /** @type {string | undefined} The era of `seq`. */
  era;
  /** The length of all text, plus one for each part to send. */
  written = 0;
  /** How much of `written` is acknowledged. */
  stored = 0;
  #connection;
  #channel;
  #owner;
  /** @type {{text: string, part?: Part}[]} The content without an index. Only the last item has no part. */
  #buffer = [{ text: "" }];
  /** @type {"open" | "ending" | "ended"} `ended` once the last append has its index. */
  #phase = "open";
  /** @type {{index: number, text: string, part?: Part, end?: true}[]} */
  #unacked = [];
  #nextIndex = 0;
  #inFlight = 0;
  /** Starts at 1 again after a failure: appends behind a rejected one only use up the rate limit. */
  #window = WINDOW_MAX;
  #id = randomKey();
  /** Counts resends. It is part of the nonce, so that errors for earlier attempts can be ignored. */
  #round = 0;
  #failures = 0;
  #retry = new Timer();
  #isReady = false;

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {string} channel
   * @param {object} owner
   * @param {(pos: string, isLast: boolean) => void} owner.progress
   * @param {(error: AccordError) => void} owner.fail
   */
  constructor(connection, channel, owner) {
    this.#connection = connection;
    this.#channel = channel;
    this.#owner = owner;
  }

  /**
   * @param {string} text
   * @param {boolean} [isLast]
   */
  write(text, isLast) {
    this.#buffer[this.#buffer.length - 1].text += text;
    this.written += text.length;
    if (isLast) this.#phase = "ending";
    this.#send();
  }

  /** @param {Part} part It replaces a version that still waits, so the buffer is no larger than the message. */
  writePart(part) {
    const item = this.#buffer[this.#buffer.findIndex((each) => !each.part || each.part.id === part.id)];
    if (!item.part) {
      this.#buffer.push({ text: "" });
      this.written++;
    }
    item.part = part;
    this.#send();
  }

  /** @param {string | undefined} era */
  resume(era) {
    if (this.seq === undefined) return;
    if (era !== this.era) return this.fail(eraChanged());
    this.#isReady = true;
    this.#send();
  }

  pause() {
    this.#retry.clear();
    this.#isReady = false;
    this.#inFlight = 0;
    this.#round++;
  }

  /** @param {AccordError} error */
  fail(error) {
    this.#owner.fail(error);
  }

  /** @param {ServerFrame} frame */
  onFrame(frame) {
    if (frame.type === "ack") {
      if (frame.nonce?.startsWith(this.#id)) this.#acknowledged(frame);
    } else if (frame.type === "error") {
      if (frame.nonce?.startsWith(`${this.#id}.${this.#round}.`)) this.#refused(errorOf(frame));
    } else if ("seq" in frame && frame.seq === this.seq) {
      // A model may be silent for long. Its request should end as soon as a reader stops the message.
      if (frame.type === "deleted" || "deleted" in frame)
        this.fail(new AccordError("The message was deleted.", 409, "/problems/message-deleted"));
      else if ("interrupted" in frame) this.fail(stopped());
    }
  }

  #send() {
    while (this.#isReady && this.#inFlight < this.#window) {
      const append = this.#unacked[this.#inFlight] ?? this.#cut();
      if (!append) return;
      if (append.part && !this.#connection.features.includes("parts")) return this.fail(unsupported());
      this.#inFlight++;
      const nonce = `${this.#id}.${this.#round}.${append.index}`;
      this.#connection.send({ type: "append", channel: this.#channel, nonce, seq: this.seq, ...append });
    }
  }

  /** Makes the next append of the buffer. It never splits a surrogate pair. */
  #cut() {
    const [first] = this.#buffer;
    const text = first.text.slice(0, APPEND_LENGTH_MAX).replace(/\p{Surrogate}$/u, "");
    first.text = first.text.slice(text.length);
    // A part has a frame of its own, because it can be nearly as large as a frame.
    const part = text ? undefined : first.part;
    if (part) this.#buffer.shift();
    const end = (this.#phase === "ending" && !first.text && !first.part) || undefined;
    if (!text && !part && !end) return;
    if (end) this.#phase = "ended";
    this.#unacked.push({ index: this.#nextIndex++, text, part, end });
    return this.#unacked.at(-1);
  }

  /** @param {{index?: number, pos?: string}} ack It covers all earlier appends too. */
  #acknowledged({ index = -1, pos = "" }) {
    while (this.#unacked[0]?.index <= index) {
      const [{ text, part, end }] = this.#unacked.splice(0, 1);
      this.stored += part ? 1 : text.length;
      this.#inFlight = Math.max(this.#inFlight - 1, 0);
      this.#window = Math.min(this.#window + 1, WINDOW_MAX);
      this.#failures = 0;
      this.#owner.progress(pos, Boolean(end));
    }
    this.#send();
  }

  /** @param {AccordError} error */
  #refused(error) {
    // A node that expects an acknowledged index has lost it, and the text is no longer here.
    const isSkipped = (error.expected ?? -1) >= (this.#unacked[0]?.index ?? this.#nextIndex);
    if (!isSkipped && !mayPass(error)) return this.fail(error);
    this.pause();
    this.#window = 1;
    this.#retry.set(backoffMs(this.#failures++), () => this.resume(this.era));
    if (error.status >= 500 && this.#failures % FAILURES_PER_NODE === 0) this.#connection.failOver();
  }
}

export function stopped() {
  return new AccordError("The message was stopped.", 409, "/problems/not-streaming");
}

export function eraChanged() {
  return new AccordError("The channel was recovered, and reuses its numbers.", 410, "/problems/era-changed");
}
