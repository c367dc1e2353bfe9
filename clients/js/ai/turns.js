// Reads a user's conversation with an agent from a channel's messages.

/** @import { UIMessage } from "ai" */
/** @import { Data, Message } from "../accord.js" */

/**
 * @typedef {object} Question The data of a `data-question` part.
 * @property {string} text
 * @property {Data} [data]
 * @property {string} [reply] The user's reply. Absent while the job waits for it.
 */

/** @typedef {{data?: Data, interrupted?: boolean, failed?: boolean, truncated?: boolean}} AnswerMetadata */
/** @typedef {UIMessage<AnswerMetadata, {question: Question}>} AccordUIMessage */

/**
 * @typedef {object} JobInfo An item of `GET …/jobs`.
 * @property {string} id
 * @property {"pending" | "running" | "waiting" | "done" | "failed" | "cancelled"} state
 * @property {number} [reply_seq]
 * @property {{id: string, seq: number}} [question]
 */

/**
 * @typedef {object} Turn A message that has started a job, and what followed from it.
 * @property {Message} command
 * @property {string} text Without the agent's name.
 * @property {Message} [answer]
 * @property {{question: Message, reply?: Message}[]} questions
 * @property {JobInfo["state"]} [state] The job's, if it was read.
 */

const ANSWER_SUFFIX = "-answer";

/**
 * A question does not name its job. One that the user has answered belongs to the user's last turn before it.
 * @param {readonly Message[]} messages
 * @param {{username?: string, agent?: string}} parties Without `agent`, each message of the user starts a job.
 * @returns {Turn[]}
 */
export function turnsOf(messages, { username, agent }) {
  const prefix = new RegExp(agent ? `^/${agent}(\\s+|$)` : "");
  /** @type {Map<string | undefined, Message>} By job. */
  const answers = new Map(messages.filter((each) => each.agent).map((each) => [each.reply_to, each]));
  /** @type {Map<string | number | undefined, {question: Message, turn?: Turn, isClosed?: boolean}>} By id and by `seq`. */
  const questions = new Map();
  /** @type {Turn[]} */
  const turns = [];
  for (const message of messages) {
    if (message.deleted) continue;
    if (message.agent && !message.reply_to) {
      const asked = { question: message, turn: turns.at(-1) };
      for (const key of [message.id, message.seq]) questions.set(key, asked);
    }
    if (message.agent || message.username !== username) continue;
    const answer = answers.get(message.id);
    const asked = questions.get(message.reply_to) ?? questions.get(message.thread);
    // A second reply neither answers the question nor starts a job.
    if (asked?.isClosed && !message.message.startsWith("/")) continue;
    if (asked && !asked.isClosed && !answer) {
      asked.isClosed = true;
      asked.turn?.questions.push({ question: asked.question, reply: message });
    } else if (!message.thread && (prefix.test(message.message) || (answer && answer.agent === agent))) {
      turns.push({ command: message, text: message.message.replace(prefix, ""), answer, questions: [] });
    }
  }
  return turns;
}

/**
 * Returns the question for which a job waits, unless the turn has a reply that is newer than `job`.
 * @param {JobInfo | undefined} job
 * @param {Turn["questions"]} answered
 */
export function openQuestionOf(job, answered) {
  const question = job?.state === "waiting" ? job.question : undefined;
  return answered.some((each) => each.question.id === question?.id) ? undefined : question;
}

/**
 * Returns the unanswered question that a chat shows in its last answer.
 * @param {UIMessage[]} messages
 */
export function shownQuestionOf(messages) {
  const answer = messages.filter(({ role }) => role === "assistant").at(-1);
  const part = /** @type {AccordUIMessage | undefined} */ (answer)?.parts.at(-1);
  if (!answer?.id.endsWith(ANSWER_SUFFIX) || part?.type !== "data-question") return undefined;
  if (!part.id || part.data.reply !== undefined) return undefined;
  return { job: answer.id.slice(0, -ANSWER_SUFFIX.length), id: part.id };
}

/**
 * Returns whether only its job can tell if this is a failure notice. Below feature level 12, one has no `failed`.
 * @param {Message | undefined} answer
 */
export function mayBeFailure(answer) {
  return Boolean(answer && !answer.streaming && !answer.failed && answer.message.startsWith("No answer"));
}

/** @param {JobInfo} job */
export function isFinished({ state }) {
  return ["done", "failed", "cancelled"].includes(state);
}

/** @param {string} job */
export function answerId(job) {
  return job + ANSWER_SUFFIX;
}

/** @param {Turn["questions"][number]} asked */
export function questionPart({ question, reply }) {
  /** @type {Question} */
  const data = { text: question.message };
  if (question.data) data.data = question.data;
  if (reply) data.reply = reply.message;
  return { type: /** @type {const} */ ("data-question"), id: question.id, data };
}

/**
 * @param {Message | undefined} answer
 * @param {JobInfo["state"]} [state]
 * @returns {AnswerMetadata}
 */
export function metadataOf(answer, state) {
  return {
    ...(answer?.data && { data: answer.data }),
    ...((answer?.interrupted || state === "cancelled") && { interrupted: true }),
    ...((answer?.failed || state === "failed") && { failed: true }),
    ...((answer?.truncated || answer?.message.endsWith(" … (cut off)")) && { truncated: true }),
  };
}

/**
 * Returns the messages that `useChat` would have if it had followed the turn.
 * @param {Turn} turn
 * @returns {AccordUIMessage[]}
 */
export function messagesOf({ command, text, answer, questions, state: jobState }) {
  const messages = [userMessage(command.id, text)];
  if ((answer && !answer.deleted) || questions.length > 0) {
    const state = answer?.streaming ? "streaming" : "done";
    messages.push({
      id: answerId(command.id),
      role: "assistant",
      metadata: metadataOf(answer, jobState),
      parts: [{ type: "text", text: answer?.message ?? "", state }, ...questions.map(questionPart)],
    });
  }
  for (const { reply } of questions) if (reply) messages.push(userMessage(reply.id, reply.message));
  return messages;
}

/**
 * @param {string} id
 * @param {string} text
 * @returns {AccordUIMessage}
 */
function userMessage(id, text) {
  return { id, role: "user", parts: [{ type: "text", text }] };
}
