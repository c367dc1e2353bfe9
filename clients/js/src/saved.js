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
    for (const key of this.#keys()) {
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
    try {
      this.#storage.removeItem(this.#prefix + pending.nonce);
    } catch {
      // A later session sends the message again, and its nonce prevents a duplicate.
    }
  }

  #keys() {
    try {
      const keys = Array.from({ length: this.#storage.length }, (_, index) => this.#storage.key(index) ?? "");
      return keys.filter((key) => key.startsWith(this.#prefix));
    } catch {
      // The browser denies access to the storage. Messages are then sent from memory.
      return [];
    }
  }
}
