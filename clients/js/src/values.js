// A client's copy of a channel's key-value state, and the transactions that change it.
//
// Invariant: an object that the application has read never changes. It is copied before the next write, and
// only then, so that a long replay does not copy the whole state for each frame.

import { isAfter } from "./changes.js";
import { checkArgument, checkText, copyJson } from "./error.js";

/** @import { StateFrame } from "./frames.js" */
/** @import { Transaction, ValuesChange } from "./types.js" */

const PARTS = ["if", "set", "add", "delete", "message"];

export class Values {
  /** @type {Record<string, any>} */
  #values = dictionary();
  /** @type {Record<string, string>} */
  #versions = dictionary();
  #isShared = false;
  /** @type {string | undefined} The position of the last snapshot's content. */
  #updated;

  read() {
    this.#isShared = true;
    return { values: this.#values, versions: this.#versions };
  }

  /**
   * @param {StateFrame} frame
   * @returns {ValuesChange | undefined} Nothing if the last snapshot includes the frame.
   */
  apply({ pos, set, deleted, snapshot = false, updated, versions }) {
    if (snapshot) {
      deleted = Object.keys(this.#values).filter((key) => !Object.hasOwn(set, key));
      this.#replace(set, versions);
      this.#updated = updated;
    } else {
      if (!isAfter(pos, this.#updated)) return;
      if (this.#isShared) this.#replace(this.#values, this.#versions);
      Object.assign(this.#values, set);
      for (const key of Object.keys(set)) this.#versions[key] = pos;
      for (const key of deleted) {
        delete this.#values[key];
        delete this.#versions[key];
      }
    }
    return { set: dictionary(set), deleted, pos, snapshot };
  }

  /**
   * @param {Record<string, any>} values
   * @param {Record<string, string>} [versions]
   */
  #replace(values, versions) {
    this.#values = dictionary(values);
    this.#versions = dictionary(versions);
    this.#isShared = false;
  }
}

/**
 * Copies an object into one without a prototype, in which `__proto__` and `constructor` are ordinary keys.
 * @template T
 * @param {Record<string, T>} [source]
 * @returns {Record<string, T>}
 */
export function dictionary(source) {
  return Object.assign(Object.create(null), source);
}

/**
 * Validates and copies all parts of a transaction except its message. JSON would silently drop an `undefined`,
 * and with it a condition or a write.
 * @param {Transaction} transaction
 */
export function parseTransaction(transaction) {
  for (const [part] of entriesOf("A transaction", transaction))
    checkArgument(PARTS.includes(part), `A transaction has no "${part}". Its parts are ${PARTS.join(", ")}.`);
  const { if: conditions, set, add, delete: keys } = transaction;
  checkArgument(keys === undefined || Array.isArray(keys), "delete must be an array of keys.");
  for (const key of keys ?? []) checkText(key);
  return {
    if: mapPart("if", conditions, (version = null) => {
      checkArgument(version === null || typeof version === "string", "A version must be a string or null.");
      return version;
    }),
    set: mapPart("set", set, copyJson),
    add: mapPart("add", add, (amount) => {
      checkArgument(Number.isSafeInteger(amount), "add takes integers.");
      return amount;
    }),
    delete: keys && [...keys],
  };
}

/**
 * @param {string} name
 * @param {Record<string, unknown> | undefined} part
 * @param {(value: unknown) => unknown} parse
 */
function mapPart(name, part, parse) {
  if (part === undefined) return undefined;
  const copy = dictionary();
  for (const [key, value] of entriesOf(name, part)) {
    checkText(key);
    copy[key] = parse(value);
  }
  return copy;
}

/**
 * A `Map` would appear to be empty.
 * @param {string} name
 * @param {object} object
 */
function entriesOf(name, object) {
  checkArgument({}.toString.call(object) === "[object Object]", `${name} must be a plain object.`);
  return Object.entries(object);
}
