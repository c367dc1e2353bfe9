// The text that the user has written and the cluster does not have. Drafts are saved in the tab, and survive a reload.
//
// Invariant: a user who signs in never keeps the text of another user of this tab.

import { recall, remember } from "../ui/storage.js";

/**
 * @typedef {object} Unsent The text of one channel. It outlives the session.
 * @property {Map<number | undefined, string>} drafts By the root of the thread. The channel's own has no root.
 * @property {import("./room.js").Refused[]} refused
 * @property {{text: string, key: string}} [scheduling] An attempt that may have taken effect.
 */
/** @typedef {{channel: string, thread?: number, text: string}} SavedDraft */

/** Drafts share the tab's storage of about 5 MB with tokens and pending messages. The newest ones are saved. */
const SAVED_CHARS_MAX = 500_000;

class UnsentTexts {
  /** @type {Map<string, Unsent>} By the channel's id, the least recently edited first. */
  #channels = new Map();

  constructor() {
    /** @type {SavedDraft[]} */
    const saved = JSON.parse(recall("drafts") || "[]");
    for (const { channel, thread, text } of saved) this.of(channel).drafts.set(thread, text);
  }

  /**
   * @param {string} channel
   * @returns {Unsent}
   */
  of(channel) {
    const unsent = this.#channels.get(channel) ?? { drafts: new Map(), refused: [] };
    this.#channels.set(channel, unsent);
    return unsent;
  }

  /** @param {string} channel */
  hasDraft(channel) {
    return Boolean(this.#channels.get(channel)?.drafts.size);
  }

  /**
   * @param {string} channel
   * @param {number | undefined} thread
   * @param {string} text
   */
  setDraft(channel, thread, text) {
    const unsent = this.of(channel);
    if (text) unsent.drafts.set(thread, text);
    else unsent.drafts.delete(thread);
    this.#channels.delete(channel);
    this.#channels.set(channel, unsent);
    this.#save();
  }

  /**
   * Forgets a channel that is no longer joined, unless it has a draft.
   * @param {string} channel
   */
  release(channel) {
    if (!this.hasDraft(channel)) this.#channels.delete(channel);
  }

  /**
   * Discards all text if it belongs to another user. A guest's text passes to the next user.
   * @param {string} username Empty for a guest, and after signing out.
   */
  assignTo(username) {
    const author = recall("author");
    remember("author", username);
    if (!author || author === username) return;
    // Open rooms refer to these objects.
    for (const unsent of this.#channels.values()) {
      Object.assign(unsent, { drafts: new Map(), refused: [], scheduling: undefined });
    }
    this.#save();
  }

  #save() {
    /** @type {SavedDraft[]} */
    const saved = [];
    let free = SAVED_CHARS_MAX;
    for (const [channel, { drafts }] of [...this.#channels].reverse()) {
      for (const [thread, text] of drafts) {
        if (text.length > free) continue;
        free -= text.length;
        saved.unshift({ channel, thread, text });
      }
    }
    remember("drafts", JSON.stringify(saved));
  }
}

export const unsentTexts = new UnsentTexts();
