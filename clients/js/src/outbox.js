// A channel's unacknowledged writes, in order. Each is settled once.

import { AccordError } from "./error.js";
import { combine, countMergeable } from "./overwrites.js";
import { randomKey } from "./retry.js";

/** @import { Saved } from "./saved.js" */
/** @import { Pending } from "./types.js" */

/**
 * @typedef {object} Fields The fields of a write's frame.
 * @property {"edit" | "delete" | "react" | "transact"} [type] Absent for a send.
 * @property {string} [nonce]
 * @property {string | object} [message] An object in a transaction.
 * @property {string} [reply_to]
 * @property {import("./types.js").Data | null} [data]
 * @property {number} [thread]
 * @property {readonly string[]} [mentions]
 * @property {string} [follows]
 * @property {number} [supersedes]
 * @property {number} [posted_at] Sent as `timestamp`.
 * @property {boolean} [streaming]
 * @property {number} [seq]
 * @property {string} [key]
 * @property {boolean} [on]
 * @property {Record<string, unknown>} [if] A transaction's conditions.
 * @property {Record<string, unknown>} [set]
 * @property {Record<string, unknown>} [add]
 * @property {string[]} [delete]
 * @property {string} [era] The era of `seq`, `thread`, `supersedes` or `if`. It is not sent.
 */
/** @typedef {Fields & {nonce: string, timestamp: number}} Write */
/** @typedef {{promise: Promise<any>, resolve(answer: any): void, reject(error: AccordError): void}} Caller */

/** Far more than a person writes offline; a program should await its sends. */
const PENDING_MAX = 1_000;
/** The cluster remembers a nonce for 24 hours. Sent after that, a message could appear twice. */
const AGE_MS_MAX = 23 * 3_600_000;

export class Outbox {
  /** @type {readonly Write[]} */
  writes = [];
  /** @type {readonly Pending[]} The writes that are whole messages. Only they are saved. */
  pending = [];
  /** @type {Map<Write, Caller>} */
  #callers = new Map();
  /** @type {Saved | undefined} */
  #saved;
  /** @type {WeakMap<Write, number>} Attempts that may have taken effect. */
  #attempts = new WeakMap();
  /** @type {WeakSet<Write>} */
  #newNonces = new WeakSet();

  /** @param {Saved} saved Used from the first call on; what it holds goes first. */
  restore(saved) {
    if (this.#saved) return;
    this.#saved = saved;
    const restored = saved.load();
    for (const pending of restored) this.#attempts.set(pending, 1);
    for (const pending of this.pending) saved.add(pending);
    this.pending = [...restored, ...this.pending];
    this.writes = [...restored, ...this.writes];
  }

  /**
   * @param {Fields} fields
   * @returns {Promise<any>} The fields of the ack.
   */
  add(fields) {
    const replaced = this.#takeOverwritten(fields);
    if (replaced.length > 0) fields = { ...fields, set: combine([...replaced, fields]) };
    if (this.writes.length >= PENDING_MAX) {
      throw new AccordError("Too many messages wait to be sent.", 429, "/problems/too-many-sends");
    }
    // Strictly increasing, since it orders what is restored.
    const timestamp = Math.max(Date.now(), (this.writes.at(-1)?.timestamp ?? 0) + 1);
    const given = Object.entries(fields).filter(([, value]) => value !== undefined);
    const write = { nonce: randomKey(), ...Object.fromEntries(given), timestamp };
    this.writes = [...this.writes, write];
    if (!fields.nonce) this.#newNonces.add(write);
    if (isPending(write)) {
      this.pending = [...this.pending, write];
      this.#saved?.add(write);
    }
    // Merged writes share the first one's promise, so that no chain of promises grows.
    const [caller = createCaller(), ...others] = replaced.flatMap((old) => this.#callers.get(old) ?? []);
    for (const other of others) other.resolve(caller.promise);
    for (const old of replaced) this.#callers.delete(old);
    this.#callers.set(write, caller);
    return caller.promise;
  }

  /**
   * @param {Write} write
   * @param {1 | -1} change 1 when it is sent, -1 when that certainly had no effect.
   */
  countAttempt(write, change) {
    this.#attempts.set(write, (this.#attempts.get(write) ?? 0) + change);
  }

  /**
   * Whether the write may have taken effect.
   * @param {Write} write
   */
  isInDoubt(write) {
    return Boolean(this.#attempts.get(write));
  }

  /**
   * Whether an attempt before the latest one may have stored the write.
   * @param {Write} write
   */
  isRepeated(write) {
    return Number(this.#attempts.get(write)) > 1;
  }

  /**
   * Whether this outbox generated the nonce, so that no earlier program can have used it.
   * @param {Write} write
   */
  hasNewNonce(write) {
    return this.#newNonces.has(write);
  }

  /** @param {object} result Answers the first write, and removes it. */
  resolve(result) {
    this.#callers.get(this.writes[0])?.resolve(result);
    this.#shift(false);
  }

  /**
   * Fails the first write, and removes it.
   * @param {AccordError} error
   * @param {boolean} staysSaved
   * @returns {Pending | undefined} The write, if it was in `pending`.
   */
  reject(error, staysSaved) {
    this.#callers.get(this.writes[0])?.reject(error);
    return this.#shift(staysSaved);
  }

  /**
   * Removes the unsent writes that a new one is merged with, and returns them.
   * @param {Fields} fields
   */
  #takeOverwritten(fields) {
    if (fields.nonce) return [];
    const isFree = (/** @type {Write} */ write) => !this.#attempts.has(write) && this.hasNewNonce(write);
    const start = this.writes.length - countMergeable(this.writes, fields, isFree);
    const taken = this.writes.slice(start);
    this.writes = this.writes.slice(0, start);
    return taken;
  }

  /** @param {boolean} staysSaved */
  #shift(staysSaved) {
    const [first] = this.writes;
    this.writes = this.writes.slice(1);
    this.#callers.delete(first);
    if (!isPending(first)) return;
    this.pending = this.pending.slice(1);
    if (!staysSaved) this.#saved?.remove(first);
    return first;
  }
}

/**
 * Whether a write is too old to be sent safely.
 * @param {Write} write
 */
export function isExpired(write) {
  return Date.now() - write.timestamp > AGE_MS_MAX;
}

function createCaller() {
  const caller = /** @type {Caller} */ ({});
  caller.promise = new Promise((resolve, reject) => Object.assign(caller, { resolve, reject }));
  return caller;
}

/**
 * A stream is not restored, because its text would never follow.
 * @param {Write} write
 * @returns {write is Write & Pending}
 */
function isPending(write) {
  return !write.type && !write.streaming;
}
