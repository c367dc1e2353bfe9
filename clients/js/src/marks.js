// Sends the user's read marks: those that the application sets, and those of the user's own posts.
//
// Invariant: one mark is in flight at a time, and a channel has at most one that waits. Marks therefore use a small
// part of the user's rate limit, however fast the user reads or posts.

import { AccordError } from "./error.js";
import { MY_CHANNELS } from "./memberships.js";
import { asUser, isEmpty, listPage, request } from "./rest.js";
import { abortable, backgroundTimeout, backoffMs, isTransient, Timer } from "./retry.js";

/** @typedef {{path: string, seq: number, head: number}} Mark `head` is a `seq` that is known to exist. */
/** @typedef {Mark & {failures: number, done: Promise<void>, settle(outcome?: Promise<void>): void}} Queued */

/** The pause between two marks. */
const PAUSE_MS = 100;
/** The minimum time between two marks of one channel. */
const ROUND_MS = 1_000;
const ATTEMPTS_MAX = 8;
/** Without `accord.memberships()`, the minimum time between two lookups of the user's channels. */
const LOOKUP_MS = 30_000;
/** The number of channels with posts whose membership is unknown. */
const POSTS_MAX = 1_000;
/** After `close`, the last marks may delay the program's exit by this long. */
const CLOSING_MS = 2_000;
const API_KEY_PREFIX = "acc_";

export class ReadMarks {
  /**
   * The live list of memberships, if the application uses one.
   * @type {{has(id: string): boolean, advance(id: string, seq: number, head: number): void} | undefined}
   */
  list;
  #settings;
  /** @type {Map<string, Queued>} By the channel's id. */
  #queue = new Map();
  /** @type {Map<string, Mark>} The latest post in each channel of which the user may not be a member. */
  #posts = new Map();
  /** @type {{has(id: string): boolean}} The result of the last lookup. */
  #members = new Set();
  #lookup = new Timer();
  /** @type {"due" | "running" | "waiting" | "unavailable"} */
  #lookupState = "due";
  #isSending = false;
  /** Whether the application has set a mark or changed a membership. */
  #isUsed = false;
  /** Ends the pauses. */
  #closing = new AbortController();
  /** Ends the requests. */
  #closed = new AbortController();

  /** @param {import("./connection.js").Settings} settings */
  constructor(settings) {
    this.#settings = settings;
  }

  /**
   * @param {string} id
   * @param {Mark} mark
   * @returns {Promise<void>} Resolves once this mark or a higher one is stored.
   */
  set(id, mark) {
    this.#isUsed = true;
    this.list?.advance(id, mark.seq, mark.head);
    const done = this.#enqueue(id, mark, 0);
    this.#send();
    return done;
  }

  /**
   * Advances the mark to the user's own message, if the user is a member. It never fails.
   * @param {string} id
   * @param {string} path
   * @param {number} seq
   */
  async posted(id, path, seq) {
    const token = await this.#settings.tokens.get().catch(() => {});
    // A backend that posts under a user's name has not shown the channel to that user. Most clusters would refuse
    // a guest's lookup, and write that to the audit log.
    const isWanted = token ? !token.startsWith(API_KEY_PREFIX) : this.#settings.cookie || this.#isUsed;
    if (!this.list && (!isWanted || this.#lookupState === "unavailable")) return;
    const mark = { path, seq, head: seq };
    if (this.#isMember(id)) return this.set(id, mark).catch(() => {});
    this.#posts.set(id, mark);
    if (this.#posts.size > POSTS_MAX) this.#posts.delete([...this.#posts.keys()][0]);
    this.#lookUp();
  }

  /** Catches up with a change of the memberships. */
  review() {
    for (const [id, { seq, head }] of this.#queue) this.list?.advance(id, seq, head);
    for (const [id, mark] of this.#posts) {
      if (!this.#isMember(id)) continue;
      this.#posts.delete(id);
      this.set(id, mark).catch(() => {});
    }
  }

  /** Lets the next post look up the memberships, because this client may have added one. */
  invalidate() {
    this.#isUsed = true;
    if (this.#lookupState !== "running") this.#lookupState = "due";
  }

  close() {
    this.#lookup.clear();
    this.#closing.abort();
    const error = new AccordError("The client was closed.", 0, "/problems/closed");
    backgroundTimeout(CLOSING_MS, () => this.#closed.abort(error));
  }

  /** @param {string} id */
  #isMember(id) {
    return this.list?.has(id) || this.#members.has(id);
  }

  async #lookUp() {
    if (this.list || this.#lookupState !== "due" || this.#posts.size === 0) return;
    this.#lookupState = "running";
    const posts = [...this.#posts];
    try {
      const { items, next } = await listPage(this.#settings, MY_CHANNELS, { signal: this.#closed.signal });
      // A longer list costs more than the marks that a node ignores.
      this.#members = next ? { has: () => true } : new Set(items.map(({ id }) => id));
      this.review();
      for (const [id, mark] of posts) if (this.#posts.get(id) === mark) this.#posts.delete(id);
    } catch (error) {
      if (!isTransient(/** @type {AccordError} */ (error))) {
        this.#lookupState = "unavailable";
        return;
      }
    }
    this.#lookupState = "waiting";
    if (this.#closing.signal.aborted) return;
    this.#lookup.set(LOOKUP_MS, () => {
      this.invalidate();
      this.#lookUp();
    });
  }

  /**
   * @param {string} id
   * @param {Mark} mark
   * @param {number} failures
   */
  #enqueue(id, { path, seq, head }, failures) {
    let queued = this.#queue.get(id);
    if (!queued) {
      /** @type {Queued["settle"]} */
      let settle = () => {};
      /** @type {Promise<void>} */
      const done = new Promise((resolve) => {
        settle = resolve;
      });
      queued = { path, seq, head, failures, done, settle };
      this.#queue.set(id, queued);
    }
    queued.seq = Math.max(queued.seq, seq);
    queued.head = Math.max(queued.head, head);
    queued.failures = Math.max(queued.failures, failures);
    return queued.done;
  }

  async #send() {
    if (this.#isSending) return;
    this.#isSending = true;
    while (this.#queue.size > 0) {
      let failures = 0;
      for (const [id, mark] of [...this.#queue]) {
        this.#queue.delete(id);
        await this.#put(id, mark);
        failures = Math.max(failures, mark.failures);
        await this.#pause(PAUSE_MS);
      }
      await this.#pause(ROUND_MS - PAUSE_MS + (failures && backoffMs(failures)));
    }
    this.#isSending = false;
  }

  /**
   * @param {string} id
   * @param {Queued} mark
   */
  async #put(id, mark) {
    const options = { method: "PUT", body: { seq: mark.seq }, signal: this.#closed.signal };
    try {
      await request(this.#settings, asUser(this.#settings, `${mark.path}/read`), options, isEmpty);
      mark.failures = 0;
      mark.settle();
    } catch (error) {
      const mayRetry = isTransient(/** @type {AccordError} */ (error)) && !this.#closing.signal.aborted;
      mark.settle(
        mayRetry && ++mark.failures < ATTEMPTS_MAX
          ? this.#enqueue(id, mark, mark.failures)
          : Promise.reject(error),
      );
    }
  }

  /** @param {number} ms */
  async #pause(ms) {
    const timer = new Timer();
    await abortable(new Promise((resolve) => timer.set(ms, () => resolve(0))), this.#closing.signal).catch(
      () => {},
    );
    timer.clear();
  }
}
