// What an application sees of a channel: one immutable state, and events.

import { applyDelta, applyPresence, presenceOf, TYPING_INTERVAL_MS, Typists } from "./activity.js";
import { Backfill } from "./backfill.js";
import { applyFrame, indexOf, messageOf } from "./changes.js";
import { StateEmitter } from "./emitter.js";
import {
  AccordError,
  checkArgument,
  checkIntegers,
  checkText,
  checkUsers,
  parseData,
  parseSeq,
  unsupported,
} from "./error.js";
import { checkKey, fieldsOf, parseSignal, parseTransaction } from "./fields.js";
import { History, PAGE_MAX } from "./history.js";
import { isPlain } from "./overwrites.js";
import { hasId, isEmpty, listPage, pathSegment, request, withQuery } from "./rest.js";
import { checkRestrictions } from "./restrictions.js";
import { throwIfAborted } from "./retry.js";
import { pipe, Stream } from "./stream.js";
import { Subscription } from "./subscription.js";
import { Thread } from "./thread.js";
import { dictionary, Unconfirmed, Values } from "./values.js";

/** @import { Entry } from "./frames.js" */
/** @import { Page } from "./history.js" */
/** @import { CallOptions, Change, ChannelOptions, ChannelState, Data, Message, MessageOptions } from "./types.js" */
/** @import { Pending, Receipt, RequestOptions, Scheduled, SendOptions, StreamOptions } from "./types.js" */
/** @import { PageOptions, ScanOptions, UserInfo } from "./types.js" */
/** @import { Signal, StateRead, Transaction, TransactionResult, ValuesChange } from "./types.js" */

/** @typedef {{widen(options: ChannelOptions): void}} ChannelLink How the client adds a further holder's options. */

/**
 * @typedef {object} ChannelEvents
 * @property {Message} message Each message once and in order: those of `history`, then all later ones.
 * @property {Message} update The new form of a message in `state.messages`.
 * @property {Change} change Each change, also of a message that is not loaded, unless the loaded one has it.
 * @property {ChannelState} state
 * @property {ValuesChange} values Each change of `channel.values`.
 * @property {Signal} signal A signal from another connection.
 * @property {undefined} caughtUp `isCaughtUp` has become true, as it does after each join.
 * @property {{pending: Pending, error: AccordError}} failed A send was given up, a restored one too.
 * @property {AccordError} gap Missed messages are no longer kept, or the channel was recovered
 *   (`/problems/era-changed`) and has lost some. `state.messages` begins anew.
 */

/**
 * Made by `accord.channel()`.
 * @extends {StateEmitter<ChannelState, ChannelEvents>}
 */
export class Channel extends StateEmitter {
  #host;
  #subscription;
  #history;
  #keep;
  #keepReplies;
  #backfill;
  #values = new Values();
  #unconfirmed = new Unconfirmed();
  /** The oldest retained message, as far as this client knows. */
  #oldest = 1;
  /** Counts gaps. A page that was requested before one is discarded. */
  #gaps = 0;
  /** @type {Set<import("./thread.js").ThreadLink>} */
  #threads = new Set();
  #typists = new Typists((typing) => this.#update({ typing }));
  #typedAt = 0;
  /** @type {Promise<Message[]> | undefined} */
  #loading;

  /**
   * @param {object} host
   * @param {import("./connection.js").Connection} host.connection
   * @param {import("./connection.js").Settings} host.settings
   * @param {import("./marks.js").ReadMarks} host.marks
   * @param {() => boolean} host.release Whether that was the last holder.
   * @param {() => void} host.forget
   * @param {() => boolean} host.isReported Whether a listener of the client learns why the channel closed.
   * @param {ChannelLink} host.link Filled in by the channel.
   * @param {string} server
   * @param {string} id
   * @param {ChannelOptions} options
   */
  constructor(host, server, id, options) {
    super({
      status: "joining",
      isCaughtUp: false,
      messages: [],
      hasOlder: false,
      pending: [],
      presence: { count: 0, users: [] },
      typing: [],
      answers: [],
    });
    /** @readonly */
    this.server = server;
    /** @readonly */
    this.id = id;
    this.#host = host;
    this.#keep = options.keep ?? PAGE_MAX;
    this.#keepReplies = options.keepReplies ?? Infinity;
    this.#history = new History(host.settings, host.connection, this.#path);
    this.#backfill = new Backfill({
      state: () => this.state,
      isReplayed: () => this.#subscription.isReplayed,
      load: (limit) => this.#load(limit, 0),
      update: (change) => this.#update(change),
    });
    const target = { ...options, server, channel: id, storage: host.settings.storage };
    this.#subscription = new Subscription(host.connection, target, {
      page: (query) => this.#history.page("/messages", query),
      update: (change) => this.#update(change),
      begin: (page) => this.#begin(page),
      apply: (frame, isNew) => this.#apply(frame, isNew),
      applyState: (frame) => {
        const change = !this.#isClosed && this.#values.apply(frame);
        if (change) this.emit("values", change);
        return Boolean(change);
      },
      lacksState: () => this.#lacksState(),
      replayed: () => this.#backfill.run(),
      activity: (frame) => this.#activity(frame),
      posted: (seq) => this.#posted(seq),
      failed: (pending, error) => this.emit("failed", { pending, error }),
      gap: (error) => this.#gap(error),
    });
    host.link.widen = (further) => this.#widen(further);
    this.#subscription.start();
  }

  /**
   * The key-value state, with the option `state`. A change replaces the object.
   * @returns {Readonly<Record<string, any>>}
   */
  get values() {
    return this.#values.read().values;
  }

  /**
   * `values` with this client's unconfirmed transactions that have only `set` and `delete`. Bind fields to it.
   * @returns {Readonly<Record<string, any>>}
   */
  get optimisticValues() {
    return this.#unconfirmed.applyTo(this.values);
  }

  /**
   * The version of each key in `values`, for the `if` of a transaction.
   * @returns {Readonly<Record<string, string>>}
   */
  get versions() {
    return this.#values.read().versions;
  }

  /** Whether the history, the state and the replay of the latest join have arrived. */
  get isCaughtUp() {
    return this.state.isCaughtUp;
  }

  /** Resolves once `isCaughtUp` is true, at once if it is already. Rejects if the channel or its history fails. */
  async whenCaughtUp() {
    while (!this.isCaughtUp) {
      this.#checkOpen();
      await new Promise((resolve) => {
        const remove = this.on("state", () => resolve(remove()));
      });
      if (this.isCaughtUp && this.#backfill.error) throw this.#backfill.error;
    }
  }

  /**
   * Changes the key-value state atomically and exactly once. Rejects with status 412 and the current `versions`
   * if a condition fails. Waiting transactions that only `set` the same keys are merged, and share one result.
   * @param {Transaction} transaction
   * @param {{key?: string}} [options] A user's transactions with the same `key` take effect once.
   * @returns {Promise<TransactionResult>}
   */
  async transact(transaction, { key, ...others } = {}) {
    const parts = parseTransaction(transaction);
    this.#checkRestrictions(others);
    this.#checkRestrictions(transaction.message);
    checkKey(key);
    this.#checkOpen();
    const fields = { type: /** @type {const} */ ("transact"), nonce: key, ...parts };
    const written = this.#subscription.write(fields, parts.message?.thread);
    if (isPlain(fields)) this.#showAhead(parts, written);
    const result = await written.catch(async (error) => {
      // An older node takes the frame for a malformed one.
      throw error.status === 400 && (await this.#lacksState()) ? unsupported() : error;
    });
    if (result.message) this.#posted(result.message.seq);
    return { ...result, sums: dictionary(result.sums) };
  }

  /**
   * Reads the key-value state from the cluster. The result includes every acknowledged transaction.
   * @param {{prefix?: string, signal?: AbortSignal}} [options]
   * @returns {Promise<StateRead>}
   */
  async readState({ prefix, signal } = {}) {
    if (prefix !== undefined) checkText(prefix);
    const path = withQuery(`${this.#path}/state`, { prefix });
    const reading = request(this.#host.settings, path, { signal }, (body) => body?.pos);
    const { pos, values } = await reading.catch((error) => {
      throw error.status === 404 && !/unknown-(channel|server)$/.test(error.problem) ? unsupported() : error;
    });
    return { pos, values: dictionary(values) };
  }

  /**
   * Sends an unstored event, such as a cursor position, to the other listeners. It may be dropped.
   * @param {unknown} data Up to 2 KiB of JSON.
   */
  signal(data) {
    const copy = parseSignal(data);
    if (this.state.status === "joined")
      this.#host.connection.send({ type: "signal", channel: this.id, data: copy });
  }

  /**
   * Resolves once a majority has the message on disk, however often it had to be sent.
   * @param {string} text May be empty if there is `data`.
   * @param {SendOptions} [options]
   * @returns {Promise<Message>}
   */
  async send(text, options = {}) {
    const { key, follows, ifMatch, timestamp, supersedes } = options;
    checkText(text);
    checkIntegers({ ifMatch }, 0);
    checkIntegers({ timestamp, supersedes }, 1);
    checkKey(key);
    checkKey(follows);
    this.#checkRestrictions(options, { follows, ifMatch, supersedes });
    this.#typedAt = 0;
    const fields = { ...fieldsOf(options), message: text };
    if (ifMatch === undefined)
      return this.#write({ ...fields, nonce: key, follows, supersedes, posted_at: timestamp });
    checkArgument(!follows && !supersedes, "ifMatch excludes follows and supersedes.");
    const message = await this.#post(
      { ...fields, timestamp },
      { key, headers: { "If-Match": `"${ifMatch}"` } },
      this.#subscription.era,
    );
    this.#posted(message.seq);
    return message;
  }

  /**
   * Replaces the text or the `data` of the user's own message. `data: null` removes the data.
   * @param {number} seq
   * @param {string | {message?: string, data?: Data | null}} change
   * @returns {Promise<Receipt & {edited_at: number}>}
   */
  async edit(seq, change) {
    const { message, data } = typeof change === "string" ? { message: change, data: undefined } : change;
    if (message !== undefined) checkText(message);
    this.#checkRestrictions(change);
    return this.#write({
      type: "edit",
      seq: parseSeq(seq),
      message,
      data: data === null ? data : parseData(data),
    });
  }

  /**
   * Deletes the user's own message, or with `manage` any message.
   * @param {number} seq
   * @returns {Promise<Receipt>}
   */
  async delete(seq) {
    return this.#write({ type: "delete", seq: parseSeq(seq) });
  }

  /**
   * Adds or removes the user's reaction.
   * @param {number} seq
   * @param {string} key Such as an emoji.
   * @returns {Promise<Receipt>}
   */
  async react(seq, key, on = true) {
    checkText(key);
    return this.#write({ type: "react", seq: parseSeq(seq), key, on: Boolean(on) });
  }

  /**
   * Lists the users who have this reaction on a message, by name.
   * @param {number} seq
   * @param {string} key
   * @param {PageOptions} [options]
   * @returns {Promise<{users: UserInfo[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async reactors(seq, key, options = {}) {
    const { items, next } = await listPage(this.#host.settings, this.#reactionPath(seq, key), options);
    return { users: items, next };
  }

  /**
   * Removes another user's reaction. It needs `manage` in the channel.
   * @param {number} seq
   * @param {string} key
   * @param {string} user
   * @param {CallOptions} [options]
   */
  async removeReaction(seq, key, user, options) {
    checkUsers([user]);
    const path = withQuery(this.#reactionPath(seq, key), { username: user, era: this.#subscription.era });
    await request(this.#host.settings, path, { ...options, method: "DELETE" }, isEmpty);
  }

  /**
   * Opens a message, to write its text piece by piece.
   * @overload
   * @param {StreamOptions} [options]
   * @returns {Stream}
   */
  /**
   * Streams all of `source` as one message. If a reader stops it, the result has `interrupted`.
   * @overload
   * @param {AsyncIterable<string> | Iterable<string>} source
   * @param {StreamOptions} [options]
   * @returns {Promise<Message>}
   */
  /**
   * @param {any} [first]
   * @param {StreamOptions} [options]
   */
  stream(first = {}, options = {}) {
    if (first[Symbol.asyncIterator] || first[Symbol.iterator]) return this.#pipe(first, options);
    // A promise of a source would otherwise open a message that nothing ends.
    checkArgument(
      typeof first === "object" && !first.then,
      "stream takes an iterable of strings, or options.",
    );
    return this.#open(first);
  }

  /**
   * Ends a streamed message that the user writes, asked for, or manages. It keeps its text.
   * @param {number} seq
   * @returns {Promise<Message>}
   */
  async stop(seq) {
    return this.#stop(parseSeq(seq), this.#subscription.era);
  }

  /**
   * Reads a message as it is now.
   * @param {number} seq
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async get(seq, { signal } = {}) {
    return (await this.#history.page(`/messages/${parseSeq(seq)}`, {}, signal)).messages[0];
  }

  /**
   * Finds messages that contain all words of `query`, newest first.
   * @param {string} query
   * @param {ScanOptions} [options]
   * @returns {Promise<{messages: Message[], next?: number}>} Pass `next` as `before` to continue.
   */
  async search(query, options = {}) {
    checkText(query);
    const { messages, next } = await this.#history.scan("/search", { q: query }, options);
    return { messages: messages.reverse(), next };
  }

  /**
   * Reads the newest messages that are not replies in a thread, oldest first. They are not kept up to date.
   * @param {ScanOptions} [options]
   * @returns {Promise<{messages: Message[], next?: number}>} Pass `next` as `before` to continue.
   */
  async topLevel(options = {}) {
    const { messages, next } = await this.#history.scan("/messages", { replies: false }, options);
    // An earlier version ignores the parameter.
    return { messages: messages.filter((message) => !message.thread), next };
  }

  /**
   * Opens a live view of a message and its replies. Close it when it is no longer shown.
   * @param {number} seq The root.
   */
  thread(seq) {
    const thread = new Thread(parseSeq(seq), this.#history, this.#threads);
    this.#notifyThreads();
    return thread;
  }

  /**
   * Advances the user's read mark. Call it as often as you like; it limits its own rate. It resolves when the
   * mark is stored, which can take seconds on a busy node.
   * @param {number} [seq] Default: the newest message that has arrived.
   */
  async markRead(seq = this.#subscription.seq) {
    checkIntegers({ seq }, 0);
    // Before the join, the position may be only the `after` option.
    const head = this.state.status === "joined" ? this.#subscription.seq : 0;
    await this.#host.marks.set({ id: this.id, path: this.#path, era: this.#subscription.era, seq, head });
  }

  /** @param {number} seq */
  #posted(seq) {
    this.#host.marks.posted({ id: this.id, path: this.#path, era: this.#subscription.era, seq, head: seq });
  }

  /** Tells the others that the user is typing. Call it at every key; it limits its own rate. */
  sendTyping() {
    if (this.state.status !== "joined" || Date.now() - this.#typedAt < TYPING_INTERVAL_MS) return;
    this.#typedAt = Date.now();
    this.#host.connection.send({ type: "typing", channel: this.id });
  }

  /** Prepends older messages to `state.messages` and returns them. Concurrent calls share one request. */
  loadOlder(limit = 50) {
    return this.#load(limit, PAGE_MAX);
  }

  /**
   * Has the cluster post a message later.
   * @param {string} text
   * @param {Date | number} at
   * @param {MessageOptions & CallOptions} [options]
   * @returns {Promise<Scheduled>}
   */
  async schedule(text, at, options = {}) {
    // NaN would become `null`, which posts at once.
    checkIntegers({ at: Number(at) }, 1);
    this.#checkRestrictions(options);
    return this.#post({ ...fieldsOf(options), message: text, deliver_at: Number(at) }, options);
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

  /** Undoes one `accord.channel()`; the last one closes the channel. Pending writes and streams continue. */
  leave() {
    if (this.#isClosed || !this.#host.release()) return;
    this.#update({ status: "closed", error: undefined });
    this.#subscription.leave();
  }

  get #path() {
    return `/api/servers/${this.server}/channels/${this.id}`;
  }

  /**
   * @param {number} seq
   * @param {string} key
   */
  #reactionPath(seq, key) {
    checkText(key);
    return `${this.#path}/messages/${parseSeq(seq)}/reactions/${pathSegment(key)}`;
  }

  get #isClosed() {
    return this.state.status === "closed";
  }

  get #firstSeq() {
    return this.state.messages[0]?.seq ?? this.#nextSeq;
  }

  get #nextSeq() {
    return this.#subscription.cursor === undefined ? 1 : this.#subscription.seq + 1;
  }

  /**
   * @param {Parameters<Unconfirmed["add"]>[0]} parts
   * @param {Promise<{pos: string}>} written
   */
  async #showAhead(parts, written) {
    const write = this.#unconfirmed.add(parts);
    // No change follows a failed write, so it gets a position that has passed.
    write.pos = (await written.catch(() => ({ pos: "0" }))).pos;
    this.#update({});
  }

  /** Reads an unused prefix, to learn whether the node has the route. */
  #lacksState() {
    return this.readState({ prefix: "\u{10ffff}" }).then(
      () => false,
      (error) => error.status === 501,
    );
  }

  /**
   * @param {unknown} options
   * @param {Record<string, unknown>} [applied]
   */
  #checkRestrictions(options, applied) {
    const username = this.#host.connection.state.username ?? this.#host.settings.username;
    checkRestrictions(options, { username, era: this.#subscription.era, ...applied });
  }

  #checkOpen() {
    if (this.#isClosed)
      throw this.state.error ?? new AccordError("The channel was left.", 0, "/problems/closed");
  }

  /** @param {import("./outbox.js").Fields} fields */
  #write(fields) {
    this.#checkOpen();
    return this.#subscription.write(fields);
  }

  /**
   * @param {Record<string, unknown>} fields
   * @param {RequestOptions} options
   * @param {string} [era]
   */
  async #post(fields, options, era) {
    const isKnown = this.#subscription.hasPositions || !(fields.data || fields.thread || fields.timestamp);
    if (!isKnown && !(await this.#history.page("/messages", { limit: 1 }, options.signal)).pos)
      throw unsupported();
    const body = { username: this.#history.username, ...fields };
    return request(
      this.#host.settings,
      withQuery(`${this.#path}/messages`, { era }),
      { ...options, body },
      hasId,
    );
  }

  /**
   * @param {AsyncIterable<string> | Iterable<string>} source
   * @param {StreamOptions} options
   */
  async #pipe(source, options) {
    return pipe(source, this.#open(options));
  }

  /** @param {StreamOptions} options */
  #open(options) {
    const fields = fieldsOf(options);
    this.#checkRestrictions(options);
    throwIfAborted(options.signal);
    this.#typedAt = 0;
    return new Stream(
      {
        connection: this.#host.connection,
        channel: this.id,
        open: async (appender) => {
          this.#checkOpen();
          return this.#subscription.open(fields, appender);
        },
        release: (appender) => this.#subscription.release(appender),
        stop: (seq, era) => this.#stop(seq, era),
      },
      options.signal,
    );
  }

  /**
   * @param {number} seq
   * @param {string} [era]
   * @returns {Promise<Message>}
   */
  #stop(seq, era) {
    const { username } = this.#history;
    const path = withQuery(`${this.#path}/messages/${seq}/stop`, { username, era });
    return request(this.#host.settings, path, { method: "POST" }, hasId);
  }

  /** @param {ChannelOptions} options Those of a further holder. */
  #widen({ history = 0, keep = PAGE_MAX, keepReplies = Infinity, state }) {
    checkArgument(
      !history || keepReplies <= this.#keepReplies,
      "The channel is open already with a lower keepReplies.",
    );
    this.#keep = Math.max(this.#keep, keep);
    if (state) this.#subscription.addState();
    this.#backfill.want(Math.min(history, keep));
  }

  /**
   * @param {number} limit
   * @param {number} room How many later messages must fit beside the page.
   */
  #load(limit, room) {
    this.#loading ??= this.#prepend(limit, room).finally(() => {
      this.#loading = undefined;
    });
    return this.#loading;
  }

  /**
   * @param {number} limit
   * @param {number} room
   */
  async #prepend(limit, room) {
    checkIntegers({ limit }, 1, PAGE_MAX);
    if (!this.state.hasOlder) return [];
    // Raised first, so that new messages do not push out the one that the page must connect to.
    this.#keep = Math.max(this.#keep, this.state.messages.length + limit + room);
    const [before, gaps] = [this.#firstSeq, this.#gaps];
    const { era } = this.#subscription;
    const replies = this.#excessReplies(this.state.messages) < 0 ? undefined : false;
    const read = () => this.#history.older({ limit, before, era, replies });
    return this.#history.follow(read, (page, frames) => {
      if (before !== this.#firstSeq || gaps !== this.#gaps) return [];
      /** @type {readonly Message[]} */
      let older = page.messages;
      for (const frame of frames) older = applyFrame(older, frame, this.#history.username);
      this.#noteOldest(page, before);
      this.#update({ messages: this.#bound([...older, ...this.state.messages]) });
      return [...older];
    });
  }

  /**
   * Applies `keepReplies`, and then `keep`. The first message stays if it is a reply: older pages connect to it.
   * @param {readonly Message[]} messages
   */
  #bound(messages) {
    let excess = this.#excessReplies(messages);
    if (excess > 0) messages = messages.filter(({ thread }, index) => !thread || !index || excess-- <= 0);
    return messages.slice(-this.#keep);
  }

  /** @param {readonly Message[]} messages */
  #excessReplies(messages) {
    if (this.#keepReplies === Infinity) return -1;
    return messages.filter(({ thread }, index) => thread && index).length - this.#keepReplies;
  }

  /**
   * @param {Page} page It was read backwards.
   * @param {number} before
   */
  #noteOldest({ messages, pos, next }, before) {
    const isLast = messages.length === 0 || (pos && !next);
    if (isLast) this.#oldest = Math.max(this.#oldest, messages[0]?.seq ?? before);
  }

  /** @param {Page} page */
  #begin(page) {
    this.#noteOldest(page, this.#nextSeq);
    this.#update({ era: page.era });
    this.#deliver(page.messages);
  }

  /**
   * @param {Entry} frame
   * @param {boolean} isNew
   */
  #apply(frame, isNew) {
    if (this.#isClosed) return;
    const old = this.state.messages;
    const messages = applyFrame(old, frame, this.#history.username, (message) =>
      this.emit("update", message),
    );
    if (frame.type === "trimmed") this.#oldest = Math.max(this.#oldest, frame.oldest);
    if (
      frame.type !== "message" &&
      (frame.type === "trimmed" || messages !== old || old[indexOf(old, frame.seq)]?.seq !== frame.seq)
    ) {
      const { channel, ...change } = /** @type {Change & {channel?: string}} */ (frame);
      this.emit("change", change);
    }
    this.#update({ messages, pos: this.#subscription.cursor });
    if (frame.type === "message" && isNew) this.#deliver([messageOf(frame)]);
    this.#history.record(frame);
    for (const thread of this.#threads) thread.onFrame(frame);
  }

  /** @param {Message[]} messages */
  #deliver(messages) {
    if (this.#isClosed) return;
    this.#update({
      messages: this.#bound(this.state.messages.concat(messages)),
      pos: this.#subscription.cursor,
    });
    for (const message of messages) {
      if (message.agent)
        this.#update({ answers: this.state.answers.filter(({ job }) => job !== message.reply_to) });
      this.#typists.remove(message.username);
      this.emit("message", message);
    }
  }

  /** @param {AccordError} error */
  #gap(error) {
    this.#gaps++;
    this.#unconfirmed.confirm(undefined);
    this.#oldest = error.oldest ?? 1;
    this.#update({ messages: [], era: undefined, pos: undefined });
    for (const thread of this.#threads) thread.close(error);
    this.emit("gap", error);
  }

  #notifyThreads() {
    const { status, era, error } = this.state;
    for (const thread of this.#threads) {
      if (status === "joined") thread.onJoined(era);
      else if (status === "closed") thread.close(error);
    }
  }

  /** @param {import("./frames.js").ServerFrame} frame */
  #activity(frame) {
    const { presence, answers, messages } = this.state;
    if (frame.type === "presence") {
      this.#update({ presence: applyPresence(presence, frame) });
    } else if (frame.type === "occupancy") {
      this.#update({ presence: presenceOf(frame) });
    } else if (frame.type === "signal") {
      const { username, session, data } = frame;
      if (!this.#isClosed) this.emit("signal", { username, session, data });
    } else if (frame.type === "typing") {
      if (frame.username !== this.#host.connection.state.username) this.#typists.add(frame.username);
    } else if (frame.type === "agent_delta") {
      const isAnswered = messages.some((message) => message.agent && message.reply_to === frame.job);
      if (!isAnswered) this.#update({ answers: applyDelta(answers, frame) });
    }
  }

  /** Logs why the channel closed if its listeners would otherwise just fall silent. */
  #reportUnobserved() {
    const { error } = this.state;
    const isIntended = !error || (error.problem === "/problems/closed" && error.status === 0);
    if (isIntended || !this.hasListener() || this.hasListener("state") || this.#host.isReported()) return;
    console.error(`Accord stopped receiving channel ${this.id}. ${error.message}`);
  }

  /** @param {Partial<ChannelState>} change */
  #update(change) {
    this.#unconfirmed.confirm(this.#isClosed ? undefined : this.#subscription.cursor);
    if (this.#isClosed) return;
    if (change.status === "closed") {
      change = { ...change, isCaughtUp: false };
      this.#typists.clear();
      this.#backfill.stop();
      this.#host.forget();
      // The application adds its listeners after `accord.channel()` has returned.
      queueMicrotask(() => this.#reportUnobserved());
    }
    const { messages } = { ...this.state, ...change };
    this.update({ ...change, hasOlder: (messages[0]?.seq ?? this.#nextSeq) > this.#oldest });
    if (change.status) this.#notifyThreads();
    if (change.isCaughtUp) this.emit("caughtUp", undefined);
  }
}
