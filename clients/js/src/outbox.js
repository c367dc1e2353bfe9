// A channel's unacknowledged messages, in order. Each is settled once.

import { AccordError } from "./error.js";
import { randomKey } from "./retry.js";

/** @import { Saved } from "./saved.js" */
/** @import { Message, Pending } from "./types.js" */

/** Far more than a person writes offline; a program should await its sends. */
const PENDING_MAX = 1_000;
/** The cluster remembers a nonce for 24 hours. Sent after that, a message could appear twice. */
const AGE_MS_MAX = 23 * 3_600_000;

export class Outbox {
  /** @type {readonly Pending[]} */
  pending = [];
  /** @type {Map<Pending, {resolve(message: Message): void, reject(error: AccordError): void}>} */
  #callers = new Map();
  /** @type {Saved | undefined} */
  #saved;
  /** @type {WeakMap<Pending, number>} Attempts that may have posted the message. */
  #attempts = new WeakMap();

  /** @param {Saved} saved Used from the first call on; what it holds goes first. */
  restore(saved) {
    if (this.#saved) return;
    this.#saved = saved;
    const restored = saved.load();
    for (const pending of restored) this.#attempts.set(pending, 1);
    for (const pending of this.pending) saved.add(pending);
    this.pending = [...restored, ...this.pending];
  }

  /**
   * @param {string} message
   * @param {string} [replyTo]
   * @returns {Promise<Message>}
   */
  add(message, replyTo) {
    if (this.pending.length >= PENDING_MAX) {
      throw new AccordError("Too many messages wait to be sent.", 429, "/problems/too-many-sends");
    }
    // Strictly increasing, since it orders what is restored.
    const timestamp = Math.max(Date.now(), (this.pending.at(-1)?.timestamp ?? 0) + 1);
    const pending = { nonce: randomKey(), message, reply_to: replyTo, timestamp };
    this.pending = [...this.pending, pending];
    this.#saved?.add(pending);
    return new Promise((resolve, reject) => this.#callers.set(pending, { resolve, reject }));
  }

  /** @param {1 | -1} change 1 when the first message is sent, -1 when that certainly had no effect. */
  countAttempt(change) {
    const [first] = this.pending;
    this.#attempts.set(first, (this.#attempts.get(first) ?? 0) + change);
  }

  /** Whether the first message may have been posted. */
  get isInDoubt() {
    return Boolean(this.#attempts.get(this.pending[0]));
  }

  /** Whether the first message is too old to be sent safely. */
  get isExpired() {
    return this.pending.length > 0 && Date.now() - this.pending[0].timestamp > AGE_MS_MAX;
  }

  /**
   * Takes the first message out, and answers its caller.
   * @param {Message | AccordError} outcome
   */
  settle(outcome, staysSaved = false) {
    const [first, ...rest] = this.pending;
    this.pending = rest;
    if (!staysSaved) this.#saved?.remove(first);
    if (outcome instanceof AccordError) this.#callers.get(first)?.reject(outcome);
    else this.#callers.get(first)?.resolve(outcome);
    this.#callers.delete(first);
    return first;
  }
}
