// Measures and cuts text in bytes of UTF-8, as a node does.

const encoder = new TextEncoder();

/** @param {string} text */
export function byteLength(text) {
  return encoder.encode(text).length;
}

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
