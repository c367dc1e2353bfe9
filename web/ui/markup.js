// The little of Markdown that messages and descriptions use. The result is a template, so text stays text.

import { html } from "./draw.js";

const SPAN = /(`[^`\n]+`|\*\*[^*\n]+\*\*|https?:\/\/[^\s<>"]*[^\s<>".,;:!?)])/;
const FENCE = "```";

/**
 * Code, bold, and links, which always show their address.
 * @param {string} text
 */
export function inline(text) {
  return text.split(SPAN).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part.startsWith("`")) return html`<code>${part.slice(1, -1)}</code>`;
    if (part.startsWith("*")) return html`<strong>${part.slice(2, -2)}</strong>`;
    return html`<a href=${part} target="_blank" rel="noopener noreferrer">${part}</a>`;
  });
}

/**
 * Blocks of code, and the text between them.
 * @param {string} text
 * @param {(text: string) => unknown} [between]
 */
export function fenced(text, between = inline) {
  return splitAtFences(text).map((part, index) => (index % 2 ? html`<pre>${part}</pre>` : between(part)));
}

/**
 * Also paragraphs, headings and lists.
 * @param {string} [text]
 */
export function prose(text) {
  return text && html`<div class="prose stack">${fenced(text, blocks)}</div>`;
}

/** @param {string} text */
function blocks(text) {
  return text
    .split(/\n\n+|^(#+ .*)\n/m)
    .filter((block) => block?.trim())
    .map((block) => {
      if (/^#+ /.test(block)) return html`<h2>${block.replace(/^#+ /, "")}</h2>`;
      const [paragraph, ...items] = block.split(/^[-*] /m);
      return [
        paragraph && html`<p>${inline(paragraph)}</p>`,
        items.length > 0 ? html`<ul>${items.map((item) => html`<li>${inline(item)}</li>`)}</ul>` : "",
      ];
    });
}

/**
 * Text and code in turns. A regular expression would search to the end anew for each unclosed fence.
 * @param {string} text
 */
function splitAtFences(text) {
  const parts = [];
  let taken = 0;
  let opening;
  for (const { 0: line, index } of text.matchAll(/^```.*\n?/gm)) {
    const end = index + line.length;
    if (!opening) {
      opening = { index, end };
    } else if (line.trimEnd() === FENCE && index > opening.end) {
      parts.push(text.slice(taken, opening.index), text.slice(opening.end, index - 1));
      taken = end;
      opening = undefined;
    }
  }
  return [...parts, text.slice(taken)];
}
