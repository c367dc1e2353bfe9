// How far the user has read in a channel: the read mark, and the place of the "New messages" line.
//
// Invariant: the mark advances only to a message that is scrolled into view in a visible tab. It passes replies in
// threads only with the timeline, which ends with a notice for each thread that has new ones.

import { drawNow, redraw } from "../ui/draw.js";
import { findLoaded } from "./copies.js";
import { findLastSeen, isLogVisible, revealNewLine } from "./scroll.js";

export class Reading {
  /** @type {number | undefined} The line stands after this `seq`. It stays while the user reads on. */
  line;
  /** The highest `seq` that this window has shown. */
  #seen = 0;
  /** Whether the line still has to be set from the mark, which may arrive after the messages. */
  #isOpening = false;
  #mustReveal = false;
  /** Replies after this `seq` are new in this visit. */
  #repliesAfter = Infinity;
  /** @type {Map<number, number>} The head at which each thread was last open, by its root. */
  #threadsSeen = new Map();
  #room;

  /** @param {import("./room.js").Room} room */
  constructor(room) {
    this.#room = room;
  }

  /** Whether the first unread message is older than the loaded ones. */
  get needsOlder() {
    const { messages, hasOlder } = this.#room.channel.state;
    return this.line !== undefined && hasOlder && this.line + 1 < messages[0]?.seq;
  }

  /**
   * The threads with replies that the user has not seen, by their root. Each has its newest such reply, or its root if
   * that reply is not loaded.
   */
  get newThreads() {
    const room = this.#room;
    /** @type {Map<number, import("../../accord.js").Message>} */
    const threads = new Map();
    for (const message of room.channel.state.messages) {
      const root = message.thread ?? message.seq;
      const newest = message.thread ? message.seq : (message.replies?.last_seq ?? 0);
      if (newest <= Math.max(this.#repliesAfter, this.#threadsSeen.get(root) ?? 0) || root === room.thread?.seq)
        continue;
      const isNews = message.thread
        ? !message.deleted && !room.isOwn(message) && !room.session.blocks.has(message)
        : !findLoaded(room.channel, newest);
      if (isNews) threads.set(root, message);
    }
    return threads;
  }

  /** Starts a visit to the channel. */
  open() {
    this.line = undefined;
    this.#repliesAfter = Infinity;
    this.#isOpening = true;
  }

  /** Forgets all numbers, which a recovery may have reused. */
  reset() {
    this.#seen = 0;
    this.line = undefined;
    this.#repliesAfter = Infinity;
    this.#threadsSeen.clear();
  }

  /**
   * Sets the line above the first message that arrives while the user is not looking.
   * @param {number} seq
   */
  received(seq) {
    const isLooking = isLogVisible() && !this.#room.isScrolledUp && !this.#room.excerpt;
    if (isLooking || this.#isOpening || this.#mark < seq - 1) return;
    this.line = seq - 1;
    this.#mustReveal = true;
  }

  /**
   * Runs after each draw of the shown channel.
   * @returns {void}
   */
  drawn() {
    const room = this.#room;
    if (room.thread) this.#threadsSeen.set(room.thread.seq, room.head);
    if (!this.#isReadable) return;
    if (this.#isOpening && this.#placeLine()) return;
    if (!this.#isOpening && this.#repliesAfter === Infinity) this.#repliesAfter = room.head;
    if (this.#mustReveal) {
      if (this.needsOlder && room.isLoadingOlder) return;
      // The line may be above the drawn messages. The new draw calls this method again.
      if (!room.isScrolledUp && !this.needsOlder && room.viewport.moveTo(this.line)) return drawNow();
      this.#mustReveal = false;
      if (!room.isScrolledUp) revealNewLine();
    }
    this.advance();
  }

  /** Advances the mark to the last message in view. */
  advance() {
    const room = this.#room;
    // The view is at the end until it moves to the line.
    if (this.#isOpening || this.#mustReveal || !this.#isReadable) return;
    const last = findLastSeen();
    // Replies are not in the timeline. The end of the timeline leads to the new ones.
    const isAtEnd = last === room.timeline.at(-1)?.seq && !room.isScrolledUp;
    const seq = isAtEnd ? room.head : (last ?? 0);
    this.#seen = Math.max(this.#seen, seq);
    // The client retries. After a failure, the badge returns with the next list.
    if (seq > (room.membership?.read_seq ?? seq)) room.channel.markRead(seq).catch(() => {});
  }

  get #isReadable() {
    const { isShown, channel, excerpt } = this.#room;
    return isShown && channel.state.status === "joined" && !excerpt && isLogVisible();
  }

  get #mark() {
    return Math.max(this.#seen, this.#room.membership?.read_seq ?? 0);
  }

  /** @returns {boolean} Whether the line has to be drawn first. */
  #placeLine() {
    const room = this.#room;
    if (room.session.memberships.state.status === "loading" && !room.membership) return false;
    this.#isOpening = false;
    if (room.membership?.marked_unread) {
      // After a failure, the mark stays until the next visit.
      room.session.client.updateMembership(room.channel.id, { marked_unread: false }).catch(() => {});
    }
    const hasMark = room.membership || this.#seen > 0;
    if (!hasMark || this.#mark >= room.head) return false;
    this.line = this.#mark;
    this.#repliesAfter = this.#mark;
    this.#mustReveal = true;
    room.fillTimeline();
    redraw();
    return true;
  }
}
