// Reads of a channel's messages, and the frames that arrive while a read is in flight.

import { AccordError, checkIntegers } from "./error.js";
import { exchange, withQuery } from "./rest.js";

/** @import { Entry } from "./frames.js" */
/** @import { Query } from "./rest.js" */
/** @import { Message } from "./types.js" */

/**
 * @typedef {object} Page
 * @property {Message[]} messages Oldest first.
 * @property {string} [era]
 * @property {string} [pos] The channel's position at the read. Nodes of an older version give none.
 * @property {string} [next] The address of the following page.
 */

/** The most messages that a node returns at once. */
export const PAGE_MAX = 1_000;
/** A node scans a bounded number of messages per request. A search makes at most so many to find one. */
export const SCANS_MAX = 20;
/** A read that more frames overtake is repeated. */
const RECORDED_MAX = 10_000;
const READS_MAX = 3;

export class History {
  #settings;
  #connection;
  #path;
  /** @type {Set<Entry[]>} */
  #recordings = new Set();

  /**
   * @param {import("./connection.js").Settings} settings
   * @param {import("./connection.js").Connection} connection
   * @param {string} path The channel's.
   */
  constructor(settings, connection, path) {
    this.#settings = settings;
    this.#connection = connection;
    this.#path = path;
  }

  get username() {
    return this.#connection.state.username;
  }

  /**
   * @param {string} route Below the channel.
   * @param {Query} query
   * @param {AbortSignal} [signal]
   * @returns {Promise<Page>}
   */
  async page(route, query, signal) {
    const path = withQuery(this.#path + route, { ...query, changes: true, username: this.username });
    const { body, headers } = await exchange(this.#settings, path, { signal }, hasMessages);
    return {
      messages: [body].flat().sort((a, b) => a.seq - b.seq),
      era: headers.get("Accord-Era") ?? undefined,
      pos: headers.get("Accord-Pos") ?? undefined,
      next: headers.get("Link")?.match(/<(.*?)>/)?.[1],
    };
  }

  /**
   * Reads the newest page of a filtered list that is not empty.
   * @param {string} route Below the channel.
   * @param {Query} query
   * @param {import("./types.js").ScanOptions} options
   * @returns {Promise<{messages: Message[], next?: number}>} Oldest first.
   */
  async scan(route, query, { before, limit = 50, signal }) {
    checkIntegers({ before }, 1);
    checkIntegers({ limit }, 1, PAGE_MAX);
    for (let requests = 1; ; requests++) {
      const page = await this.page(route, { ...query, before, limit }, signal);
      const { messages } = page;
      before = nextBefore(page);
      if (messages.length > 0 || !before || requests === SCANS_MAX) return { messages, next: before };
    }
  }

  /**
   * Reads the page before a message. It is empty only at the beginning of the retained history.
   * @param {Query} query
   * @returns {Promise<Page>}
   */
  async older(query) {
    try {
      const page = await this.page("/messages", query);
      const before = nextBefore(page);
      // A node skips a bounded number of replies per request.
      return page.messages.length === 0 && before ? this.older({ ...query, before }) : page;
    } catch (thrown) {
      const { problem, status } = /** @type {AccordError} */ (thrown);
      if (problem === "/problems/gone") return { messages: [] };
      // A cluster can omit replies only once its upgrade is finalized.
      if (status === 501 && query.replies === false) return this.older({ ...query, replies: undefined });
      throw thrown;
    }
  }

  /**
   * Reads messages that frames keep up to date afterwards. A read is linearizable, so it includes each frame
   * that arrived before it started. `use` gets the frames since then, and runs before any further frame.
   * @template T, Result
   * @param {() => Promise<T>} read
   * @param {(value: T, frames: Entry[]) => Result} use
   */
  async follow(read, use) {
    for (let reads = 0; reads < READS_MAX; reads++) {
      /** @type {Entry[]} */
      const frames = [];
      this.#recordings.add(frames);
      try {
        const value = await read();
        if (frames.length <= RECORDED_MAX) return use(value, frames);
      } finally {
        this.#recordings.delete(frames);
      }
    }
    throw new AccordError("The channel changes faster than it can be read.", 0, "/problems/overloaded");
  }

  /** @param {Entry} frame */
  record(frame) {
    for (const frames of this.#recordings) if (frames.length <= RECORDED_MAX) frames.push(frame);
  }
}

/** @param {Page} page */
function nextBefore({ next }) {
  return Number(next?.match(/[?&]before=(\d+)/)?.[1]) || undefined;
}

/** @param {any} body */
function hasMessages(body) {
  return [body].flat().every((message) => message?.seq);
}
