// Merges waiting transactions that overwrite each other, such as those of a text field or a slider.
//
// Invariant: only adjacent transactions are merged. Readers may therefore miss a state, but never see one that the
// separate transactions would not have produced.

import { dictionary } from "./values.js";

/** @import { Fields, Write } from "./outbox.js" */

/** A merged transaction stays within a node's limits of 128 keys and 64 KiB. */
const KEYS_MAX = 128;
const BYTES_MAX = 60_000;

/**
 * Whether a write is a transaction whose effect does not depend on the state.
 * @param {Fields} fields
 */
export function isPlain(fields) {
  return fields.type === "transact" && !fields.if && !fields.add && !fields.message;
}

/**
 * Counts the last writes that `next` can be merged with: those from the first one that it overwrites.
 * @param {readonly Write[]} writes
 * @param {Fields} next
 * @param {(write: Write) => boolean} isFree Whether the write may be replaced.
 */
export function countMergeable(writes, next, isFree) {
  const keys = keysOf(next);
  let count = 0;
  for (let back = 1; back <= Math.min(writes.length, KEYS_MAX) && keys.length > 0; back++) {
    const write = writes[writes.length - back];
    const others = keysOf(write);
    // A key that only managers may write must not make the other writes fail.
    if (others.length === 0 || !isFree(write) || others.some(isProtected) !== keys.some(isProtected)) break;
    if (others.some((key) => keys.includes(key))) count = back;
  }
  if (count === 0) return 0;
  const set = combine([...writes.slice(-count), next]);
  const { length } = new TextEncoder().encode(JSON.stringify(set));
  return Object.keys(set).length <= KEYS_MAX && length <= BYTES_MAX ? count : 0;
}

/**
 * @param {Fields[]} writes
 * @returns {Record<string, unknown>}
 */
export function combine(writes) {
  return Object.assign(dictionary(), ...writes.map(({ set }) => set));
}

/**
 * Returns no keys for a write that does more than `set`.
 * @param {Fields} fields
 */
function keysOf(fields) {
  return isPlain(fields) && !fields.delete ? Object.keys(fields.set ?? {}) : [];
}

/** @param {string} key */
function isProtected(key) {
  return key[0] === "_";
}
