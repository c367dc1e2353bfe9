// The protocol of one channel: joining, resuming and sending.
//
// Invariants: a message is delivered only if it directly follows the cursor, in the cursor's era.
// Only the outbox's first message is under way, since a node that refuses one send still accepts the next.

import { STATUS_CODES } from "./connection.js";
import { AccordError, errorOf, withKey } from "./error.js";
import { Outbox } from "./outbox.js";
import { backoffMs, isTransient, mayHaveApplied, randomKey, Timer } from "./retry.js";
import { Saved } from "./saved.js";

/** @import { ServerFrame } from "./frames.js" */
/** @import { ChannelOptions, ChannelState, Message, Pending, Store } from "./types.js" */

/** @typedef {{messages: Message[], era?: string}} Page Oldest first. */

/**
 * @typedef {object} Owner
 * @property {(query: string, era?: string) => Promise<Page>} page Reads history.
 * @property {(change: Partial<ChannelState>) => void} update
 * @property {(messages: Message[]) => void} deliver
 * @property {(frame: ServerFrame) => void} activity
 * @property {(pending: Pending, error: AccordError) => void} failed
 * @property {(error: AccordError) => void} gap
 */

/** The most messages that a node returns at once. */
export const PAGE_MAX = 1_000;
/** After so many failures in a row the node is suspected rather than the cluster. */
const FAILURES_PER_NODE = 2;

export class Subscription {
  /** @type {number | undefined} The last `seq` that was delivered or skipped. */
  cursor;
  /** @type {string | undefined} The era of the cursor. Nodes of an older version give none. */
  era;
  /** @type {Message | undefined} The last message that was delivered. */
  #last;
  #connection;
  #target;
  #owner;
  #outbox = new Outbox();
  #retry = new Timer();
  #failures = 0;
  /** @type {{nonce: string, after?: number, era?: string} | undefined} The latest join on this socket. */
  #attempt;
  #isJoined = false;
  #isSending = false;
  #isLeaving = false;

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {ChannelOptions & {server: string, channel: string, storage?: Store}} target
   * @param {Owner} owner
   */
  constructor(connection, target, owner) {
    this.#connection = connection;
    this.#target = target;
    this.#owner = owner;
    this.cursor = target.after;
    if (target.after !== undefined) this.era = target.era;
  }

  start() {
    const { routes } = this.#connection;
    const previous = routes.get(this.#target.channel);
    // It was left but is still sending; its messages stay ahead of new ones.
    if (previous instanceof Subscription) {
      this.#outbox = previous.#outbox;
      previous.#detach();
    }
    routes.set(this.#target.channel, this);
    this.onState();
  }

  /**
   * @param {string} message
   * @param {string} [replyTo]
   */
  send(message, replyTo) {
    const sent = this.#outbox.add(message, replyTo);
    this.#flush();
    return sent;
  }

  /** Ends as soon as the outbox is empty. */
  leave() {
    this.#isLeaving = true;
    this.#flush();
  }

  onState() {
    const { status, username, reason, code = 0 } = this.#connection.state;
    const { storage, channel } = this.#target;
    if (status === "closed") {
      this.#close(
        new AccordError(`Closed: ${reason}`, Math.max(code - STATUS_CODES, 0), "/problems/closed"),
        true,
      );
      return;
    }
    if (storage && username) this.#outbox.restore(new Saved(storage, channel, username));
    this.#reset();
    if (status === "connected") this.#join();
  }

  /** @param {ServerFrame} frame */
  onFrame(frame) {
    const isForSend = this.#isSending && frame.nonce === this.#outbox.pending[0]?.nonce;
    switch (frame.type) {
      case "joined":
        return this.#joined(frame);
      case "left":
        if (frame.status && this.#isJoined) this.#interrupted(errorOf(frame));
        return;
      case "error":
        if (isForSend) this.#refused(errorOf(frame));
        else if (frame.nonce && frame.nonce === this.#attempt?.nonce) this.#interrupted(errorOf(frame));
        return;
      case "ack":
      case "message": {
        if (!this.#isJoined) return;
        const { type, channel, nonce, hint, ...message } = frame;
        const next = (this.cursor ?? 0) + 1;
        // An ack counts too, so that a message leaves `pending` and enters `messages` in one step.
        if (message.seq === next) this.#deliver([message]);
        else if (message.seq > next && type === "message") this.#rejoin();
        if (isForSend) this.#settle(hint ? { ...message, hint } : message);
        return;
      }
      default:
        if (this.#isJoined) this.#owner.activity(frame);
    }
  }

  async #join() {
    const { server, channel, history } = this.#target;
    const attempt = { nonce: randomKey(), after: this.cursor, era: this.era };
    this.#attempt = attempt;
    if (this.#needsHistory) {
      const reading = history ? this.#owner.page(`limit=${history}`) : this.#findKept();
      const page = await reading.catch((/** @type {AccordError} */ error) => error);
      if (attempt !== this.#attempt) return;
      if (page instanceof Error) return this.#interrupted(page);
      this.era = page.era;
      if (history) this.#deliver(page.messages);
      else this.cursor = page.messages.at(-1)?.seq ?? 0;
      attempt.after = this.cursor;
      attempt.era = this.era;
    }
    this.#connection.send({ type: "join", server, channel, ...attempt });
  }

  /** Whether the cursor has to be read from the history before a join. */
  get #needsHistory() {
    return this.cursor === undefined && Boolean(this.#target.history || this.#last);
  }

  /**
   * Finds the page that ends with the last delivered message that a recovery has kept. Messages of the new
   * era were stamped later than all that were delivered.
   * @returns {Promise<Page>}
   */
  async #findKept() {
    const { seq, timestamp } = /** @type {Message} */ (this.#last);
    /** @type {Page} */
    let page = { messages: [] };
    for (;;) {
      const before = page.messages[0]?.seq ?? seq + 1;
      page = await this.#owner.page(`limit=${PAGE_MAX}&before=${before}`, page.era);
      const kept = page.messages.filter((message) => message.timestamp <= timestamp);
      if (kept.length > 0 || page.messages.length === 0) return { ...page, messages: kept };
    }
  }

  /** @param {ServerFrame & {type: "joined"}} frame */
  #joined({ seq, count, users, era = this.era }) {
    // After a quick leave and join, the first `joined` answers the earlier join. It must neither
    // replace the history that is being read, nor leave a hole before the place where the later one begins.
    if (!this.#attempt || this.#needsHistory || era !== (this.era ?? era)) return;
    this.era = era;
    this.cursor ??= seq;
    if (this.#attempt.after === undefined && seq > this.cursor) return this.#rejoin();
    this.#isJoined = true;
    this.#owner.update({ status: "joined", era, error: undefined, presence: { count, users }, answers: [] });
    this.#flush();
  }

  #rejoin() {
    this.#connection.send({ type: "leave", channel: this.#target.channel });
    this.#reset();
    this.#join();
  }

  /** @param {Message[]} messages */
  #deliver(messages) {
    this.#last = messages.at(-1);
    this.cursor = this.#last?.seq ?? 0;
    if (!this.#isSending) this.#failures = 0;
    this.#owner.deliver(messages);
  }

  /** @param {AccordError} error Why the join failed, or the node ended the subscription. */
  #interrupted(error) {
    if (error.status === 410) {
      const isRecovery = error.problem === "/problems/era-changed";
      // The beginning is the same in every era.
      if (!isRecovery || this.cursor !== 0 || this.#target.history) this.cursor = undefined;
      if (!isRecovery) this.#last = undefined;
      this.era = undefined;
      this.#owner.gap(error);
    } else if (!mayPass(error)) {
      return this.#close(error, error.status === 401);
    }
    this.#reset();
    this.#retryAfter(error, () => this.#join());
  }

  #flush() {
    while (this.#isJoined && !this.#isSending && this.#outbox.isExpired) {
      this.#fail(new AccordError("The message was not confirmed within a day.", 0, "/problems/expired"));
    }
    const { pending } = this.#outbox;
    this.#owner.update({ pending });
    if (pending.length === 0) {
      if (this.#isLeaving) this.#detach();
    } else if (this.#isJoined && !this.#isSending) {
      const { nonce, message, reply_to } = pending[0];
      this.#isSending = true;
      this.#outbox.countAttempt(1);
      this.#connection.send({ type: "send", channel: this.#target.channel, nonce, message, reply_to });
    }
  }

  /** @param {AccordError} error */
  #refused(error) {
    if (!mayHaveApplied(error)) this.#outbox.countAttempt(-1);
    if (!mayPass(error)) return this.#settle(error);
    this.#retryAfter(error, () => {
      this.#isSending = false;
      this.#flush();
    });
  }

  /** @param {Message | AccordError} outcome */
  #settle(outcome) {
    if (outcome instanceof AccordError) this.#fail(outcome);
    else this.#outbox.settle(outcome);
    this.#retry.clear();
    this.#failures = 0;
    this.#isSending = false;
    this.#owner.update({ error: undefined });
    this.#flush();
  }

  /** @param {AccordError} error */
  #fail(error, staysSaved = false) {
    const outcome = this.#outbox.isInDoubt ? withKey(error, this.#outbox.pending[0].nonce) : error;
    this.#owner.failed(this.#outbox.settle(outcome, staysSaved), outcome);
  }

  /**
   * @param {AccordError} error
   * @param {() => void} action
   */
  #retryAfter(error, action) {
    this.#owner.update({ error });
    this.#retry.set(backoffMs(++this.#failures), action);
    if (error.status >= 500 && this.#failures % FAILURES_PER_NODE === 0) this.#connection.failOver();
  }

  #reset() {
    this.#retry.clear();
    this.#attempt = undefined;
    this.#isJoined = false;
    this.#isSending = false;
    this.#owner.update({ status: "joining", pending: this.#outbox.pending });
  }

  /**
   * @param {AccordError} error
   * @param {boolean} staysSaved Whether a later session can still send what is pending.
   */
  #close(error, staysSaved) {
    while (this.#outbox.pending.length > 0) this.#fail(error, staysSaved);
    this.#owner.update({ status: "closed", error, pending: [] });
    this.#detach();
  }

  #detach() {
    const { channel } = this.#target;
    if (this.#attempt) this.#connection.send({ type: "leave", channel });
    this.#connection.routes.delete(channel);
    this.#reset();
  }
}

/**
 * An expired token is the connection's to replace, and a lost subscription is joined again.
 * @param {AccordError} error
 */
function mayPass(error) {
  return isTransient(error) || /(invalid-token|not-joined)$/.test(error.problem);
}
