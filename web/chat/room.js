// A joined channel, with what only this window knows of it: the draft, refused messages, notes, timings.

import { redraw } from "../ui/draw.js";
import { reason } from "../ui/format.js";

/** @import { Message, Pending, Scheduled } from "../../accord.js" */
/** @typedef {{after: number, icon: import("../ui/icons.js").IconName, text: string}} Note */
/** @typedef {{pending: Pending, error: Error}} Refused */

const HISTORY = 50;
/** Of notes, of refused messages, and of timings. */
const KEPT_MAX = 200;

export class Room {
  draft = "";
  unread = 0;
  isShown = false;
  /** Whether the user has scrolled away from the newest message. */
  isScrolledUp = false;
  historyError = "";
  /** @type {Note[]} Each stands after the message with its `seq`. */
  notes = [];
  /** @type {Refused[]} */
  refused = [];
  /** @type {Scheduled[]} */
  scheduled = [];
  /** @type {Map<string, number>} Milliseconds from sending to the acknowledgement, by the message's id. */
  timings = new Map();
  #onAcknowledged;

  /**
   * @param {import("../session.js").Session} session
   * @param {string} server
   * @param {string} id
   * @param {(ms: number) => void} onAcknowledged
   */
  constructor(session, server, id, onAcknowledged) {
    this.session = session;
    this.#onAcknowledged = onAcknowledged;
    this.channel = session.client.channel(server, id, { history: HISTORY });
    this.channel.on("state", redraw);
    this.channel.on("message", (message) => this.#received(message));
    this.channel.on("failed", (refused) => {
      this.refused = [...this.refused, refused].slice(-KEPT_MAX);
      session.announce(`Not sent: ${refused.error.message}`);
    });
  }

  /** Without the message that has been delivered ahead of its acknowledgement, which would show twice. */
  get pending() {
    const { pending, messages } = this.channel.state;
    const [first] = pending;
    const own = first && messages.findLast(({ username }) => username === this.session.username);
    const isDelivered =
      own && !this.timings.has(own.id) && own.message === first.message && own.timestamp >= first.timestamp;
    return isDelivered ? pending.slice(1) : pending;
  }

  /** @param {boolean} isShown */
  show(isShown) {
    if (isShown && !this.isShown) {
      this.unread = 0;
      this.isScrolledUp = false;
      // Not polled: the read would keep the channel awake. If it fails, so does the join, which says why.
      this.#loadScheduled().catch(() => {});
    }
    this.isShown = isShown;
  }

  /** @param {string} text */
  async send(text) {
    const began = performance.now();
    try {
      const { id, hint } = await this.channel.send(text);
      const ms = performance.now() - began;
      this.timings = new Map([...this.timings.set(id, ms)].slice(-KEPT_MAX));
      this.#onAcknowledged(ms);
      if (hint) {
        this.note("alert", hint);
        this.session.announce(hint);
      }
    } catch (error) {
      // After the event `failed`, which reports all but the messages that the client did not even queue.
      if (!this.refused.some((refused) => refused.error === error)) this.session.showError(error);
    }
    redraw();
  }

  /** @param {Refused} refused */
  discard(refused) {
    this.refused = this.refused.filter((other) => other !== refused);
    redraw();
  }

  /**
   * @param {Note["icon"]} icon
   * @param {string} text
   */
  note(icon, text) {
    const after = this.channel.state.messages.at(-1)?.seq ?? 0;
    // The newer of two alike replaces the older, so a quiet channel does not fill with notes.
    const others = this.notes.filter((note) => note.after !== after || note.icon !== icon);
    this.notes = [...others, { after, icon, text }].slice(-KEPT_MAX);
  }

  async loadOlder() {
    this.historyError = await this.channel.loadOlder(HISTORY).then(() => "", reason);
    redraw();
  }

  /**
   * @param {string} text
   * @param {Date} at
   */
  async schedule(text, at) {
    const made = await this.channel.schedule(text, at);
    this.#setScheduled([...this.scheduled, made]);
  }

  /** @param {string} id */
  async unschedule(id) {
    try {
      await this.channel.request(`/scheduled/${id}`, { method: "DELETE" });
    } finally {
      await this.#loadScheduled();
    }
  }

  async #loadScheduled() {
    this.#setScheduled(await this.channel.request("/scheduled"));
  }

  /** @param {Scheduled[]} scheduled */
  #setScheduled(scheduled) {
    const delivered = new Set(this.channel.state.messages.map(({ id }) => id));
    this.scheduled = scheduled.filter(({ id }) => !delivered.has(id)).sort((a, b) => a.deliver_at - b.deliver_at);
    redraw();
  }

  /** @param {Message} message */
  #received({ id, username, message }) {
    this.scheduled = this.scheduled.filter((scheduled) => scheduled.id !== id);
    const isHistory = this.channel.state.status !== "joined";
    if (isHistory || username === this.session.username) return;
    if (this.isShown) this.session.announce(`${username}: ${message}`);
    else this.unread++;
  }
}
