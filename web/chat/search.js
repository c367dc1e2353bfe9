// One search in a channel, which the user can continue into older messages.

import { redraw } from "../ui/draw.js";
import { reason } from "../ui/format.js";
import { Copies } from "./copies.js";

const PAGE = 25;

export class Search {
  isRunning = false;
  error = "";
  /** @type {number | undefined} Where the search continues. Undefined once it has reached the oldest message. */
  next;
  #channel;
  #copies;
  #closing = new AbortController();

  /**
   * @param {import("../../accord.js").Channel} channel
   * @param {string} query
   */
  constructor(channel, query) {
    this.query = query;
    this.#channel = channel;
    this.#copies = new Copies(channel);
    this.loadMore();
  }

  /** Newest first. */
  get results() {
    return this.#copies.messages.filter(({ deleted }) => !deleted);
  }

  async loadMore() {
    if (this.isRunning) return;
    this.isRunning = true;
    this.error = "";
    redraw();
    try {
      const options = { before: this.next, limit: PAGE, signal: this.#closing.signal };
      this.next = (await this.#copies.add(this.#channel.search(this.query, options))).next;
    } catch (error) {
      this.error = reason(error);
    }
    this.isRunning = false;
    redraw();
  }

  close() {
    this.#closing.abort();
    this.#copies.close();
  }
}
