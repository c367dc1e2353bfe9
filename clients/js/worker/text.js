// Measures and cuts text in bytes of UTF-8, as a node does.

import { byteLength } from "../src/fields.js";

export { byteLength };

const encoder = new TextEncoder();

/**
 * Returns the whole characters that fit.
 * @param {string} text
 * @param {number} bytesMax
 */
export function cutToBytes(text, bytesMax) {
  if (byteLength(text) <= bytesMax) return text;
  return text.slice(0, encoder.encodeInto(text, new Uint8Array(Math.max(bytesMax, 0))).read);
}

/**
 * Replaces unpaired surrogates, which a node refuses.
 * @param {string} text
 */
export function wellFormed(text) {
  return text.replace(/\p{Surrogate}/gu, "\ufffd");
}

/**
 * Copies a value as JSON, with well-formed strings.
 * @template T
 * @param {T} value
 * @returns {T}
 */
export function wellFormedJson(value) {
  const json = JSON.stringify(value, (_, each) => (typeof each === "string" ? wellFormed(each) : each));
  return json === undefined ? value : JSON.parse(json);
}
