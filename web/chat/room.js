// A joined channel, with what only this window knows of it: drafts, refused messages, notes, the open panel.

import { redraw } from "../ui/draw.js";
import { reason } from "../ui/format.js";
import { forgetPending } from "../ui/storage.js";
import { Announcer } from "./announcer.js";
import { findLoaded } from "./copies.js";
import { Excerpt } from "./excerpt.js";
import { Jobs } from "./jobs.js";
import { Keys } from "./keys.js";
import { Members } from "./members.js";
import { findMentions } from "./mentions.js";
import { Reading } from "./reading.js";
import { Search } from "./search.js";
import { unsentTexts } from "./unsent.js";
import { Viewport } from "./viewport.js";

/** @import { Channel, ChannelInfo, Message, Pending, Scheduled } from "../../accord.js" */
/** @typedef {{after: number, icon: import("../ui/icons.js").IconName, text: string}} Note */
/** @typedef {{pending: Pending, error: Error, username: string, verdict: string}} Refused */
/** @typedef {{seq: number, view: ReturnType<Channel["thread"]>, viewport: Viewport}} OpenThread */

const HISTORY = 50;
/** The timeline shows no replies. The newest are kept for quotations, agents' jobs and the notices of new replies. */
export const CHANNEL_OPTIONS = { history: HISTORY, keepReplies: 200 };
/** Of notes, of refused messages, and of timings. */
const KEPT_MAX = 200;
/**
 * Replies are not in the timeline. While it is shorter than this, or lacks the first unread message, more history is
 * loaded, up to `FILL_MAX`.
 */
const TIMELINE_MIN = 20;
const FILL_MAX = 500 + CHANNEL_OPTIONS.keepReplies;

export class Room {
  /** The messages that arrived while another channel was shown. It is the badge where there is no read mark. */
  missed = 0;
  isLoadingOlder = false;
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
  /** @type {ChannelInfo | undefined} The directory's latest entry, which is kept after a deletion. */
  info;
  /** @type {Map<number, import("./edit.js").Edit>} The open edit fields, by the message's `seq`. */
  edits = new Map();
  /** @type {Set<string>} The ids of blocked users' messages that the user has chosen to see. */
  unfolded = new Set();
  /** @type {OpenThread | undefined} */
  thread;
  /** @type {"search" | "state" | undefined} The open side panel. An open thread covers it. */
  panel;
  /** @type {Keys | undefined} Set once the State panel has been opened. */
  keys;
  /** @type {Search | undefined} */
  search;
  /** @type {number | undefined} The highlighted message, which the user jumped to. */
  target;
  /** @type {Excerpt | undefined} The history around `target`. It is shown instead of the timeline. */
  excerpt;
  viewport = new Viewport(() => this.excerpt?.messages ?? this.timeline);
  /** @type {{messages?: readonly Message[], hasOlder?: boolean, timeline: Message[]}} */
  #filtered = { timeline: [] };
  /** @type {Map<number | undefined, Pick<Message, "id" | "seq" | "username">>} By the root of the thread. */
  #replyTargets = new Map();
  /** The newest message that the user has replied to, or has chosen not to. */
  #repliedUpTo = 0;
  #announcer;
  /** @type {import("../../accord.js").Presence | undefined} */
  #presence;
  #onAcknowledged;

  /**
   * @param {import("../session.js").Session} session
   * @param {string} server
   * @param {string} id
   * @param {import("./agents.js").Agents} agents Those of the server.
   * @param {(ms: number) => void} onAcknowledged
   */
  constructor(session, server, id, agents, onAcknowledged) {
    const unsent = unsentTexts.of(id);
    this.agents = agents;
    this.unsent = unsent;
    this.session = session;
    this.#onAcknowledged = onAcknowledged;
    this.channel = session.client.channel(server, id, CHANNEL_OPTIONS);
    this.#announcer = new Announcer(this);
    this.reading = new Reading(this);
    this.members = new Members(this);
    this.jobs = new Jobs(this);
    this.channel.on("state", ({ pending, presence }) => {
      if (presence !== this.#presence) session.names.learnAll(presence);
      this.#presence = presence;
      this.members.joinOnVisit();
      // The client has taken up again what an earlier session of this user left.
      unsent.refused = unsent.refused.filter((entry) => !pending.some(({ nonce }) => nonce === entry.pending.nonce));
      if (this.isGone) this.#forgetHistory();
      this.fillTimeline();
      redraw();
    });
    this.channel.on("change", (change) => change.type === "trimmed" && this.#forgetBefore(change.oldest));
    this.channel.on("message", (message) => this.#received(message));
    this.channel.on("gap", (error) => this.#restarted(error));
    this.channel.on("failed", ({ pending, error }) => {
      const cause = error.problem === "/problems/closed" ? "The session ended." : reason(error);
      const verdict = `${error.key ? "May have been sent" : "Not sent"}: ${cause}`;
      unsent.refused = [...unsent.refused, { pending, error, verdict, username: session.username }].slice(-KEPT_MAX);
      session.announce(verdict);
    });
  }

  get name() {
    return this.info ? this.session.nameOf(this.info) : "channel";
  }

  /** The name as a sentence mentions it. */
  get title() {
    return this.info?.direct ? this.name : `#${this.name}`;
  }

  get membership() {
    return this.session.memberships.get(this.channel.id);
  }

  /** Whether the channel was deleted, never existed, or does not admit the user. */
  get isGone() {
    const { status, error } = this.channel.state;
    return status === "closed" && (error?.status === 404 || error?.problem === "/problems/forbidden");
  }

  get mayWrite() {
    return !this.session.isReadOnly && this.channel.state.status !== "closed";
  }

  /** The `seq` of the newest message, also if that is trimmed. */
  get head() {
    const { messages, pos = "0" } = this.channel.state;
    return messages.at(-1)?.seq ?? Number.parseInt(pos, 10);
  }

  /** The loaded messages without replies. A reply whose root is trimmed is included: no thread leads to it. */
  get timeline() {
    const { messages, hasOlder } = this.channel.state;
    if (this.#filtered.messages !== messages || this.#filtered.hasOlder !== hasOlder) {
      const timeline = messages.filter(({ thread }) => !thread || (!hasOlder && thread < messages[0].seq));
      this.#filtered = { messages, hasOlder, timeline };
    }
    return this.#filtered.timeline;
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
      this.missed = 0;
      this.reading.open();
      this.isScrolledUp = false;
      this.viewport.moveTo(undefined);
      this.closeExcerpt();
      // Not polled: the read would keep the channel awake. If it fails, so does the join, which says why.
      this.#loadScheduled().catch(() => {});
    }
    this.isShown = isShown;
    this.jobs.show(isShown);
    this.members.joinOnVisit();
  }

  /** @param {ChannelInfo | undefined} info */
  describe(info) {
    if (this.info && info && !info.direct && info.name !== this.info.name) {
      const text = `This channel was renamed from #${this.info.name} to #${info.name}.`;
      this.note("edit", text);
      this.session.announce(text);
    }
    this.info = info ?? this.info;
  }

  /** @param {number} [thread] */
  draft(thread) {
    return this.unsent.drafts.get(thread) ?? "";
  }

  /**
   * @param {string} text
   * @param {number} [thread]
   */
  setDraft(text, thread) {
    unsentTexts.setDraft(this.channel.id, thread, text);
  }

  /** @param {Message} message */
  setReplyTarget({ id, seq, username, thread }) {
    this.#replyTargets.set(thread, { id, seq, username });
  }

  /**
   * Returns the message that a draft replies to. In a conversation with an agent, that is its newest open question by
   * default, because any other message would start a new job.
   * @param {number | undefined} thread
   */
  replyTarget(thread) {
    const chosen = this.#replyTargets.get(thread);
    if (chosen || !this.info?.agent) return chosen;
    return this.jobs
      .questions(this.info.agent, this.session.username)
      .map((seq) => findLoaded(this.channel, seq))
      .findLast((question) => question && question.thread === thread && question.seq > this.#repliedUpTo);
  }

  /** @param {number | undefined} thread */
  clearReplyTarget(thread) {
    this.#repliedUpTo = Math.max(this.#repliedUpTo, this.replyTarget(thread)?.seq ?? 0);
    this.#replyTargets.delete(thread);
  }

  /** @param {import("./jobs.js").Job} job It has a new question. */
  asked({ username, question }) {
    if (!question || username !== this.session.username) return;
    this.#announcer.announce(findLoaded(this.channel, question.seq), "asks you");
  }

  /** @param {number | undefined} thread */
  viewportOf(thread) {
    return thread ? this.thread?.viewport : this.viewport;
  }

  /** @param {Message} message */
  isFolded(message) {
    return this.session.blocks.has(message) && !this.unfolded.has(message.id);
  }

  /** @param {Message} message */
  isOwn({ username, agent }) {
    return username === this.session.username && !agent;
  }

  /**
   * @param {string} text
   * @param {number | undefined} thread
   */
  send(text, thread) {
    const replyTo = this.replyTarget(thread)?.id;
    this.clearReplyTarget(thread);
    const mentions = this.session.hasInbox ? findMentions(text, this.session.names) : [];
    return this.post(text, { thread, replyTo, mentions });
  }

  /**
   * @param {string} text
   * @param {import("../../accord.js").MessageOptions} options
   */
  async post(text, options) {
    const began = performance.now();
    if (!options.thread) this.reading.line = undefined;
    this.members.joinOnPost();
    try {
      const { id, hint } = await this.channel.send(text, options);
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

  /**
   * Throws if a `seq` from `era` may now be another message.
   * @param {string | undefined} era
   */
  checkEra(era) {
    if (era !== this.channel.state.era) throw new Error("This channel was reloaded. Choose the message again.");
  }

  /**
   * A guest acts as a manager only in a request without a name, so another user's message is deleted over REST.
   * An agent's reply is first deleted by name, as the user who asked.
   * @param {Message} message
   */
  delete(message) {
    const { seq } = message;
    if (this.isOwn(message)) return this.channel.delete(seq);
    const path = `/messages/${seq}${this.#eraQuery}`;
    const asManager = () => this.channel.request(path, { method: "DELETE" });
    return message.agent ? this.#orAsManager(this.channel.delete(seq), asManager) : asManager();
  }

  /**
   * Stops a streamed message.
   * @param {number} seq
   */
  stop(seq) {
    const path = `/messages/${seq}/stop${this.#eraQuery}`;
    return this.#orAsManager(this.channel.stop(seq), () => this.channel.request(path, { method: "POST" }));
  }

  /** @param {number} seq */
  openThread(seq) {
    if (this.thread?.seq === seq && this.thread.view.state.status !== "closed") return;
    this.closeThread();
    const view = this.channel.thread(seq);
    this.thread = { seq, view, viewport: new Viewport(() => view.state.replies) };
    view.on("state", redraw);
  }

  closeThread() {
    this.thread?.view.close();
    this.thread = undefined;
  }

  /** @param {"search" | "state"} panel */
  openPanel(panel) {
    this.closeThread();
    this.panel = panel;
    if (panel === "state") this.keys ??= new Keys(this.session.client, this.channel);
  }

  /** @param {string} query An empty one clears the results. */
  find(query) {
    this.search?.close();
    this.search = query ? new Search(this.channel, query) : undefined;
    redraw();
  }

  /**
   * Makes a message the target, and loads an excerpt around it unless it is in the timeline.
   * @param {number} seq
   */
  async locate(seq) {
    this.target = seq;
    const isLoaded = this.timeline.some((message) => message.seq === seq);
    const excerpt = isLoaded ? undefined : await Excerpt.load(this.channel, seq, this.session.identity.username);
    // A later jump wins.
    if (this.target !== seq) return excerpt?.close();
    this.excerpt?.close();
    this.excerpt = excerpt;
  }

  closeExcerpt() {
    this.excerpt?.close();
    this.excerpt = undefined;
    this.target = undefined;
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
    const after = this.head;
    // The newer of two alike replaces the older, so a quiet channel does not fill with notes.
    const others = this.notes.filter((note) => note.after !== after || note.icon !== icon);
    this.notes = [...others, { after, icon, text }].slice(-KEPT_MAX);
  }

  fillTimeline() {
    const { status, hasOlder, messages } = this.channel.state;
    const isShort = messages.length < FILL_MAX && (this.timeline.length < TIMELINE_MIN || this.reading.needsOlder);
    if (status === "joined" && hasOlder && isShort && !this.historyError) this.loadOlder();
  }

  async loadOlder() {
    if (this.isLoadingOlder) return;
    this.isLoadingOlder = true;
    this.historyError = await this.channel.loadOlder(HISTORY).then(() => "", reason);
    this.isLoadingOlder = false;
    this.fillTimeline();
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

  get #eraQuery() {
    const { era } = this.channel.state;
    return era ? `?era=${encodeURIComponent(era)}` : "";
  }

  /**
   * A guest who may not do something by name tries as a manager.
   * @param {Promise<unknown>} byName
   * @param {() => Promise<unknown>} asManager
   */
  #orAsManager(byName, asManager) {
    return byName.catch((error) => {
      if (error.status !== 403 || !this.session.identity.username) throw error;
      return asManager().catch(() => Promise.reject(error));
    });
  }

  /** Drops everything that refers to a message by its `seq`. */
  #forgetHistory() {
    this.#forgetBefore(Infinity);
    this.#repliedUpTo = 0;
    this.closeThread();
    this.find("");
    this.reading.reset();
    this.viewport.moveTo(undefined);
    this.#announcer.retract();
  }

  /** @param {number} oldest The text of an open edit of an older message is added to the draft. */
  #forgetBefore(oldest) {
    for (const [seq, { text }] of this.edits) {
      if (seq >= oldest) continue;
      this.edits.delete(seq);
      this.setDraft([this.draft(), text].filter(Boolean).join("\n"));
    }
    for (const [thread, { seq }] of this.#replyTargets) if (seq < oldest) this.#replyTargets.delete(thread);
    this.notes = this.notes.filter(({ after }) => after >= oldest - 1);
    if (Number(this.target) < oldest) this.closeExcerpt();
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
    this.#forgetHistory();
    this.historyError = "";
    this.session.announce(this.warning);
    this.#loadScheduled().catch(() => {});
  }

  /** @param {Message} message */
  #received(message) {
    this.scheduled = this.scheduled.filter((scheduled) => scheduled.id !== message.id);
    const isHistory = this.channel.state.status !== "joined";
    this.session.names.learn(message.username, message.display_name);
    if (isHistory || message.username === this.session.username) return;
    if (!this.isShown) {
      this.missed++;
      return;
    }
    this.#announcer.announce(message);
    this.reading.received(message.seq);
  }
}
