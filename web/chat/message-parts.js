// The parts of a message: tool calls, reasoning and sources. Any other part is shown as JSON.
//
// Invariant: any writer can store any JSON as a part. Its values are shown as text, and only http(s) addresses are links.

import { guard, html, nothing, repeat } from "../ui/draw.js";
import { counted } from "../ui/format.js";
import { markdown } from "../ui/markdown.js";
import { awaitedCall } from "./approval.js";

/** @import { Message, PlacedPart } from "../../accord.js" */
/** @import { Room } from "./room.js" */

/** A message can have thousands of parts. The newest are drawn. */
const PARTS_MAX = 100;
/** The limits of Markdown apply to each piece of a text, so a user's long text is not split. */
const SPLIT_CHARS_MAX = 16_384;
const LABEL_CHARS_MAX = 200;
const TOOL_ENDINGS = new Map([
  ["output-available", ["Done", ""]],
  ["output-error", ["Failed", "bad"]],
  ["output-denied", ["Denied", "warn"]],
]);

/**
 * Renders a message up to its last part, and its sources. `rest` is the text between the two.
 * @param {Room} room
 * @param {Message} message
 */
export function partsView(room, message) {
  const all = joinReasoning(message.parts ?? []).filter(({ type }) => type !== "step-start");
  const drawn = all.slice(-PARTS_MAX);
  const [blocks, sources] = [drawn.filter((part) => !isSource(part)), drawn.filter(isSource)];
  const { message: text, agent } = message;
  const cuts = blocks.map((part) => (agent || text.length <= SPLIT_CHARS_MAX ? part.text_offset : text.length));
  /** @type {(part: PlacedPart, index: number) => unknown} */
  const block = (part, index) => {
    const before = text.slice(cuts[index - 1], cuts[index]);
    return [
      before.trim() ? html`<div class="text markdown" dir="auto">${markdown(before)}</div>` : nothing,
      partView(room, message, part),
    ];
  };
  const omitted = all.length - drawn.length;
  const rest = text.slice(cuts.at(-1));
  return {
    start: [
      omitted ? html`<small>${counted(omitted, "earlier part is", "earlier parts are")} not shown.</small>` : nothing,
      repeat(blocks, ({ id }) => id, block),
    ],
    rest: rest.trim() ? rest : "",
    sources: sources.length ? html`<ul class="sources" aria-label="Sources">${sources.map(sourceView)}</ul>` : nothing,
  };
}

/** @param {readonly PlacedPart[]} parts */
function joinReasoning(parts) {
  /** @type {PlacedPart[]} */
  const joined = [];
  let last;
  for (const part of parts) {
    if (!isReasoning(part)) {
      joined.push(part);
    } else if (part.continues && last) {
      last.text += part.text;
    } else {
      last = { ...part };
      joined.push(last);
    }
  }
  return joined;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {PlacedPart} part
 */
function partView(room, message, part) {
  const { id, type, text_offset, ...fields } = part;
  if (type === "dynamic-tool" || type.startsWith("tool-")) return toolView(room, message, part);
  if (type === "data-truncated") return html`<p><small>Further parts were left out.</small></p>`;
  const content = guard([part], () => valueView(isReasoning(part) ? part.text : fields));
  return html`
    <details class="data part"><summary class="clip">${isReasoning(part) ? "Reasoning" : type}</summary>${content}</details>`;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {PlacedPart} part
 */
function toolView(room, { seq, streaming }, part) {
  const name = label(part.title) || label(part.toolName) || part.type.replace(/^tool-/, "");
  const isAwaited = typeof part.toolCallId === "string" && awaitedCall(room, seq) === part.toolCallId;
  const ending = part.preliminary ? undefined : TOOL_ENDINGS.get(part.state);
  const progress = streaming ? [isAwaited ? "Needs approval" : "In progress…", "info"] : ["No result", "warn"];
  const [status, tone] = ending ?? progress;
  const values = () =>
    Object.entries({ Input: part.input, Output: part.output, Error: part.errorText })
      .filter(([, value]) => value !== undefined)
      .map(([caption, value]) => html`<p class="caption">${caption}</p>${valueView(value)}`);
  return html`
    <details class="data part" ?open=${isAwaited}>
      <summary>Tool <strong><bdi>${name}</bdi></strong> <span class="state ${tone}">${status}</span></summary>
      ${guard([part], values)}${part.truncated ? html`<p class="caption">Cut off</p>` : nothing}
    </details>`;
}

/** @param {unknown} value */
function valueView(value) {
  return html`<pre tabindex="0">${typeof value === "string" ? value : JSON.stringify(value, null, 2)}</pre>`;
}

/** @param {PlacedPart} part */
function sourceView({ url, title, filename }) {
  const name = html`<bdi>${label(title) || label(filename) || label(url) || "Source"}</bdi>`;
  if (!/^https?:\/\//i.test(label(url)) || !URL.canParse(url)) return html`<li>${name}</li>`;
  const { href, host } = new URL(url);
  return html`<li><a href=${href} target="_blank" rel="noopener noreferrer">${name}</a> <small>${host}</small></li>`;
}

/** @param {unknown} value */
function label(value) {
  return typeof value === "string" ? value.slice(0, LABEL_CHARS_MAX) : "";
}

/** @param {PlacedPart} part */
function isReasoning({ type, text }) {
  return type === "reasoning" && typeof text === "string";
}

/** @param {PlacedPart} part */
function isSource({ type }) {
  return type === "source-url" || type === "source-document";
}
