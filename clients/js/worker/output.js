// The text and the parts that a handler or a step has added to the answer.

import { digest } from "./journal.js";

/** @import { Part, PlacedPart } from "../accord.js" */

export class Output {
  text = "";
  /** @type {Map<string, PlacedPart>} The last version of each part, at the place of its first. */
  #parts = new Map();

  /** @param {string | Part} item */
  add(item) {
    if (typeof item === "string") {
      this.text += item;
    } else {
      const text_offset = this.#parts.get(item.id)?.text_offset ?? this.text.length;
      this.#parts.set(item.id, { ...item, text_offset });
    }
  }

  get parts() {
    return [...this.#parts.values()];
  }

  /** Identifies the parts, if there are any. It ignores their places, which concurrent steps can change. */
  get partsDigest() {
    const hashes = this.parts.map(({ text_offset, ...part }) => digest(part));
    return hashes.length > 0 ? digest(hashes.sort()) : undefined;
  }
}

/**
 * Yields the pieces of a text, and the parts between them.
 * @param {{text: string, parts: PlacedPart[]}} output
 * @returns {Generator<string | Part>}
 */
export function* itemsOf({ text, parts }) {
  let start = 0;
  for (const { text_offset, ...part } of parts) {
    yield text.slice(start, text_offset);
    yield part;
    start = text_offset;
  }
  yield text.slice(start);
}
