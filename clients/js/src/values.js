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

/** The client's plain writes that `Values` does not have yet. */
export class Unconfirmed {
  /** @type {Map<string, {value: unknown, write: {pos?: string}}>} The last write of each key, with its position. */
  #writes = new Map();
  /** @type {{base: object, values: Record<string, any>} | undefined} */
  #view;

  /**
   * @param {{set?: Record<string, unknown>, delete?: string[]}} parts
   * @returns {{pos?: string}} The caller sets `pos` when the write is acknowledged.
   */
  add({ set = {}, delete: deleted = [] }) {
    const write = {};
    for (const key of deleted) this.#writes.set(key, { value: undefined, write });
    for (const [key, value] of Object.entries(set)) this.#writes.set(key, { value, write });
    this.#view = undefined;
    return write;
  }

  /**
   * Forgets the acknowledged writes up to a position. An ack can overtake its change, so it is not enough.
   * @param {string | undefined} pos Without one, as after a gap, it forgets all acknowledged writes.
   */
  confirm(pos) {
    for (const [key, { write }] of this.#writes) {
      if (!write.pos || (pos && isAfter(write.pos, pos))) continue;
      this.#writes.delete(key);
      this.#view = undefined;
    }
  }

  /** @param {Record<string, any>} base */
  applyTo(base) {
    if (this.#writes.size === 0) return base;
    if (this.#view?.base !== base) {
      this.#view = { base, values: dictionary(base) };
      for (const [key, { value }] of this.#writes) {
        if (value === undefined) delete this.#view.values[key];
        else this.#view.values[key] = value;
      }
    }
    return this.#view.values;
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
