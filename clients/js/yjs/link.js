// The provider's access to its channel: paced transactions, and waits that end when the provider does.

/** @import { Channel, Transaction } from "../accord.js" */

export class Link {
  #intervalMs;
  #nextAt = 0;
  #isClosed = false;
  /** @type {Set<() => void>} */
  #sleepers = new Set();

  /**
   * @param {Channel} channel
   * @param {number} intervalMs
   */
  constructor(channel, intervalMs) {
    /** @readonly */
    this.channel = channel;
    this.#intervalMs = intervalMs;
  }

  get isClosed() {
    return this.#isClosed;
  }

  /** Waits for the next free interval, and reserves it for one transaction. */
  async takeTurn() {
    const now = performance.now();
    const at = Math.max(now, this.#nextAt);
    this.#nextAt = at + this.#intervalMs;
    await this.sleep(at - now);
  }

  /** @param {Transaction} transaction */
  async transact(transaction) {
    await this.takeTurn();
    return this.channel.transact(transaction);
  }

  /**
   * Polls until the condition holds.
   * @param {() => boolean} condition
   */
  async until(condition) {
    while (!condition()) await this.sleep(this.#intervalMs);
  }

  /**
   * Rejects once the link is closed.
   * @param {number} delayMs
   */
  async sleep(delayMs) {
    if (delayMs > 0 && !this.#isClosed) {
      await new Promise((resolve) => {
        const wake = () => {
          clearTimeout(timer);
          this.#sleepers.delete(wake);
          resolve(undefined);
        };
        const timer = setTimeout(wake, delayMs);
        this.#sleepers.add(wake);
      });
    }
    if (this.#isClosed) throw new Error("The provider is closed.");
  }

  close() {
    this.#isClosed = true;
    for (const wake of this.#sleepers) wake();
  }
}
