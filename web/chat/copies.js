// Messages that were read outside the channel's live list: search results, and the history around one of them.
//
// Invariant: a copy follows later changes, so deleted or replaced text does not stay on the screen.

import { redraw } from "../ui/draw.js";
import { partitionPoint } from "./viewport.js";

/** @import { Channel, Message } from "../../accord.js" */

export class Copies {
  /** @type {Message[]} */
  messages = [];
  /** @type {Set<number>} The messages that changed since they were read, or while a read was running. */
  #stale = new Set();
  #oldest = 0;
  #isReading = false;
  #isRefreshing = false;
  #channel;
  #listeners;

  /** @param {Channel} channel */
  constructor(channel) {
    this.#channel = channel;
    this.#listeners = [
      channel.on("state", () => this.#set(this.messages)),
      channel.on("message", ({ thread }) => thread && this.#invalidate(thread)),
      channel.on("change", (change) => {
        if (change.type === "trimmed") {
          this.#oldest = change.oldest;
          this.#set(this.messages);
        } else if (change.type !== "appended" || change.end) {
          this.#invalidate(change.seq);
        }
      }),
    ];
  }

  /**
   * Adds a page of messages. Only one call may run at a time.
   * @template {{messages: Message[]}} Page
   * @param {Promise<Page>} reading
   */
  async add(reading) {
    this.#isReading = true;
    try {
      const page = await reading;
      this.#set([...this.messages, ...page.messages]);
      return page;
    } finally {
      this.#isReading = false;
      this.#refresh();
    }
  }

  close() {
    for (const remove of this.#listeners) remove();
    this.#stale.clear();
  }

  /** @param {Message[]} messages */
  #set(messages) {
    this.messages = messages
      .filter(({ seq }) => seq >= this.#oldest)
      .map((copy) => findLoaded(this.#channel, copy.seq) ?? copy);
    redraw();
  }

  /** @param {number} seq */
  #invalidate(seq) {
    if (findLoaded(this.#channel, seq) || !(this.#isReading || this.#has(seq))) return;
    this.#stale.add(seq);
    this.#refresh();
  }

  async #refresh() {
    if (this.#isRefreshing) return;
    this.#isRefreshing = true;
    // The loop also visits the entries that are added while it waits.
    for (const seq of this.#stale) {
      if (this.#isReading) break;
      this.#stale.delete(seq);
      if (!this.#has(seq)) continue;
      // A copy that cannot be read again is dropped: its text may have been deleted.
      const current = await this.#channel.get(seq).catch(() => []);
      this.#set(this.messages.flatMap((copy) => (copy.seq === seq ? current : copy)));
    }
    this.#isRefreshing = false;
  }

  /** @param {number} seq */
  #has(seq) {
    return this.messages.some((copy) => copy.seq === seq);
  }
}

/**
 * @param {Channel} channel
 * @param {number} seq
 * @returns {Message | undefined}
 */
export function findLoaded({ state: { messages } }, seq) {
  const found = messages[partitionPoint(messages, (message) => message.seq < seq)];
  return found?.seq === seq ? found : undefined;
}
