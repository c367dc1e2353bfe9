// The storage format of a Yjs document in a channel's state.
//
// A record is one immutable Yjs update in base64. Updates commute and may be applied twice, so the document is the
// union of its records, and a checkpoint is an ordinary record.
//
//   yjs/ID      The record's head: the whole update, or the number of its parts. It is written after the parts.
//   yjs/ID/N    Part N of a large record.
//   yjs-lock    See lock.js.

import * as Y from "yjs";

/** @typedef {Readonly<Record<string, unknown>>} Values */
/** @typedef {{key: string, parts: string[], bytes: number}} StoredRecord `bytes` is the size in base64. */

/** Leaves 5 KiB of a 64 KiB frame for the other fields, such as 126 deleted keys. A multiple of 4, for base64. */
export const PART_BYTES = 60_000;
const HEAD = /^yjs\/[^/]+$/;
const PART = /^(yjs\/[^/]+)\/\d+$/;

/**
 * Returns the records that have all their parts.
 * @param {Values} values
 * @returns {StoredRecord[]}
 */
export function listRecords(values) {
  const keys = Object.keys(values);
  return keys.flatMap((key) => {
    if (!HEAD.test(key)) return [];
    const head = values[key];
    const isCount = typeof head === "number" && head > 0 && head < keys.length;
    const parts = isCount ? Array.from({ length: head }, (_, index) => values[`${key}/${index}`]) : [head];
    if (!parts.every((part) => typeof part === "string")) return [];
    return { key, parts, bytes: totalBytes(parts.map((part) => ({ bytes: part.length }))) };
  });
}

/**
 * Returns the keys of the parts that have no head.
 * @param {Values} values
 */
export function listOrphans(values) {
  return Object.keys(values).filter((key) => {
    const head = PART.exec(key)?.[1];
    return head && !(head in values);
  });
}

/** @param {readonly {bytes: number}[]} records */
export function totalBytes(records) {
  return records.reduce((sum, { bytes }) => sum + bytes, 0);
}

/** @param {Uint8Array} update */
export function storedBytes(update) {
  return Math.ceil(update.length / 3) * 4;
}

/**
 * Returns the keys and values of a new record.
 * @param {Uint8Array} update
 * @returns {{head: Record<string, string | number>, parts: Record<string, string>[]}}
 */
export function encodeRecord(update) {
  const key = `yjs/${toBase64(crypto.getRandomValues(new Uint8Array(12))).replaceAll("/", "-")}`;
  const text = toBase64(update);
  if (text.length <= PART_BYTES) return { head: { [key]: text }, parts: [] };
  const parts = Array.from({ length: Math.ceil(text.length / PART_BYTES) }, (_, index) => ({
    [`${key}/${index}`]: text.slice(index * PART_BYTES, (index + 1) * PART_BYTES),
  }));
  return { head: { [key]: parts.length }, parts };
}

/** @param {StoredRecord} record */
export function decodeRecord({ parts }) {
  return fromBase64(parts.join(""));
}

/**
 * Builds a temporary document, passes it to `use`, and destroys it.
 * @template T
 * @param {Uint8Array[]} updates
 * @param {boolean} gc Whether to drop the content that the updates delete.
 * @param {(doc: Y.Doc) => T} use
 */
export function withDocument(updates, gc, use) {
  const doc = new Y.Doc({ gc });
  try {
    applyAll(doc, updates);
    return use(doc);
  } finally {
    doc.destroy();
  }
}

/**
 * Merges the updates first. Records have no order, and Yjs takes quadratic time for updates that come too early.
 * @param {Y.Doc} doc
 * @param {Uint8Array[]} updates
 */
export function applyAll(doc, updates) {
  if (updates.length > 0) Y.applyUpdate(doc, Y.mergeUpdates(updates));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let text = "";
  // A call takes only a limited number of arguments.
  for (let start = 0; start < bytes.length; start += 8_192)
    text += String.fromCharCode(...bytes.subarray(start, start + 8_192));
  return btoa(text);
}

/** @param {string} base64 */
export function fromBase64(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length);
  for (let index = 0; index < text.length; index++) bytes[index] = text.charCodeAt(index);
  return bytes;
}
