// Matches questions with their replies.
//
// Invariant: a reply goes only to a question with the identity of the one that was posted: its key, or else its text and
// data. The reply is stored in a *slot* that is named after the text alone, where older workers look for it. A second
// entry binds the identity to that slot.

import { digest } from "./journal.js";

/** @import { Scope } from "./scope.js" */

/**
 * @typedef {object} Question
 * @property {Scope} scope
 * @property {string} identity
 * @property {string} message
 * @property {string} key Of the entry that binds it.
 * @property {string} slot
 * @property {boolean} hasRival Whether another question with its text was open at the same time.
 */

export class Questions {
  #journal;
  #boundSlots;
  /** @type {Set<Question>} Those whose call has not returned. */
  #open = new Set();

  /** @param {import("./journal.js").Journal} journal */
  constructor(journal) {
    this.#journal = journal;
    this.#boundSlots = new Set(journal.values().map(({ slot }) => slot));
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
    const question = { scope, identity, message, key, slot, hasRival: rivals.length > 0 };
    this.#open.add(question);
    return question;
  }

  /**
   * Returns whether the reply in a question's slot answers it. Otherwise the question must be posted.
   * @param {Question} question
   */
  accept(question) {
    if (!this.#journal.get(question.key)) {
      // An older worker posted it, and did not record which of the rivals the user saw.
      if (question.hasRival) {
        this.#journal.delete(question.slot);
        return false;
      }
      this.bind(question);
    }
    this.#open.delete(question);
    return true;
  }

  /** @param {Question} question */
  bind({ key, slot }) {
    this.#journal.set(key, { slot });
    this.#boundSlots.add(slot);
  }
}
