// The user's channels with their unread counts: one list per connection, and the frames of `me=true`.
//
// Invariant: a list is linearizable, so it includes each frame that arrived before its request. The frames since
// then are applied to it again, which is safe because heads and marks only grow.

import { StateEmitter } from "./emitter.js";
import { listPage } from "./rest.js";
import { backoffMs, isTransient, Timer } from "./retry.js";

/** @import { AccordError } from "./error.js" */
/** @import { MeFrame } from "./frames.js" */
/** @import { Membership, MembershipsState } from "./types.js" */

/** @typedef {MeFrame | {type: "marked", channel: string, seq: number, head: number}} Update */

export const MY_CHANNELS = "/api/me/channels";
/** A list that more frames overtake is read again. */
const RECORDED_MAX = 10_000;
/** No frame announces that an upgrade was finalized. */
const RECHECK_MS = 60_000;
/** The heads of joined channels are collected this long, so that a busy channel does not redraw the list each time. */
const HEADS_MS = 500;

/**
 * Made by `accord.memberships()`.
 * @extends {StateEmitter<MembershipsState, {state: MembershipsState}>}
 */
export class Memberships extends StateEmitter {
  #settings;
  #connection;
  #marks;
  /** @type {Map<string, Membership>} */
  #items = new Map();
  /** @type {Update[] | undefined} The updates since the request of the list in flight. */
  #recorded;
  #retry = new Timer();
  /** @type {Map<string, number>} The heads of joined channels that no item has taken yet. */
  #heads = new Map();
  #headsTimer = new Timer();
  #areHeadsDue = false;
  /** Whether the cluster has ever returned a list. */
  #isSupported = false;
  #isProbing = false;

  /**
   * @param {import("./connection.js").Settings} settings
   * @param {import("./connection.js").Connection} connection
   * @param {import("./marks.js").ReadMarks} marks
   */
  constructor(settings, connection, marks) {
    super({ status: "loading", channels: [] });
    this.#settings = settings;
    this.#connection = connection;
    this.#marks = marks;
    marks.list = {
      get: (id) => this.get(id),
      advance: (channel, seq, head) => this.#receive({ type: "marked", channel, seq, head }),
    };
    connection.wantsMe = true;
    connection.me = {
      onState: () => this.#restart(),
      onFrame: (frame) => this.#receive(frame),
      onHead: (channel = "", seq) => {
        this.#heads.set(channel, Math.max(seq, this.#heads.get(channel) ?? 0));
        if (!this.#areHeadsDue) this.#headsTimer.set(HEADS_MS, () => this.#applyHeads());
        this.#areHeadsDue = true;
      },
      onDialFailure: () => this.#probe(),
    };
    this.#restart();
  }

  /**
   * Returns the item of a channel, if the user is a member.
   * @param {string} id
   */
  get(id) {
    return this.#items.get(id);
  }

  #restart() {
    const { status } = this.#connection.state;
    this.#retry.clear();
    this.#recorded = undefined;
    this.#applyHeads();
    this.#heads.clear();
    if (status === "closed") this.update({ status });
    else if (this.state.status === "ready") this.update({ status: "loading" });
    if (status === "connected") this.#load(0);
  }

  /** @param {number} failures */
  async #load(failures) {
    /** @type {Update[]} */
    const recorded = [];
    /** @type {Map<string, Membership>} */
    const items = new Map();
    this.#recorded = recorded;
    try {
      /** @type {string | undefined} */
      let cursor;
      do {
        const page = await listPage(this.#settings, MY_CHANNELS, { cursor });
        if (recorded !== this.#recorded) return;
        for (const item of page.items) items.set(item.id, item);
        cursor = page.next;
      } while (cursor);
    } catch (error) {
      if (recorded === this.#recorded) this.#failed(/** @type {AccordError} */ (error), failures);
      return;
    }
    this.#recorded = undefined;
    this.#isSupported = true;
    if (!this.#connection.hasMe) return this.#connection.redialWithMe();
    if (recorded.length > RECORDED_MAX)
      return this.#retry.set(backoffMs(failures), () => this.#load(failures + 1));
    for (const update of recorded) apply(items, update);
    this.#items = items;
    this.update({ status: "ready", error: undefined, channels: [...items.values()] });
    this.#applyHeads();
    this.#marks.review();
  }

  /**
   * @param {AccordError} error
   * @param {number} failures
   */
  #failed(error, failures) {
    this.#recorded = undefined;
    const retry = () => this.#load(failures + 1);
    if (isTransient(error) || this.#isSupported) {
      this.update({ error });
      return this.#retry.set(backoffMs(failures), retry);
    }
    this.#connection.wantsMe = false;
    this.update({ status: "unavailable", error });
    if (error.status === 501) this.#retry.set(RECHECK_MS, retry);
  }

  /** A node that lacks the feature level refuses `me=true` before the upgrade. To a browser, it looks dead. */
  async #probe() {
    if (this.#isSupported || this.#isProbing) return;
    this.#isProbing = true;
    await listPage(this.#settings, MY_CHANNELS, { limit: 1 }).catch((error) => {
      if (!isTransient(error) && !this.#isSupported) this.#connection.wantsMe = false;
    });
    this.#isProbing = false;
  }

  /** @param {Update} update */
  #receive(update) {
    if (this.#recorded && this.#recorded.length <= RECORDED_MAX) this.#recorded.push(update);
    if (apply(this.#items, update)) this.update({ channels: [...this.#items.values()] });
    if (update.type !== "channel_added") return;
    this.#applyHeads();
    this.#marks.review();
  }

  /** The head of an unlisted channel is kept, because a message can overtake the list or `channel_added`. */
  #applyHeads() {
    this.#headsTimer.clear();
    this.#areHeadsDue = false;
    for (const [channel, seq] of this.#heads) {
      if (!this.#items.has(channel)) continue;
      this.#heads.delete(channel);
      this.#receive({ type: "head", channel, seq });
    }
  }
}

/**
 * @param {Map<string, Membership>} items
 * @param {Update} update
 * @returns {boolean} Whether anything changed.
 */
function apply(items, update) {
  if (update.type === "channel_removed") return items.delete(update.channel);
  if (update.type === "channel_added") {
    const { type, ...item } = update;
    const old = items.get(item.id) ?? item;
    items.set(item.id, advanced(item, old.head, old.read_seq));
    return true;
  }
  const old = items.get(update.channel);
  if (!old) return false;
  const { seq } = update;
  // A node clamps a mark to the head, so the head is at least the mark that a node reports.
  const head = Math.max(old.head, update.type === "marked" ? update.head : seq);
  const item = advanced(old, head, update.type === "head" ? 0 : Math.min(seq, head));
  items.set(item.id, item);
  return item !== old;
}

/**
 * @param {Membership} old
 * @param {number} newHead
 * @param {number} mark
 * @returns {Membership}
 */
function advanced(old, newHead, mark) {
  const [head, read_seq] = [Math.max(old.head, newHead), Math.max(old.read_seq, mark)];
  if (head === old.head && read_seq === old.read_seq) return old;
  // Messages that retention has removed are not unread, even if they are above the mark.
  return { ...old, head, read_seq, unread: Math.max(head - Math.max(read_seq, old.head - old.unread), 0) };
}
