// Sends the user's read marks: those that the application sets, and those of the user's own posts.
//
// They travel on the socket. With an older node, before the first connection and after `close`, they are requests.
//
// Invariant: a channel has at most one mark in flight and one that waits, and one request runs at a time. Marks
// therefore use a small part of the user's rate limit, however fast the user reads or posts.

import { AccordError } from "./error.js";
import { MarkFrames } from "./mark-frames.js";
import { MY_CHANNELS } from "./memberships.js";
import { asUser, isEmpty, listPage, request } from "./rest.js";
import { abortable, backgroundTimeout, backoffMs, isTransient, Timer } from "./retry.js";

/** @import { Membership } from "./types.js" */

/**
 * @typedef {{id: string, path: string, era?: string, seq: number, head: number}} Mark
 * `head` is a `seq` that is known to exist, or 0 if the channel is not joined.
 */
/** @typedef {Mark & {after: number}} Posts The user has posted all messages that follow `after`, up to `seq`. */
/** @typedef {Mark & {failures: number, done: Promise<void>, settle(outcome?: Promise<void>): void}} Queued */

/** The pause between two marks. */
const PAUSE_MS = 100;
/** The minimum time between two marks of one channel. */
const ROUND_MS = 1_000;
/** For frames, the count starts again with each connection. */
const ATTEMPTS_MAX = 8;
/** A node checks at most 16 marks at a time for channels that the socket has not joined. */
const FLUSH_MAX = 10;
/** Without `accord.memberships()`, the minimum time between two lookups of the user's channels. */
const LOOKUP_MS = 30_000;
/** The number of channels with posts that wait for a lookup, or for the messages before them to be read. */
const POSTS_MAX = 1_000;
/** The page of a lookup, and as many other channels. */
const KNOWN_MAX = 2_000;
/** After `close`, the last marks may delay the program's exit by this long. */
const CLOSING_MS = 2_000;
const API_KEY_PREFIX = "acc_";

export class ReadMarks {
  /**
   * The live list of memberships, if the application uses one.
   * @type {{get(id: string): Membership | undefined, advance(id: string, seq: number, head: number): void} | undefined}
   */
  list;
  #settings;
  #connection;
  #frames;
  /** @type {Map<string, Queued>} By channel and era, because the numbers of two eras cannot be compared. */
  #queue = new Map();
  /** @type {Map<string, Queued>} Likewise. */
  #inFlight = new Map();
  /** @type {BroadcastChannel | undefined} Shows a mark in the user's other tabs before it is stored. */
  #tabs;
  /** @type {Map<string, Posts>} Each channel's latest posts that have not advanced its mark. */
  #posts = new Map();
  /** @type {Map<string, number>} The marks that the last lookup found, or that this client has set since. */
  #known = new Map();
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

  /**
   * @param {import("./connection.js").Settings} settings
   * @param {import("./connection.js").Connection} connection
   */
  constructor(settings, connection) {
    this.#settings = settings;
    this.#connection = connection;
    this.#frames = new MarkFrames(connection);
    globalThis.document?.addEventListener?.("visibilitychange", this.#flush);
    if (!globalThis.document || !globalThis.BroadcastChannel) return;
    this.#tabs = new BroadcastChannel("accord-marks");
    this.#tabs.onmessage = ({ data: { username, id, era, seq, head, isJoined } }) => {
      // A tab knows only the eras of its open channels. For the others, it relies on a sender that is joined.
      const ownEra = connection.routes.get(id)?.era;
      const isCurrent = !era || (ownEra ? ownEra === era : isJoined);
      if (isCurrent && username === connection.state.username) this.list?.advance(id, seq, head);
    };
  }

  /**
   * @param {Mark} mark
   * @returns {Promise<void>} Resolves once this mark or a higher one is stored.
   */
  set(mark) {
    this.#isUsed = true;
    this.list?.advance(mark.id, mark.seq, mark.head);
    this.#note(mark);
    const { username, node } = this.#connection.state;
    this.#tabs?.postMessage({ ...mark, username, isJoined: Boolean(node && mark.head) });
    const done = this.#enqueue(mark, 0);
    this.#send();
    this.#markPosts(mark.id);
    return done;
  }

  /**
   * Advances the mark to the user's own message, if the user is a member and has read all before it. It never fails.
   * @param {Mark} mark
   */
  async posted(mark) {
    const token = await this.#settings.tokens.get().catch(() => {});
    // A backend that posts under a user's name has not shown the channel to that user. Most clusters would refuse
    // a guest's lookup, and write that to the audit log.
    const isWanted = token ? !token.startsWith(API_KEY_PREFIX) : this.#settings.cookie || this.#isUsed;
    if (!this.list && (!isWanted || this.#lookupState === "unavailable")) return;
    const last = this.#posts.get(mark.id);
    const continues = last && last.era === mark.era && last.seq === mark.seq - 1;
    this.#posts.set(mark.id, { ...mark, after: continues ? last.after : mark.seq - 1 });
    this.#markPosts(mark.id);
    if (this.#posts.size > POSTS_MAX) this.#posts.delete([...this.#posts.keys()][0]);
    this.#lookUp();
  }

  /** Catches up with a change of the memberships. */
  review() {
    for (const [, mark] of [...this.#inFlight, ...this.#queue]) {
      this.list?.advance(mark.id, mark.seq, mark.head);
      this.#note(mark);
    }
    for (const id of this.#posts.keys()) this.#markPosts(id);
  }

  /** Lets the next post look up the memberships, because this client may have added one. */
  invalidate() {
    this.#isUsed = true;
    if (this.#lookupState !== "running") this.#lookupState = "due";
  }

  close() {
    globalThis.document?.removeEventListener?.("visibilitychange", this.#flush);
    this.#tabs?.close();
    this.#tabs = undefined;
    this.#lookup.clear();
    this.#closing.abort();
    const error = new AccordError("The client was closed.", 0, "/problems/closed");
    backgroundTimeout(CLOSING_MS, () => this.#closed.abort(error));
  }

  /** Sends the newest waiting marks ahead of their turn, because a hidden page may never run again. */
  #flush = () => {
    if (!document.hidden || !this.#frames.isAvailable) return;
    for (const mark of [...this.#queue.values()].slice(-FLUSH_MAX)) this.#frames.send(mark);
  };

  /** @param {string} id */
  #markPosts(id) {
    const posts = this.#posts.get(id);
    const item = this.list?.get(id);
    const read = item ? readSeqOf(item) : this.#known.get(id);
    if (!posts || read === undefined || read < posts.after) return;
    this.#posts.delete(id);
    const { after, ...mark } = posts;
    if (read < mark.seq) this.set(mark).catch(() => {});
  }

  /** @param {Mark} mark */
  #note({ id, seq, head }) {
    if (this.list) return;
    const read = Math.max(this.#known.get(id) ?? 0, Math.min(seq, head));
    this.#known.delete(id);
    this.#known.set(id, read);
    if (this.#known.size > KNOWN_MAX) this.#known.delete([...this.#known.keys()][0]);
  }

  async #lookUp() {
    if (this.list || this.#lookupState !== "due" || this.#posts.size === 0) return;
    this.#lookupState = "running";
    const posts = [...this.#posts];
    try {
      const { items } = await listPage(this.#settings, MY_CHANNELS, { signal: this.#closed.signal });
      this.#known = new Map(items.map((item) => [item.id, readSeqOf(item)]));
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
   * @param {Mark} mark
   * @param {number} failures
   */
  #enqueue({ id, path, era, seq, head }, failures) {
    const key = `${id} ${era}`;
    let queued = this.#queue.get(key);
    if (!queued) {
      /** @type {Queued["settle"]} */
      let settle = () => {};
      /** @type {Promise<void>} */
      const done = new Promise((resolve) => {
        settle = resolve;
      });
      queued = { id, path, era, seq, head, failures, done, settle };
      this.#queue.set(key, queued);
    }
    queued.seq = Math.max(queued.seq, seq);
    queued.head = Math.max(queued.head, head);
    queued.failures = Math.max(queued.failures, failures);
    return queued.done;
  }

  async #send() {
    if (this.#isSending) return;
    this.#isSending = true;
    for (;;) {
      const due = [...this.#queue].filter(([key]) => !this.#inFlight.has(key));
      if (due.length === 0) break;
      for (const [key, mark] of due) {
        const isFrame = this.#frames.isAvailable;
        const stored = this.#store(key, mark, isFrame);
        if (!isFrame) await stored;
        await this.#pause(PAUSE_MS);
      }
      await this.#pause(ROUND_MS - PAUSE_MS);
    }
    this.#isSending = false;
  }

  /**
   * Makes one attempt. After a transient failure, it queues the mark again.
   * @param {string} key
   * @param {Queued} mark
   * @param {boolean} isFrame
   */
  async #store(key, mark, isFrame) {
    this.#queue.delete(key);
    this.#inFlight.set(key, mark);
    const { state } = this.#connection;
    try {
      await (isFrame ? this.#frames.store(mark) : this.#put(mark));
      mark.settle();
    } catch (error) {
      if (isFrame && state !== this.#connection.state) mark.failures = 0;
      const mayRetry =
        isTransient(/** @type {AccordError} */ (error)) && (isFrame || !this.#closing.signal.aborted);
      if (mayRetry && ++mark.failures < ATTEMPTS_MAX) {
        mark.settle(this.#enqueue(mark, mark.failures));
        await this.#pause(backoffMs(mark.failures));
      } else mark.settle(Promise.reject(error));
    }
    this.#inFlight.delete(key);
    this.#send();
  }

  /** @param {Mark} mark */
  #put({ path, seq }) {
    const options = { method: "PUT", body: { seq }, signal: this.#closed.signal };
    return request(this.#settings, asUser(this.#settings, `${path}/read`), options, isEmpty);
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

/**
 * Messages that retention has removed count as read.
 * @param {Membership} item
 */
function readSeqOf({ head, read_seq, unread }) {
  return Math.max(read_seq, head - unread || 0);
}
