// A client's copy of a channel's key-value state.
//
// Invariant: an object that the application has read never changes. It is copied before the next write, and
// only then, so that a long replay does not copy the whole state for each frame.

import { isAfter } from "./changes.js";

/** @import { StateFrame } from "./frames.js" */
/** @import { ValuesChange } from "./types.js" */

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
  apply({ pos, set, deleted, snapshot = false, updated, versions, partial }) {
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
    return { set: dictionary(set), deleted, pos, snapshot, ...(partial && { partial }) };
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
