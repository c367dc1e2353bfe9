// What an application sees of a channel: one immutable state, and events.

import { applyDelta, applyPresence, TYPING_INTERVAL_MS, Typists } from "./activity.js";
import { Emitter } from "./emitter.js";
import { AccordError, checkArgument, checkIntegers, parseId } from "./error.js";
import { exchange, request } from "./rest.js";
import { PAGE_MAX, Subscription } from "./subscription.js";

/** @import { ChannelOptions, ChannelState, Message, Pending, RequestOptions, Scheduled } from "./types.js" */

/**
 * @typedef {object} ChannelEvents
 * @property {Message} message Each message once and in order: those of `history`, then all later ones.
 * @property {ChannelState} state
 * @property {{pending: Pending, error: AccordError}} failed A send was given up, a restored one too.
 * @property {AccordError} gap Missed messages are no longer kept, or the channel was recovered
 *   (`/problems/era-changed`) and has lost some. `state.messages` begins anew.
 */

/**
 * Made by `accord.channel()`.
 * @extends {Emitter<ChannelEvents>}
 */
export class Channel extends Emitter {
  /** @type {ChannelState} */
  #state = {
    status: "joining",
    messages: [],
    hasOlder: false,
    pending: [],
    presence: { count: 0, users: [] },
    typing: [],
    answers: [],
  };
  #host;
  #subscription;
  #keep;
  #typists = new Typists((typing) => this.#update({ typing }));
  #typedAt = 0;
  #isChanged = false;
  /** @type {Promise<Message[]> | undefined} */
  #loading;

  /**
   * @param {object} host
   * @param {import("./connection.js").Connection} host.connection
   * @param {import("./connection.js").Settings} host.settings
   * @param {() => boolean} host.release Whether that was the last holder.
   * @param {() => void} host.forget
   * @param {string} server
   * @param {string} id
   * @param {ChannelOptions} options
   */
  constructor(host, server, id, options) {
    super();
    /** @readonly */
    this.server = server;
    /** @readonly */
    this.id = id;
    this.#host = host;
    this.#keep = options.keep ?? PAGE_MAX;
    const target = { ...options, server, channel: id, storage: host.settings.storage };
    this.#subscription = new Subscription(host.connection, target, {
      page: (query, era) => this.#page(query, era),
      update: (change) => this.#update(change),
      deliver: (messages) => this.#deliver(messages),
      activity: (frame) => this.#activity(frame),
      failed: (pending, error) => this.emit("failed", { pending, error }),
      gap: (error) => {
        this.#update({ messages: [], era: undefined });
        this.emit("gap", error);
      },
    });
    this.#subscription.start();
  }

  get state() {
    return this.#state;
  }

  /**
   * Resolves once a majority has the message on disk, however often it had to be sent.
   * @param {string} text
   * @param {{replyTo?: string}} [options]
   * @returns {Promise<Message>}
   */
  async send(text, { replyTo } = {}) {
    checkArgument(
      typeof text === "string" && !/\p{Surrogate}/u.test(text),
      "A message must be well-formed text.",
    );
    if (this.#isClosed)
      throw this.#state.error ?? new AccordError("The channel was left.", 0, "/problems/closed");
    this.#typedAt = 0;
    return this.#subscription.send(text, replyTo ? parseId(replyTo) : undefined);
  }

  /** Tells the others that the user is typing. Call it at every key; it limits its own rate. */
  sendTyping() {
    if (this.#state.status !== "joined" || Date.now() - this.#typedAt < TYPING_INTERVAL_MS) return;
    this.#typedAt = Date.now();
    this.#host.connection.send({ type: "typing", channel: this.id });
  }

  /** Prepends older messages to `state.messages` and returns them. Concurrent calls share one request. */
  loadOlder(limit = 50) {
    this.#loading ??= this.#prepend(limit).finally(() => {
      this.#loading = undefined;
    });
    return this.#loading;
  }

  /**
   * Has the cluster post a message later.
   * @param {string} text
   * @param {Date | number} at
   * @param {Pick<RequestOptions, "key" | "signal">} [options]
   * @returns {Promise<Scheduled>}
   */
  async schedule(text, at, options) {
    // NaN would become `null`, which posts at once.
    checkIntegers({ at: Number(at) }, 1);
    const { username } = this.#host.connection.state;
    return this.request("/messages", {
      ...options,
      body: { username, message: text, deliver_at: Number(at) },
    });
  }

  /**
   * `accord.request` below this channel's path: `/scheduled`, `/jobs`, `/presence` …
   * @template [T=any]
   * @param {string} path
   * @param {RequestOptions} [options]
   * @returns {Promise<T>}
   */
  request(path, options = {}) {
    return request(this.#host.settings, this.#path + path, options);
  }

  /** Undoes one `accord.channel()`; the last one closes the channel. Pending messages are still sent. */
  leave() {
    if (this.#isClosed || !this.#host.release()) return;
    this.#update({ status: "closed", error: undefined });
    this.#subscription.leave();
  }

  get #path() {
    return `/api/servers/${this.server}/channels/${this.id}`;
  }

  get #isClosed() {
    return this.#state.status === "closed";
  }

  get #firstSeq() {
    return this.#state.messages[0]?.seq ?? (this.#subscription.cursor ?? 0) + 1;
  }

  /** @param {number} limit */
  async #prepend(limit) {
    checkIntegers({ limit }, 1, PAGE_MAX);
    if (!this.#state.hasOlder) return [];
    // Raised first, so that new messages do not push out the one that the page must connect to.
    this.#keep = Math.max(this.#keep, this.#state.messages.length + limit + PAGE_MAX);
    const before = this.#firstSeq;
    const { era } = this.#subscription;
    const { messages: older } = await this.#page(`limit=${limit}&before=${before}`, era);
    if (before !== this.#firstSeq || era !== this.#subscription.era) return [];
    this.#update({ messages: [...older, ...this.#state.messages] });
    return older;
  }

  /**
   * @param {string} query
   * @param {string} [known] The era that the query's numbers belong to.
   * @returns {Promise<import("./subscription.js").Page>}
   */
  async #page(query, known) {
    const path = `${this.#path}/messages?${query}${known ? `&era=${encodeURIComponent(known)}` : ""}`;
    const { body, era } = await exchange(this.#host.settings, path, {});
    return { messages: body.reverse(), era };
  }

  /** @param {Message[]} messages */
  #deliver(messages) {
    if (this.#isClosed) return;
    this.#update({ messages: [...this.#state.messages, ...messages].slice(-this.#keep) });
    for (const message of messages) {
      if (message.agent)
        this.#update({ answers: this.#state.answers.filter(({ job }) => job !== message.reply_to) });
      this.#typists.remove(message.username);
      this.emit("message", message);
    }
  }

  /** @param {import("./frames.js").ServerFrame} frame */
  #activity(frame) {
    const { presence, answers, messages } = this.#state;
    if (frame.type === "presence") {
      this.#update({ presence: applyPresence(presence, frame) });
    } else if (frame.type === "occupancy") {
      this.#update({ presence: { count: frame.count, users: frame.users } });
    } else if (frame.type === "typing") {
      if (frame.username !== this.#host.connection.state.username) this.#typists.add(frame.username);
    } else if (frame.type === "agent_delta") {
      const isAnswered = messages.some((message) => message.agent && message.reply_to === frame.job);
      if (!isAnswered) this.#update({ answers: applyDelta(answers, frame) });
    }
  }

  /** @param {Partial<ChannelState>} change */
  #update(change) {
    if (this.#isClosed) return;
    if (change.status === "closed") {
      this.#typists.clear();
      this.#host.forget();
    }
    this.#state = { ...this.#state, ...change };
    this.#state.hasOlder = this.#firstSeq > 1;
    // All that one frame changes is one event.
    if (this.#isChanged) return;
    this.#isChanged = true;
    queueMicrotask(() => {
      this.#isChanged = false;
      this.emit("state", this.#state);
    });
  }
}
