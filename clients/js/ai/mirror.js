// Brings a chat up to date with changes that none of its own streams carries, such as another tab's turns.
//
// Invariant: a message is added at most once, so one that the chat has dropped, as by `regenerate`, stays out.

import { AccordError } from "../accord.js";
import { isTransient, Timer } from "../src/retry.js";

/** @import { Channel } from "../accord.js" */
/** @import { AccordUIMessage } from "./turns.js" */

/** @typedef {(update: (messages: AccordUIMessage[]) => AccordUIMessage[]) => void} SetMessages */

/**
 * @typedef {object} Conversation
 * @property {AccordUIMessage[]} stored
 * @property {string} [streamed] The id of the message that a stream of the chat is writing.
 */

const RETRY_MS = 1_000;

export class Mirror {
  #channel;
  #read;
  #timer = new Timer();
  #isReading = false;
  /** @type {Set<SetMessages>} */
  #listeners = new Set();
  /** @type {Set<string>} The ids of the messages that the chat has or had. */
  #known = new Set();
  /** @type {unknown} The channel's messages when the last read began. */
  #source;

  /**
   * @param {Channel} channel
   * @param {() => Promise<Conversation>} read
   */
  constructor(channel, read) {
    this.#channel = channel;
    this.#read = read;
  }

  /** @param {string[]} ids Of messages that reach the chat in another way. */
  markKnown(ids) {
    for (const id of ids) this.#known.add(id);
  }

  /** @param {SetMessages} listener */
  subscribe(listener) {
    const remove = this.#channel.on("state", () => this.#update());
    this.#listeners.add(listener);
    this.#refresh();
    return () => {
      remove();
      this.#listeners.delete(listener);
    };
  }

  close() {
    this.#listeners.clear();
    this.#timer.clear();
  }

  #refresh() {
    this.#source = undefined;
    this.#update();
  }

  async #update() {
    while (!this.#isReading && this.#listeners.size > 0 && this.#source !== this.#channel.state.messages) {
      this.#source = this.#channel.state.messages;
      this.#isReading = true;
      const conversation = await this.#read().catch((error) => {
        if (!(error instanceof AccordError)) throw error;
        // The chat's next send reports a permanent error.
        if (isTransient(error)) this.#timer.set(RETRY_MS, () => this.#refresh());
      });
      this.#isReading = false;
      if (!conversation || this.#listeners.size === 0) continue;
      const added = conversation.stored.map(({ id }) => id).filter((id) => !this.#known.has(id));
      this.markKnown(added);
      for (const listener of this.#listeners) listener((shown) => merge(shown, conversation, added));
    }
  }
}

/**
 * @param {AccordUIMessage[]} shown
 * @param {Conversation} conversation
 * @param {string[]} added The ids of the stored messages that are new.
 */
function merge(shown, { stored, streamed }, added) {
  const merged = [...shown];
  const indexes = new Map(shown.map(({ id }, index) => [id, index]));
  for (const message of stored) {
    // An edit in the chat keeps the id of a user's message, but is stored as another message.
    const index = message.role === "assistant" ? indexes.get(message.id) : undefined;
    if (index !== undefined && message.id !== streamed) merged[index] = updated(shown[index], message);
  }
  let next = shown.length;
  for (const message of [...stored].reverse()) {
    const index = indexes.get(message.id);
    if (index !== undefined) next = Math.min(next, index);
    else if (added.includes(message.id)) merged.splice(next, 0, message);
  }
  return merged;
}

/**
 * @param {AccordUIMessage} shown
 * @param {AccordUIMessage} stored
 */
function updated(shown, stored) {
  const [first, ...questions] = stored.parts;
  // With `reply = "message"`, the channel has no text until the job ends.
  const isDraft = first.type === "text" && first.state === "done" && !first.text && !stored.metadata?.data;
  const message = isDraft
    ? {
        ...shown,
        metadata: { ...shown.metadata, ...stored.metadata },
        parts: [...shown.parts.slice(0, 1), ...questions],
      }
    : stored;
  return JSON.stringify(message) === JSON.stringify(shown) ? shown : message;
}
