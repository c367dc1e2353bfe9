// Reads a user's turns with an agent from a channel's messages.

/** @import { Message } from "../accord.js" */

/**
 * @typedef {object} JobInfo An item of `GET …/jobs`.
 * @property {string} id
 * @property {"pending" | "running" | "waiting" | "done" | "failed" | "cancelled"} state
 * @property {number} [reply_seq]
 * @property {{id: string, seq: number}} [question]
 */

/**
 * @typedef {object} Asked
 * @property {Message} question
 * @property {Message} [reply]
 * @property {boolean} [isOpen] Whether the job waits for the reply.
 */

/**
 * @typedef {object} Turn A message that has started a job, and what followed from it.
 * @property {Message} command
 * @property {string} text Without the agent's name.
 * @property {Message} [answer]
 * @property {Asked[]} questions
 * @property {boolean} [isCut] Whether it ends with its last question, because the reply was superseded.
 * @property {JobInfo["state"]} [state] The job's, if it was read.
 * @property {string} [draft] The unstored text of an agent with `reply = "message"`.
 */

/** In a direct conversation, a message without `reply_to` would answer any open question, even an unseen one. */
export const NO_MESSAGE = "00000000-0000-0000-0000-000000000000";

/**
 * Below feature level 12, a question does not name its job. If the user has answered it, it then belongs to the
 * user's last turn before it.
 * @param {readonly Message[]} messages
 * @param {{username?: string, agent?: string}} parties Without `agent`, each message of the user starts a job.
 * @returns {Turn[]}
 */
export function turnsOf(messages, { username, agent }) {
  const prefix = new RegExp(agent ? `^/${agent}(\\s+|$)` : "");
  const isSuperseded = supersededBy(messages, username);
  /** @type {Map<string | undefined, Message>} By job. */
  const answers = new Map(messages.filter((each) => each.agent).map((each) => [each.reply_to, each]));
  const jobs = new Set([...answers.keys(), ...messages.map(({ job }) => job)]);
  const ids = new Set(messages.map(({ id }) => id));
  /** @type {Map<string | number | undefined, Asked>} By id and by `seq`. */
  const questions = new Map();
  /** @type {Turn[]} Newest first. */
  const turns = [];
  for (const message of messages) {
    if (message.agent && !message.reply_to) {
      const asked = { question: message };
      for (const key of [message.id, message.seq]) questions.set(key, asked);
      turns.find(({ command }) => !message.job || command.id === message.job)?.questions.push(asked);
    }
    if (message.agent || message.username !== username) continue;
    const isCommand = message.message.startsWith("/");
    // A reply is no command, even if its question is older than the loaded messages.
    if (!ids.has(repliedId(message) ?? message.id) && !isCommand && !jobs.has(message.id)) continue;
    const isUnaddressed = !agent && !isCommand && !message.reply_to && !message.thread;
    const asked = isUnaddressed
      ? newestUnanswered(turns)
      : (questions.get(message.reply_to) ?? questions.get(message.thread));
    const answer = answers.get(message.id);
    if (asked && !jobs.has(message.id) && !message.supersedes && !(asked.reply && isCommand)) {
      // A second reply neither answers the question nor starts a job.
      asked.reply ??= message;
    } else if (
      !message.thread &&
      (message.job || prefix.test(message.message) || (answer && answer.agent === agent))
    ) {
      turns.unshift({ command: message, text: message.message.replace(prefix, ""), answer, questions: [] });
    }
  }
  return turns.reverse().flatMap((turn) => {
    const own = turn.questions.filter(({ question, reply }) => question.job || reply);
    const isEmpty = turn.command.deleted && !turn.answer && own.length === 0;
    if (isEmpty || isSuperseded(turn.command.seq)) return [];
    const cut = own.findIndex(({ reply }) => reply && isSuperseded(reply.seq));
    if (cut < 0) return { ...turn, questions: own };
    return { ...turn, questions: [...own.slice(0, cut), { question: own[cut].question }], isCut: true };
  });
}

/** @param {Message} message */
export function repliedId({ reply_to }) {
  return reply_to === NO_MESSAGE ? undefined : reply_to;
}

/**
 * Returns a test for whether one of `messages` supersedes the user's message with a `seq`.
 * @param {readonly Message[]} messages
 * @param {string | undefined} username
 * @returns {(seq: number) => boolean}
 */
export function supersededBy(messages, username) {
  const posts = messages.filter((each) => each.supersedes && each.username === username);
  return (seq) => posts.some((post) => Number(post.supersedes) <= seq && seq < post.seq);
}

/**
 * Returns whether more may follow in a turn.
 * @param {Turn} turn
 */
export function isOpen({ answer, state, isCut }) {
  return !isCut && (answer ? Boolean(answer.streaming) : state !== "cancelled");
}

/**
 * Returns the turn to which the user has last posted.
 * @param {Turn[]} turns
 */
export function lastOf(turns) {
  const seqs = turns.map(lastPostSeq);
  return turns.at(seqs.lastIndexOf(Math.max(...seqs)));
}

/** @param {Turn} turn */
export function lastPostSeq({ command, questions }) {
  return Math.max(command.seq, ...questions.map(({ reply }) => reply?.seq ?? 0));
}

/** @param {JobInfo} job */
export function isFinished({ state }) {
  return ["done", "failed", "cancelled"].includes(state);
}

/**
 * Returns whether only its job can tell if this is a failure notice. Below feature level 12, one has no `failed`.
 * @param {Message | undefined} answer
 */
export function mayBeFailure(answer) {
  return Boolean(answer && !answer.streaming && !answer.failed && answer.message.startsWith("No answer"));
}

/** @param {Turn[]} turns */
function newestUnanswered(turns) {
  return turns
    .flatMap(({ answer, questions }) => (answer?.interrupted ? [] : questions.slice(-1)))
    .filter(({ reply }) => !reply)
    .sort((one, other) => other.question.seq - one.question.seq)[0];
}
