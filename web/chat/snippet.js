// The part of a search result around its first match. Like the search, a match ignores case, accents and width.

/** A result shows this much text, starting a little before the first match. */
const SNIPPET_CHARS = 200;
const LEAD_CHARS = 40;

/**
 * @param {string} text
 * @param {string} query
 * @returns {string[]} The parts at odd indexes are the matches.
 */
export function snippet(text, query) {
  const words = fold(query.normalize()).split(/\s+/).filter(Boolean);
  const patterns = words.map((word) =>
    word.replace(/./gsu, (char) => `\\u{${char.codePointAt(0)?.toString(16)}}\\p{M}*`),
  );
  const pattern = new RegExp(`(${patterns.join("|") || "(?!)"})`, "iu");
  const folded = fold(text);
  const start = Math.max(folded.search(pattern) - LEAD_CHARS, 0);
  const end = start + SNIPPET_CHARS;
  let offset = start;
  const parts = folded
    .slice(start, end)
    .split(pattern)
    .map(({ length }) => {
      offset += length;
      return text.slice(offset - length, offset).replace(/\p{Surrogate}/gu, "");
    });
  if (start > 0) parts[0] = `…${parts[0]}`;
  if (end < text.length) parts[parts.length - 1] += "…";
  return parts;
}

/**
 * Replaces characters with their plain forms, except where that would change the text's length.
 * @param {string} text
 */
function fold(text) {
  const unquoted = text.replace(/[‘’]/g, "'").replace(/[“”]/g, '"');
  return unquoted.replace(/\P{ASCII}/gu, (char) => {
    const plain = char.normalize("NFKD").replace(/\p{M}/gu, "");
    return plain.length === char.length ? plain : char;
  });
}
