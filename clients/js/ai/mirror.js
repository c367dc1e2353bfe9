// Brings a chat up to date with changes that none of its own streams carries, such as another tab's turns.
//
// Invariant: it passes on only changes of the stored conversation. The chat's own changes therefore stay, such as a
// message that it has dropped, or an approval response that it has not sent yet.

import { AccordError } from "../accord.js";
import { isTransient, Timer } from "../src/retry.js";
import { openQuestionsOf, responsesOf } from "./messages.js";
import { overwrite } from "./shown.js";
import { isEqual } from "./writer.js";

/** @import { Conversation } from "./conversation.js" */
/** @import { AccordUIMessage } from "./messages.js" */
/** @import { Shown } from "./shown.js" */

/** @typedef {(update: (messages: AccordUIMessage[]) => AccordUIMessage[]) => void} SetMessages */

/**
 * @typedef {object} MirrorHost It calls `refresh` after a send or a stream.
 * @property {() => boolean} isSending The channel can have the chat's own post before its id is known.
 * @property {(id: string) => boolean} isStreamed Whether a stream of the chat is writing this message.
 */

const RETRY_MS = 1_000;

export class Mirror {
  #conversation;
  #shown;
  #host;
  #timer = new Timer();
  #isReading = false;
  #isStale = false;
  /** A component that mounts again may begin with any earlier messages. */
  #hasNewListener = false;
  /** @type {Set<string>} */
  #removed = new Set();
  /** @type {Set<SetMessages>} */
  #listeners = new Set();

  /**
   * @param {Conversation} conversation
   * @param {Shown} shown
   * @param {MirrorHost} host
   */
  constructor(conversation, shown, host) {
    this.#conversation = conversation;
    this.#shown = shown;
    this.#host = host;
  }

  get isActive() {
    return this.#listeners.size > 0;
  }

  /** @param {SetMessages} listener */
  subscribe(listener) {
    const { channel } = this.#conversation;
    let old = channel.state;
    const remove = channel.on("state", (state) => {
      if (state.messages !== old.messages || state.answers !== old.answers) this.refresh();
      old = state;
    });
    this.#listeners.add(listener);
    this.#hasNewListener = true;
    this.refresh();
    return () => {
      remove();
      this.#listeners.delete(listener);
    };
  }

  async refresh() {
    this.#isStale = true;
    while (!this.#isReading && this.isActive && this.#isStale) {
      this.#isStale = false;
      this.#isReading = true;
      try {
        await this.#conversation.refresh();
        if (this.isActive && !this.#host.isSending()) this.#publish(this.#listeners);
      } catch (error) {
        if (!(error instanceof AccordError)) throw error;
        // The chat's next send reports a permanent error.
        if (isTransient(error)) this.#timer.set(RETRY_MS, () => this.refresh());
      } finally {
        this.#isReading = false;
      }
    }
  }

  /**
   * Updates the array of a chat that has not subscribed, and returns whether it has changed.
   * @param {AccordUIMessage[]} messages
   */
  updateInPlace(messages) {
    const old = [...messages];
    if (!this.isActive) this.#publish([(update) => overwrite(messages, update(old))]);
    return !isEqual(old, messages);
  }

  close() {
    this.#listeners.clear();
    this.#timer.clear();
  }

  /** @param {Iterable<SetMessages>} listeners */
  #publish(listeners) {
    const { entries } = this.#shown;
    const { loadedSeq, isSuperseded } = this.#conversation;
    const stored = this.#shown.entriesOf(this.#conversation.turns());
    const ranks = new Map(stored.map(({ message }, rank) => [message.id, rank]));
    /** @type {Map<string, AccordUIMessage[]>} The replacement of each changed message, or none. */
    const changes = new Map(this.#hasNewListener ? [...this.#removed].map((id) => [id, []]) : []);
    /** @type {AccordUIMessage[]} */
    const added = [];
    /** @type {Set<string>} The questions for which an approval response can still be sent. */
    const open = new Set();
    for (const [id, { seq, turn }] of entries) {
      const isGone = !ranks.has(id) && (turn.command.seq >= loadedSeq || isSuperseded(seq));
      if (!isGone || this.#host.isStreamed(id)) continue;
      changes.set(id, []);
      entries.delete(id);
      this.#removed.add(id);
    }
    for (const entry of stored) {
      const { message } = entry;
      if (this.#host.isStreamed(message.id)) continue;
      const old = this.#hasNewListener ? undefined : entries.get(message.id);
      this.#removed.delete(message.id);
      if (!old?.isInDoubt) for (const { id } of openQuestionsOf(message)) open.add(id);
      if (!old || old.isInDoubt) added.push(message);
      if (old?.isInDoubt || !isEqual(old?.message, message)) changes.set(message.id, [message]);
      this.#shown.add(entry);
    }
    this.#hasNewListener = false;
    if (changes.size === 0) return;
    const replace = (/** @type {AccordUIMessage} */ message) => {
      const change = changes.get(message.id);
      return !change || responsesOf([message]).some(({ question }) => open.has(question.id))
        ? message
        : change;
    };
    for (const listener of listeners) listener((messages) => insert(messages.flatMap(replace), added, ranks));
  }
}

/**
 * Adds messages, and sorts the stored ones. The others keep their places.
 * @param {AccordUIMessage[]} messages
 * @param {AccordUIMessage[]} added
 * @param {Map<string, number>} ranks
 */
function insert(messages, added, ranks) {
  const ids = new Set(messages.map(({ id }) => id));
  const all = [...messages, ...added.filter(({ id }) => !ids.has(id))];
  const sorted = all.filter(({ id }) => ranks.has(id));
  sorted.sort((one, other) => Number(ranks.get(one.id)) - Number(ranks.get(other.id)));
  let next = 0;
  return all.map((message) => (ranks.has(message.id) ? sorted[next++] : message));
}
