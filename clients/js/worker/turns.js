// Hands results to a handler one at a time, lowest order first.
//
// Concurrent branches therefore continue in a replay in the order in which they first did. Each has a whole turn of the
// event loop to make its next call.

import { setImmediate } from "node:timers";

export class Turns {
  /** @type {{order: number, resolve: () => void}[]} */
  #waiting = [];

  /**
   * @param {number} order
   * @returns {Promise<void>}
   */
  take(order) {
    return new Promise((resolve) => {
      const later = this.#waiting.findIndex((each) => each.order > order);
      this.#waiting.splice(later < 0 ? this.#waiting.length : later, 0, { order, resolve });
      setImmediate(() => this.#waiting.shift()?.resolve());
    });
  }
}
