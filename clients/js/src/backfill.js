// Loads the history that further holders of a channel ask for, and decides when the channel has caught up.

import { asAccordError } from "./error.js";
import { backoffMs, isTransient, Timer } from "./retry.js";

/** @import { AccordError } from "./error.js" */
/** @import { ChannelState } from "./types.js" */

export class Backfill {
  /** @type {AccordError | undefined} Why the history was given up. */
  error;
  #owner;
  /** The most history that a further holder has asked for. */
  #wanted = 0;
  #isLoading = false;
  #retry = new Timer();

  /**
   * @param {object} owner
   * @param {() => ChannelState} owner.state
   * @param {() => boolean} owner.isReplayed
   * @param {(limit: number) => Promise<unknown>} owner.load Prepends older messages.
   * @param {(change: Partial<ChannelState>) => void} owner.update
   */
  constructor(owner) {
    this.#owner = owner;
  }

  /** @param {number} count */
  want(count) {
    this.#wanted = Math.max(this.#wanted, count);
    if (this.#missing > 0) this.#owner.update({ isCaughtUp: false });
    this.run();
  }

  /** Waits for the replay, because that may bring some of the messages. */
  async run(failures = 0) {
    const { isCaughtUp, status } = this.#owner.state();
    if (isCaughtUp || status === "closed" || this.#isLoading || !this.#owner.isReplayed()) return;
    this.error = undefined;
    if (this.#missing <= 0) return this.#owner.update({ isCaughtUp: true });
    this.#isLoading = true;
    const error = await this.#owner.load(this.#missing).then(() => undefined, asAccordError);
    this.#isLoading = false;
    if (error || failures) this.#owner.update({ error });
    if (!error) this.run();
    // After a 410, the subscription starts again too.
    else if (!isTransient(error) && error.status !== 410) this.#giveUp(error);
    else if (this.#owner.state().status !== "closed")
      this.#retry.set(backoffMs(failures), () => this.run(failures + 1));
  }

  stop() {
    this.#retry.clear();
  }

  get #missing() {
    const { hasOlder, messages } = this.#owner.state();
    return hasOlder ? this.#wanted - messages.length : 0;
  }

  /** @param {AccordError} error The earlier holders keep their channel. */
  #giveUp(error) {
    this.#wanted = 0;
    this.run();
    this.error = error;
  }
}
