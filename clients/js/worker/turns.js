// Hands results to a handler one at a time, lowest order first.
//
// Concurrent branches therefore continue in a replay in the order in which they first did. Each has a whole turn of the
// event loop to make its next call.

import { setImmediate } from "node:timers";

export class Turns {
  /** @type {{order: number, resolve: () => void, isReady?: () => boolean}[]} */
  #waiting = [];
  #isScheduled = false;

  /**
   * @param {number} order
   * @param {() => boolean} [isReady] Delays this turn and all later ones. Call `wake` if its result may have changed.
   * @returns {Promise<void>}
   */
  take(order, isReady) {
    return new Promise((resolve) => {
      const later = this.#waiting.findIndex((each) => each.order > order);
      this.#waiting.splice(later < 0 ? this.#waiting.length : later, 0, { order, resolve, isReady });
      this.wake();
    });
  }

  wake() {
    if (this.#isScheduled || this.#waiting.length === 0) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      if (this.#waiting[0].isReady?.() === false) return;
      this.#waiting.shift()?.resolve();
      this.wake();
    });
  }
}
