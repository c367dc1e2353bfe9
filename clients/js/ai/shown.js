// Records which stored messages a chat has been given, and under which ids.

import { randomKey } from "../src/retry.js";
import { exchangesOf, openQuestionsOf } from "./messages.js";

/** @import { UIMessage } from "ai" */
/** @import { Message } from "../accord.js" */
/** @import { AccordUIMessage } from "./messages.js" */
/** @import { Turn } from "./turns.js" */

/**
 * @typedef {object} Entry
 * @property {AccordUIMessage} message
 * @property {number} seq That of the user's post.
 * @property {Turn} turn
 * @property {boolean} [isInDoubt] The chat may have another form or none, after a cancelled stream or a failed send.
 */

export class Shown {
  /** @type {Map<string, Entry>} The messages that the chat has, or has dropped by itself. */
  entries = new Map();
  /** @type {Map<string, AccordUIMessage>} The chat's own form of each message that it has sent, by stored id. */
  #sent = new Map();
  /** @type {Set<string>} The ids of the questions, in the order in which the chat got them. */
  #questions = new Set();

  /**
   * Returns the chat's messages for these turns.
   * @param {Turn[]} turns
   * @returns {Entry[]}
   */
  entriesOf(turns) {
    const entries = turns.flatMap((turn) =>
      exchangesOf(turn).flatMap(({ post, text, response, isEmpty }) => {
        /** @type {AccordUIMessage} */
        const user = {
          id: post.id,
          role: "user",
          ...this.#sent.get(post.id),
          parts: [{ type: "text", text }],
        };
        const messages = [...(post.deleted ? [] : [user]), ...(isEmpty ? [] : [response])];
        return messages.map((message) => ({ message, seq: post.seq, turn }));
      }),
    );
    return entries.sort((one, other) => one.seq - other.seq);
  }

  /** @param {Entry} entry */
  add(entry) {
    this.entries.set(entry.message.id, entry);
    for (const { id } of openQuestionsOf(entry.message)) this.#questions.add(id);
  }

  /**
   * @param {UIMessage} sent
   * @param {Message} post Its stored form.
   * @param {Turn} turn
   */
  addSent(sent, post, turn) {
    const message = /** @type {AccordUIMessage} */ (sent);
    this.#sent.set(post.id, message);
    this.add({ message, seq: post.seq, turn });
  }

  /**
   * Undoes what the chat did before a send that has failed.
   * @param {UIMessage[]} messages The chat's.
   * @param {(entry: Entry) => boolean} isAffected Whether the chat has changed or dropped a message.
   */
  restore(messages, isAffected) {
    const restored = new Map(messages.map((message) => [message.id, message]));
    for (const entry of [...this.entries.values()]
      .filter(isAffected)
      .sort((one, other) => one.seq - other.seq)) {
      entry.isInDoubt = true;
      restored.set(entry.message.id, entry.message);
    }
    overwrite(messages, [...restored.values()]);
  }

  /** Returns a message id that records how many questions the chat has shown. */
  generateId() {
    return `${randomKey()}-seen-${this.#questions.size}`;
  }

  /**
   * Returns whether a message's id shows that it was written before the chat had a question.
   * @param {UIMessage} message
   * @param {string} question
   */
  predates({ id }, question) {
    return Number(/-seen-(\d+)$/.exec(id)?.[1]) <= [...this.#questions].indexOf(question);
  }
}

/**
 * Changes a chat's own array. Without `subscribe`, nothing else can add or remove a user's message.
 * @param {UIMessage[]} messages
 * @param {UIMessage[]} contents
 */
export function overwrite(messages, contents) {
  if (Object.isExtensible(messages)) messages.splice(0, messages.length, ...contents);
}
