// Pending messages in Web Storage. Each has a key of its own, so that tabs never overwrite each other's.
// Two tabs may both send one; its nonce makes that one message.

/** @import { Pending, Store } from "./types.js" */

export class Saved {
  #storage;
  #prefix;

  /**
   * @param {Store} storage
   * @param {string} channel
   * @param {string} username
   */
  constructor(storage, channel, username) {
    this.#storage = storage;
    this.#prefix = `accord:${channel}:${encodeURIComponent(username)}:`;
  }

  /** Oldest first. */
  load() {
    /** @type {Pending[]} */
    const found = [];
    for (let index = 0; index < this.#storage.length; index++) {
      const key = this.#storage.key(index);
      if (!key?.startsWith(this.#prefix)) continue;
      try {
        const pending = JSON.parse(this.#storage.getItem(key) ?? "");
        if (key === this.#prefix + pending.nonce && typeof pending.message === "string") found.push(pending);
      } catch {
        // A damaged entry must not cost the others.
      }
    }
    return found.sort((a, b) => a.timestamp - b.timestamp);
  }

  /** @param {Pending} pending */
  add(pending) {
    try {
      this.#storage.setItem(this.#prefix + pending.nonce, JSON.stringify(pending));
    } catch {
      // With a full storage the message is still sent, from memory.
    }
  }

  /** @param {Pending} pending */
  remove(pending) {
    this.#storage.removeItem(this.#prefix + pending.nonce);
  }
}
