// Converts the stored parts of an answer to those of the AI SDK.
//
// Invariant: ./writer.js can stream each result, so a chat is the same live and after a reload. That excludes
// `step-start`: no chunk removes the parts before one, as a new attempt must.

/** @import { Data } from "../accord.js" */
/** @import { Asked } from "./turns.js" */

/** @typedef {{type: string} & Data} ChatPart */

/**
 * @param {ChatPart} part
 * @returns {ChatPart | undefined} Nothing for a part that a chat cannot show.
 */
export function chatPartOf(part) {
  const { type, id } = part;
  if (isTool(part)) return toolPartOf(part);
  if (type === "reasoning" && typeof part.text === "string")
    return { type, id, text: part.text, state: part.state === "streaming" ? "streaming" : "done" };
  if (type === "source-url") return { type, sourceId: id, ...pick(part, "sourceId", "url", "title") };
  if (type === "source-document")
    return { type, sourceId: id, ...pick(part, "sourceId", "mediaType", "title", "filename") };
  if (type.startsWith("data-")) return { type, id, ...pick(part, "data") };
}

/** @param {Asked} asked */
export function questionPart({ question, reply, isOpen }) {
  const data = {
    text: question.message,
    ...pick(question, "data"),
    ...(reply ? { reply: reply.message } : !isOpen && { closed: true }),
  };
  return { type: "data-question", id: question.id, data };
}

/**
 * Returns the user's decision, if the reply is an approval response instead of a typed message.
 * @param {Asked} asked
 */
export function decisionOf({ reply }) {
  const data = reply?.data;
  return data?.toolCallId && typeof data.approved === "boolean"
    ? pick(data, "approved", "reason")
    : undefined;
}

/**
 * Returns the reply, if a chat shows it as a user's message. A deleted one has lost the data that would tell.
 * @param {Asked} asked
 */
export function typedReplyOf(asked) {
  const { question, reply } = asked;
  const isApproval = reply?.deleted ? question.deleted || question.data?.toolCallId : decisionOf(asked);
  return isApproval ? undefined : reply;
}

/**
 * Adds the state of its question to a tool call.
 * @param {ChatPart} tool
 * @param {Asked} asked
 * @param {boolean} awaitsApproval Whether any call of the turn does.
 * @returns {ChatPart}
 */
export function withApproval(tool, asked, awaitsApproval) {
  const { output, errorText, preliminary, ...call } = tool;
  const decision = decisionOf(asked);
  const approval = { id: asked.question.id, ...decision };
  if (asked.isOpen) return { ...call, state: "approval-requested", approval };
  if (!decision) return tool;
  if (hasResult(tool))
    return decision.approved === (tool.state !== "output-denied") ? { ...tool, approval } : tool;
  if (!decision.approved) return { ...call, state: "output-denied", approval };
  // At any other time, `sendAutomaticallyWhen` would take this state for a response that is still to be sent.
  return awaitsApproval ? { ...call, state: "approval-responded", approval } : tool;
}

/** @param {ChatPart} part */
export function isTool({ type }) {
  return type === "dynamic-tool" || type.startsWith("tool-");
}

/** @param {ChatPart} tool */
export function hasResult({ state, preliminary }) {
  return state.startsWith("output-") && !preliminary;
}

/** @param {ChatPart} part */
function toolPartOf(part) {
  const { type, state } = part;
  const call = {
    type,
    toolCallId: part.toolCallId ?? part.id,
    // The agent runs the tool, so the chat must neither call `onToolCall` nor send a result.
    providerExecuted: true,
    ...pick(part, "title"),
    ...(type === "dynamic-tool" && pick(part, "toolName")),
    ...(part.truncated && { toolMetadata: { truncated: true } }),
  };
  if (state === "input-streaming") return { ...call, state };
  if (state === "output-available")
    return { ...call, state, ...pick(part, "input", "output", "preliminary") };
  if (state === "output-error") return { ...call, state, ...pick(part, "input", "errorText") };
  // Only a question can request an approval, because the response is its reply.
  return { ...call, state: state === "output-denied" ? state : "input-available", ...pick(part, "input") };
}

/**
 * @param {Data} object
 * @param {string[]} names
 */
function pick(object, ...names) {
  return Object.fromEntries(
    names.filter((name) => object[name] !== undefined).map((name) => [name, object[name]]),
  );
}
