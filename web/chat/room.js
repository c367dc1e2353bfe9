// A joined channel, with what only this window knows of it: the draft, refused messages, notes, timings.

import { redraw } from "../ui/draw.js";
import { reason } from "../ui/format.js";
import { forgetPending } from "../ui/storage.js";

/** @import { Message, Pending, Scheduled } from "../../accord.js" */
/** @typedef {{after: number, icon: import("../ui/icons.js").IconName, text: string}} Note */
/** @typedef {{pending: Pending, error: Error, username: string, verdict: string}} Refused */
/**
 * @typedef {object} Unsent What the user wrote in a channel. It outlives the session.
 * @property {string} draft
 * @property {Refused[]} refused
 * @property {{text: string, key: string}} [scheduling] An attempt that may have taken effect.
 */

const HISTORY = 50;
/** Of notes, of refused messages, and of timings. */
const KEPT_MAX = 200;

export class Room {
  unread = 0;
  isShown = false;
  /** Whether the user has scrolled away from the newest message. */
  isScrolledUp = false;
  historyError = "";
  /** Why messages may have disappeared. It is shown until the user dismisses it. */
  warning = "";
  /** @type {Note[]} Each stands after the message with its `seq`. */
  notes = [];
  /** @type {Scheduled[]} */
  scheduled = [];
  /** @type {Map<string, number>} Milliseconds from sending to the acknowledgement, by the message's id. */
  timings = new Map();
  #onAcknowledged;

  /**
   * @param {import("../session.js").Session} session
   * @param {string} server
   * @param {string} id
   * @param {Unsent} unsent
   * @param {(ms: number) => void} onAcknowledged
   */
  constructor(session, server, id, unsent, onAcknowledged) {
    this.unsent = unsent;
    this.session = session;
    this.#onAcknowledged = onAcknowledged;
    this.channel = session.client.channel(server, id, { history: HISTORY });
    this.channel.on("state", ({ pending }) => {
      // The client has taken up again what an earlier session of this user left.
      unsent.refused = unsent.refused.filter((entry) => !pending.some(({ nonce }) => nonce === entry.pending.nonce));
      redraw();
    });
    this.channel.on("message", (message) => this.#received(message));
    this.channel.on("gap", (error) => this.#restarted(error));
    this.channel.on("failed", ({ pending, error }) => {
      const cause = error.problem === "/problems/closed" ? "The session ended." : error.message;
      const verdict = `${error.key ? "May have been sent" : "Not sent"}: ${cause}`;
      unsent.refused = [...unsent.refused, { pending, error, verdict, username: session.username }].slice(-KEPT_MAX);
      session.announce(verdict);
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
      if (!this.unsent.refused.some((refused) => refused.error === error)) this.session.showError(error);
    }
    redraw();
  }

  /** @param {Refused} refused */
  discard(refused) {
    forgetPending(refused.pending.nonce);
    this.unsent.refused = this.unsent.refused.filter((other) => other !== refused);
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
   * @param {AbortSignal} signal
   */
  async schedule(text, at, signal) {
    const { unsent } = this;
    if (unsent.scheduling?.text !== text) {
      unsent.scheduling = { text, key: crypto.getRandomValues(new Uint32Array(4)).join("-") };
    }
    try {
      const made = await this.channel.schedule(text, at, { key: unsent.scheduling.key, signal });
      unsent.scheduling = undefined;
      this.#setScheduled([...this.scheduled.filter(({ id }) => id !== made.id), made]);
      return made;
    } catch (error) {
      // The request may have arrived. The list then shows the message, and can cancel it.
      this.#loadScheduled().catch(() => {});
      throw error;
    }
  }

  /** @param {string} id */
  async unschedule(id) {
    const text = this.scheduled.find((entry) => entry.id === id)?.message;
    try {
      await this.channel.request(`/scheduled/${id}`, { method: "DELETE" });
      if (this.unsent.scheduling?.text === text) this.unsent.scheduling = undefined;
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

  /** @param {import("../../accord.js").AccordError} error Why the client loads the channel again. */
  #restarted({ problem }) {
    this.warning =
      problem === "/problems/era-changed"
        ? "This channel was recovered from an older copy. Recent messages may be lost."
        : "Some messages of this channel are no longer kept.";
    // They are placed by `seq`, which may now belong to other messages.
    this.notes = [];
    this.historyError = "";
    this.session.announce(this.warning);
    this.#loadScheduled().catch(() => {});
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
