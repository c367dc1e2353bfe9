// Matches questions with their replies.
//
// Invariant: a reply goes only to a question with the identity of the one that was posted: its key, or else its text and
// data. The reply is stored in a *slot* that is named after the text alone, where older workers look for it. A second
// entry binds the identity to that slot.

import { digest, parseCall } from "./journal.js";

/** @import { Message } from "../accord.js" */
/** @import { Scope } from "./scope.js" */

/**
 * @typedef {object} Question
 * @property {Scope} scope
 * @property {string} identity
 * @property {string} message
 * @property {string} key Of the entry that binds it.
 * @property {string} slot
 * @property {string} [branch]
 * @property {boolean} hasKey Whether the handler gave it one.
 * @property {boolean} hasData
 * @property {boolean} hasRival Whether another question with its text was open at the same time.
 */

const STACK_FRAMES_MAX = 64;

export class Questions {
  #journal;
  #boundSlots;
  /** @type {Set<Question>} Those whose call has not returned. */
  #open = new Set();

  /** @param {import("./journal.js").Journal} journal */
  constructor(journal) {
    this.#journal = journal;
    this.#boundSlots = new Set(journal.entries().map(([, { slot }]) => slot));
  }

  /**
   * Binds the replies that an older worker has saved, if the request or the channel shows their questions.
   * @param {import("./job.js").JobRequest} request
   * @param {(seq: number) => Promise<Message[]>} readBefore
   */
  async bindOlderReplies({ input, question }, readBefore) {
    for (const [slot, { value: reply }] of this.#journal.entries()) {
      const call = parseCall(slot);
      if (call?.kind !== "ask" || this.#boundSlots.has(slot)) continue;
      const isLast = slot === this.#journal.lastWait || (reply?.id && reply.id === input?.id);
      const posted = (isLast && question) || (reply && findQuestion(await readBefore(reply.seq), reply));
      if (!posted || posted.message !== call.name) continue;
      const identity = digest([posted.message, posted.data]);
      for (let count = 0; !this.#boundSlots.has(slot); count++) {
        const key = call.scopeKey + JSON.stringify(["question", identity, count]);
        if (!this.#journal.get(key)) this.bind({ key, slot });
      }
    }
  }

  /**
   * @param {Scope} scope
   * @param {import("./job.js").Wait} wait
   * @returns {Question | undefined} Nothing if an open question has the same identity.
   */
  open(scope, { message = "", data, key: name }) {
    const identity = digest(name ?? [message, data]);
    const others = [...this.#open].filter((other) => other.scope === scope);
    if (others.some((other) => other.identity === identity)) return undefined;
    const key = scope.takeKey(["question", identity]);
    const slot = this.#journal.get(key)?.slot ?? scope.takeKey(["ask", message], this.#boundSlots);
    const rivals = others.filter((other) => other.message === message);
    for (const rival of rivals) rival.hasRival = true;
    const question = {
      scope,
      identity,
      message,
      key,
      slot,
      branch: name === undefined ? currentBranch() : undefined,
      hasKey: name !== undefined,
      hasData: data !== undefined,
      hasRival: rivals.length > 0,
    };
    this.#open.add(question);
    return question;
  }

  /**
   * Returns whether another branch seems to have posted the question. A deploy can also cause that.
   * @param {Question} question
   */
  hasMoved({ key, branch }) {
    return branch !== (this.#journal.get(key)?.branch ?? branch);
  }

  /**
   * Returns whether the reply in a question's slot answers it. Otherwise the question must be posted.
   * @param {Question} question
   */
  accept(question) {
    if (!this.#journal.get(question.key)) {
      // An older worker posted a question with this text and unknown data.
      const mayDiffer = question.hasData && this.#journal.get(question.slot)?.value;
      if (question.hasKey || question.hasRival || mayDiffer) {
        this.#journal.delete(question.slot);
        return false;
      }
      this.bind(question);
    }
    if (this.hasMoved(question)) this.bind(question);
    this.#open.delete(question);
    return true;
  }

  /** @param {{key: string, slot: string, branch?: string}} question */
  bind({ key, slot, branch }) {
    this.#journal.set(key, { slot, branch });
    this.#boundSlots.add(slot);
  }
}

/** Returns the caller's index in each `Promise.all` or similar call that awaits it, as far as V8's stack shows them. */
function currentBranch() {
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", STACK_FRAMES_MAX);
  const error = new Error();
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  return `${String(error.stack).match(/(?<=Promise\.\w+ \(index )\d+/g) ?? ""}`;
}

/**
 * @param {Message[]} messages
 * @param {Message} reply
 */
function findQuestion(messages, { reply_to, thread }) {
  const questions = messages.filter((each) => each.agent && !each.reply_to);
  return questions.find(({ id }) => id === reply_to) ?? questions.find(({ seq }) => seq === thread);
}
