// The keys of a channel's state, as the State panel lists them: sorted, filtered and in pages.

import { redraw } from "../ui/draw.js";

/** A channel has up to 10,000 keys. Only one page of them is in the document. */
const PAGE = 50;
/** Sorts `item-2` before `item-10`. */
const { compare } = new Intl.Collator("en", { numeric: true });

export class Keys {
  filter = "";
  /** Whether the state has arrived. It stays on the screen during a reconnect. */
  isLoaded = false;
  #page = 0;
  /** @type {string[] | undefined} It is sorted again only after a key is added or deleted. */
  #sorted;
  /** @type {Set<string>} */
  #known = new Set();
  #channel;

  /**
   * Adds the state to the channel's subscription. It can hold 8 MiB, so a channel is joined without it.
   * @param {import("../../accord.js").Accord} client
   * @param {import("../../accord.js").Channel} channel
   */
  constructor(client, channel) {
    this.#channel = channel;
    channel.on("values", ({ set, deleted }) => {
      if (deleted.length > 0 || Object.keys(set).some((key) => !this.#known.has(key))) this.#sorted = undefined;
      redraw();
    });
    channel.on("caughtUp", () => {
      this.isLoaded = true;
      redraw();
    });
    channel.on("gap", () => {
      this.isLoaded = false;
    });
    if (channel.state.status !== "closed") client.channel(channel.server, channel.id, { state: true }).leave();
  }

  /** The current page. `start` is the index of its first key among the `matches` keys that pass the filter. */
  get page() {
    if (!this.#sorted) {
      this.#sorted = Object.keys(this.#channel.versions).sort(compare);
      this.#known = new Set(this.#sorted);
    }
    const filter = this.filter.toLowerCase();
    const matching = filter ? this.#sorted.filter((key) => key.toLowerCase().includes(filter)) : this.#sorted;
    const start = Math.min(this.#page, Math.max(Math.ceil(matching.length / PAGE) - 1, 0)) * PAGE;
    return { keys: matching.slice(start, start + PAGE), start, matches: matching.length, total: this.#sorted.length };
  }

  /** @param {string} filter */
  setFilter(filter) {
    this.filter = filter;
    this.#page = 0;
  }

  /** @param {-1 | 1} step */
  turnPage(step) {
    this.#page = Math.max(this.page.start / PAGE + step, 0);
  }
}
