// Writes the versions of one assistant message as a UI message stream.
//
// Invariant: the chunks so far add up to the last version. If no chunk can make a change, as for a new attempt,
// `reset-step` clears the message and the chunks begin again.

import { isTool } from "./parts.js";

/** @import { UIMessageChunk } from "ai" */
/** @import { AccordUIMessage } from "./messages.js" */
/** @import { ChatPart } from "./parts.js" */

export class Writer {
  /** @type {ChatPart[] | undefined} */
  #parts;

  get hasStarted() {
    return Boolean(this.#parts);
  }

  /**
   * Returns the chunks that lead to this version.
   * @param {AccordUIMessage} message
   * @param {object} [messageMetadata] For the first chunk.
   */
  write({ id, parts }, messageMetadata) {
    const old = this.#parts;
    const continues = old?.every((part, index) => canBecome(part, parts[index]));
    this.#parts = parts;
    return /** @type {UIMessageChunk[]} */ ([
      ...(old ? [] : [{ type: "start", messageId: id, messageMetadata }]),
      // After an approval, even a new stream begins with the parts that the chat has.
      ...(continues ? [] : [{ type: "reset-step" }]),
      ...parts.flatMap((part, index) => chunksOf(continues ? old?.[index] : undefined, part, index)),
    ]);
  }
}

/**
 * Compares JSON values. It is fast for versions that share their large members.
 * @param {any} one
 * @param {any} other
 * @returns {boolean}
 */
export function isEqual(one, other) {
  if (one === other) return true;
  if (![one, other].every((each) => each && typeof each === "object")) return false;
  if (Array.isArray(one) !== Array.isArray(other)) return false;
  return Object.keys({ ...one, ...other }).every((key) => isEqual(one[key], other[key]));
}

/**
 * @param {ChatPart} old
 * @param {ChatPart | undefined} part
 */
function canBecome(old, part) {
  if (old.type !== part?.type || old.id !== part.id || old.toolCallId !== part.toolCallId) return false;
  if (isTool(old))
    return ["approval", "title", "toolMetadata"].every((name) => name in part || !(name in old));
  if (old.state === "streaming") return part.text.startsWith(old.text);
  return old.type.startsWith("data-") || isEqual(old, part);
}

/**
 * @param {ChatPart | undefined} old
 * @param {ChatPart} part
 * @param {number} index
 */
function chunksOf(old, part, index) {
  if (isEqual(old, part)) return [];
  if (isTool(part)) return toolChunks(part);
  const { type, id = String(index) } = part;
  // The SDK keeps a data chunk as its part, and changes it later.
  if (type !== "text" && type !== "reasoning") return [{ ...part }];
  const delta = part.text.slice(old?.text.length);
  return [
    !old && { type: `${type}-start`, id },
    delta && { type: `${type}-delta`, id, delta },
    part.state === "done" && { type: `${type}-end`, id },
  ].filter(Boolean);
}

/** @param {ChatPart} part */
function toolChunks({ type, state, approval, output, preliminary, errorText, ...call }) {
  const { toolCallId } = call;
  const name = type === "dynamic-tool" ? { dynamic: true } : { toolName: type.slice("tool-".length) };
  const { id: approvalId, approved, reason } = approval ?? {};
  return [
    { type: state === "input-streaming" ? "tool-input-start" : "tool-input-available", ...call, ...name },
    approval && { type: "tool-approval-request", toolCallId, approvalId },
    approved !== undefined && { type: "tool-approval-response", approvalId, approved, reason },
    state === "output-available" && { type: "tool-output-available", toolCallId, output, preliminary },
    state === "output-error" && { type: "tool-output-error", toolCallId, errorText },
    state === "output-denied" && { type: "tool-output-denied", toolCallId },
  ].filter(Boolean);
}
