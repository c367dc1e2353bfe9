// Converts a turn to the messages of a chat, in the order in which they happened.
//
// The channel stores an answer as one message. A chat has one assistant message after the command, and another after
// each typed reply. An approval response continues the same message, as the AI SDK expects.

import { chatPartOf, hasResult, isTool, questionPart, typedReplyOf, withApproval } from "./parts.js";
import { isOpen } from "./turns.js";

/** @import { UIMessage } from "ai" */
/** @import { Data, Message } from "../accord.js" */
/** @import { ChatPart } from "./parts.js" */
/** @import { Asked, Turn } from "./turns.js" */

/**
 * @typedef {object} Question The data of a `data-question` part.
 * @property {string} text
 * @property {Data} [data]
 * @property {string} [reply] The user's reply.
 * @property {boolean} [closed] It has no reply, and the job no longer waits for one.
 */

/**
 * @typedef {object} Metadata
 * @property {Data} [data]
 * @property {boolean} [interrupted]
 * @property {boolean} [failed]
 * @property {boolean} [truncated]
 * @property {string} [replyTo] For `sendMessage`: the `id` of the question that the message answers.
 */

/** @typedef {UIMessage<Metadata, {question: Question}>} AccordUIMessage */

/**
 * @typedef {object} Exchange A command or a typed reply, and the assistant message after it.
 * @property {Message} post
 * @property {string} text
 * @property {AccordUIMessage} response
 * @property {boolean} isEmpty Whether the chat omits the response.
 */

const NO_RESULT = "The answer ended before this call had a result.";

/**
 * @param {Turn} turn
 * @returns {Exchange[]}
 */
export function exchangesOf(turn) {
  const { command, answer } = turn;
  const replies = turn.questions.flatMap((asked) => typedReplyOf(asked) ?? []);
  return partsOf(turn).map((parts, index) => {
    const post = replies[index - 1] ?? command;
    const hasEnd = index === replies.length && !turn.isCut;
    const metadata = hasEnd ? metadataOf(turn) : {};
    return {
      post,
      text: post === command ? turn.text : post.message,
      response: /** @type {AccordUIMessage} */ ({
        id: responseId(post.id),
        role: "assistant",
        metadata,
        parts,
      }),
      isEmpty: parts.length === 0 && !(hasEnd && answer && !answer.deleted && !post.deleted),
    };
  });
}

/** @param {string} post The id of the user's stored message. */
export function responseId(post) {
  return `${post}-answer`;
}

/**
 * Returns the questions that a message shows as waiting for a reply. An answer's own part can look like one.
 * @param {UIMessage | undefined} message
 * @returns {ChatPart[]}
 */
export function openQuestionsOf(message) {
  const parts = /** @type {ChatPart[]} */ (message?.parts ?? []);
  return parts.filter(
    ({ type, data }) => type === "data-question" && data && data.reply === undefined && !data.closed,
  );
}

/**
 * Returns the approval responses whose questions the messages still show as open.
 * @param {UIMessage[]} messages
 */
export function responsesOf(messages) {
  return messages.flatMap((message) =>
    openQuestionsOf(message).flatMap((question) => {
      const call = /** @type {ChatPart[]} */ (message.parts).find(
        ({ state, approval }) => state === "approval-responded" && approval.id === question.id,
      );
      return call ? { message, question, approval: call.approval } : [];
    }),
  );
}

/**
 * Returns the parts of each assistant message.
 * @param {Turn} turn
 */
function partsOf(turn) {
  const { answer, questions } = turn;
  const text = answer?.message ?? turn.draft ?? "";
  const stored = answer?.parts ?? [];
  const places = questions.map((asked) => placeOf(asked, answer));
  const converted = convertParts(
    turn,
    places.map(({ call }) => call),
  );
  // For each call that awaits its turn, the last question about an earlier call. It is shown after that one.
  const queued = stored.map((part, rank) =>
    isTool(part) && !String(part.state).startsWith("output-") && !places.some(({ call }) => call === rank)
      ? places.map((place) => place.call >= 0 && place.call < rank && rank < place.rank).lastIndexOf(true)
      : -1,
  );
  /** @type {ChatPart[][]} */
  const messages = [[]];
  let [parts] = messages;
  let [offset, rank] = [0, 0];
  const addText = (/** @type {number} */ end) => {
    const piece = text.slice(offset, end);
    offset += piece.length;
    if (piece) add(parts, { type: "text", text: piece, state: "done" });
  };
  const advance = (endOffset = Infinity, endRank = Infinity) => {
    for (; rank < Math.min(endRank, stored.length); rank++) {
      addText(stored[rank].text_offset);
      // A call is shown with its question, which may be in a later message.
      if (queued[rank] < 0 && !places.some(({ call }) => call === rank))
        add(parts, converted[rank], stored[rank].continues);
    }
    addText(endOffset);
  };
  for (const [index, asked] of questions.entries()) {
    const place = places[index];
    advance(place.offset, place.rank);
    if (!places.slice(index + 1).some(({ call }) => call === place.call)) add(parts, converted[place.call]);
    if (!asked.question.deleted) parts.push(questionPart(asked));
    for (const [call, question] of queued.entries()) if (question === index) add(parts, converted[call]);
    if (typedReplyOf(asked)) {
      parts = [];
      messages.push(parts);
    }
  }
  if (!turn.isCut) advance();
  const last = parts.at(-1);
  if (isOpen(turn) && last?.state === "done") last.state = "streaming";
  return messages;
}

/**
 * Returns how much text and how many parts precede a question, and the index of the tool call that it names.
 * @param {Asked} asked
 * @param {Message | undefined} answer
 */
function placeOf({ question, isOpen }, answer) {
  const stored = answer?.parts ?? [];
  const named = question.data?.toolCallId;
  const isNamed = stored.map((part) => isTool(part) && (part.toolCallId ?? part.id) === named);
  if (isOpen) return { offset: Infinity, rank: Infinity, call: isNamed.lastIndexOf(true) };
  const { answer_offset: offset = 0, answer_parts: rank = 0 } = question;
  const call = Math.max(isNamed.slice(0, rank).lastIndexOf(true), isNamed.indexOf(true));
  const isRewritten = (answer?.edited_at ?? 0) >= question.timestamp;
  return isRewritten ? { offset: 0, rank: call + 1, call } : { offset, rank, call };
}

/**
 * @param {Turn} turn
 * @param {number[]} calls For each question, the index of its tool call or -1.
 */
function convertParts(turn, calls) {
  const { answer, questions } = turn;
  const awaitsApproval = questions.some((asked, index) => asked.isOpen && calls[index] >= 0);
  const callIds = new Set();
  return (answer?.parts ?? []).map((stored, rank) => {
    let part = chatPartOf(stored);
    if (part?.type === "reasoning" && !isOpen(turn)) part.state = "done";
    if (!part || !isTool(part)) return part;
    // Some models repeat an id in each step, and the SDK would merge those calls.
    while (callIds.has(part.toolCallId)) part.toolCallId += `-${rank}`;
    callIds.add(part.toolCallId);
    const asked = questions[calls.lastIndexOf(rank)];
    if (asked) part = withApproval(part, asked, awaitsApproval);
    if (hasResult(part) || part.approval) return part;
    // A job asks one question at a time, but the SDK sends a response only once no other call is undecided.
    if (awaitsApproval && !(asked && typedReplyOf(asked))) return undefined;
    const { output, preliminary, ...call } = part;
    return answer?.interrupted ? { ...call, state: "output-error", errorText: NO_RESULT } : part;
  });
}

/**
 * Adds a part, or joins it to the one that it continues.
 * @param {ChatPart[]} parts
 * @param {ChatPart | undefined} part
 * @param {boolean} [continues]
 */
function add(parts, part, continues) {
  if (!part) return;
  const candidates =
    part.type === "text" ? parts.slice(-1) : part.type === "reasoning" && continues ? parts : [];
  const previous = candidates.filter(({ type }) => type === part.type).at(-1);
  if (previous) Object.assign(previous, { text: previous.text + part.text, state: part.state });
  else parts.push(part);
}

/**
 * @param {Turn} turn
 * @returns {Metadata}
 */
function metadataOf({ answer, state }) {
  return {
    ...(answer?.data && { data: answer.data }),
    ...((answer?.interrupted || state === "cancelled") && { interrupted: true }),
    ...((answer?.failed || state === "failed") && { failed: true }),
    ...((answer?.truncated || answer?.message.endsWith(" … (cut off)")) && { truncated: true }),
  };
}
