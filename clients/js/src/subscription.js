// The protocol of one channel: joining and resuming. Its pipeline sends the writes.
//
// Invariants: frames are accepted only from the latest join, in the cursor's era. Only a frame with a position
// moves the cursor: an ack can overtake changes. Each message is delivered once, directly after its predecessor.

import { presenceOf } from "./activity.js";
import { eraChanged } from "./appender.js";
import { isAfter, messageOf, seqOf } from "./changes.js";
import { STATUS_CODES } from "./connection.js";
import { AccordError, asAccordError, errorOf, unsupported } from "./error.js";
import { PAGE_MAX } from "./history.js";
import { isExpired, Outbox } from "./outbox.js";
import { Pipeline } from "./pipeline.js";
import { backoffMs, FAILURES_PER_NODE, mayLackRight, mayPass, randomKey, Timer } from "./retry.js";
import { Saved } from "./saved.js";

/** @import { Appender } from "./appender.js" */
/** @import { Entry, ServerFrame, StateFrame } from "./frames.js" */
/** @import { Page } from "./history.js" */
/** @import { Fields, Write } from "./outbox.js" */
/** @import { ChannelOptions, ChannelState, Message, Pending, Store } from "./types.js" */

/**
 * @typedef {object} Owner
 * @property {(query: import("./rest.js").Query) => Promise<Page>} page Reads history.
 * @property {(change: Partial<ChannelState>) => void} update
 * @property {(page: Page) => void} begin Takes the page of the `history` option.
 * @property {(frame: Entry, isNew: boolean) => void} apply `isNew` is true once for each message.
 * @property {(frame: StateFrame) => boolean} applyState False if a snapshot includes the frame.
 * @property {() => Promise<boolean>} lacksState Asks whether the cluster is too old to have key-value state.
 * @property {() => void} replayed Reports that `isReplayed` has become true.
 * @property {(frame: ServerFrame) => void} activity
 * @property {(seq: number) => void} posted Reports the acknowledgement of a message.
 * @property {(pending: Pending, error: AccordError) => void} failed
 * @property {(error: AccordError) => void} gap
 */

/** A node of an older version ignores the request for a snapshot. The client checks that after this long. */
const SNAPSHOT_WAIT_MS = 1_000;

export class Subscription {
  /** Whether everything that preceded the latest join has arrived. */
  isReplayed = false;
  /** @type {string | undefined} The position of the last frame or page. */
  cursor;
  /** The last `seq` that was delivered or skipped. It is ahead of the cursor after an ack. */
  seq = 0;
  /** @type {string | undefined} The era of the cursor. Nodes of an older version give none. */
  era;
  /** Whether the node of the latest join knows positions and changes. */
  hasPositions = false;
  /** @type {{seq: number} | undefined} The last message that was delivered. */
  #last;
  /** The highest `writtenMs` of the delivered messages. */
  #newestMs = 0;
  /** The channel's position at the latest join. */
  #joinedPos = "0";
  /** Whether the owner has the key-value state up to the cursor. */
  #hasState = false;
  /** @type {string | undefined} The era of the owner's versions. It outlasts a recovery until the next snapshot. */
  #stateEra;
  /** Whether the owner's state has only part of a transaction. A later frame completes it. */
  #isPartial = false;
  #awaitsSnapshot = false;
  #snapshotWait = new Timer();
  #connection;
  #target;
  #owner;
  #outbox = new Outbox();
  #pipeline;
  /** @type {Set<Appender>} */
  #appenders = new Set();
  #retry = new Timer();
  #failures = 0;
  /** @type {string | undefined} The nonce of the latest join on this socket. */
  #attempt;
  #isJoined = false;
  #resets = 0;
  /** Whether the token was renewed since the last successful join. A further refusal is final. */
  #hasRenewed = false;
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
    const previous = connection.routes.get(target.channel);
    // It was left but is still sending; its messages stay ahead of new ones.
    if (previous instanceof Subscription) {
      this.#outbox = previous.#outbox;
      this.#appenders = previous.#appenders;
      previous.#detach();
    }
    this.#pipeline = new Pipeline(connection, target.channel, this.#outbox, {
      obstacle: (write) => this.#obstacle(write),
      acknowledged: (write, ack) => this.#acknowledged(write, ack),
      failed: owner.failed,
      stalled: (error) => owner.update({ error }),
      flushed: () => {
        owner.update({ pending: this.#outbox.pending });
        this.#leaveIfIdle();
      },
    });
    if (target.after === undefined) return;
    this.#beginAt(String(target.after));
    this.era = target.era;
  }

  start() {
    this.#connection.routes.set(this.#target.channel, this);
    this.onState();
  }

  get isReplaying() {
    return this.#isJoined && !this.isReplayed;
  }

  /** Adds the key-value state to a subscription that began without it. */
  addState() {
    if (this.#target.state) return;
    this.#target.state = true;
    if (this.#attempt && !this.#needsHistory) this.#rejoin();
  }

  /**
   * A write that names a `seq` or a version is tied to its era, because a recovery may reuse both.
   * @param {Fields} fields
   * @param {unknown} [namesSeq]
   */
  write(fields, namesSeq = fields.seq || fields.thread || fields.supersedes) {
    let era = namesSeq ? this.era : undefined;
    if (Object.values(fields.if ?? {}).some(Boolean)) era = this.#stateEra ?? this.era;
    const answered = this.#outbox.add({ ...fields, era });
    this.#pipeline.flush();
    return answered;
  }

  /**
   * Posts a streamed message, and then lets its appender send.
   * @param {Fields} fields
   * @param {Appender} appender
   * @returns {Promise<Message>}
   */
  async open(fields, appender) {
    this.#appenders.add(appender);
    const message = await this.write({ ...fields, message: "", streaming: true });
    const current = this.#current;
    appender.seq = message.seq;
    appender.era = current.era;
    if (current.#isJoined) appender.resume(current.era);
    return message;
  }

  /** @param {Appender} appender */
  release(appender) {
    this.#appenders.delete(appender);
    this.#current.#leaveIfIdle();
  }

  /** Ends as soon as all writes and streams have ended. */
  leave() {
    this.#isLeaving = true;
    this.#pipeline.flush();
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
    if (this.#isJoined) for (const appender of this.#appenders) appender.onFrame(frame);
    switch (frame.type) {
      case "joined":
        return this.#joined(frame);
      case "left":
        if (frame.status && this.#isJoined) this.#interrupted(errorOf(frame));
        return;
      case "error":
        if (frame.nonce && frame.nonce === this.#attempt) return this.#interrupted(errorOf(frame));
        return this.#pipeline.onFrame(frame);
      case "ack":
        return this.#pipeline.onFrame(frame);
      case "message":
      case "edited":
      case "deleted":
      case "reaction":
      case "appended":
      case "trimmed":
      case "state":
        if (this.#isJoined) this.#advance(frame);
        return;
      default:
        if (this.#isJoined) this.#owner.activity(frame);
    }
  }

  /** @returns {Subscription} The one that has this one's outbox and streams now. */
  get #current() {
    const route = this.#connection.routes.get(this.#target.channel);
    return route instanceof Subscription && route.#outbox === this.#outbox ? route : this;
  }

  async #join() {
    const { server, channel, history } = this.#target;
    const nonce = randomKey();
    this.#attempt = nonce;
    if (this.#needsHistory) {
      const reading = history ? this.#owner.page({ limit: history }) : this.#findKept();
      const page = await reading.catch(asAccordError);
      if (nonce !== this.#attempt) return;
      // A request renews the token itself after a 403.
      if (page instanceof AccordError) return this.#interrupted(page, page.status !== 403);
      this.era = page.era;
      this.#last = page.messages.at(-1);
      this.#beginAt(page.pos ?? String(this.#last?.seq ?? 0));
      if (history) this.#owner.begin(page);
    }
    const { cursor, era } = this;
    // Nodes of an older version accept only a number.
    const after = cursor === undefined || cursor.includes(".") ? cursor : Number(cursor);
    this.#awaitsSnapshot = Boolean(this.#target.state) && !this.#hasState;
    const state = this.#awaitsSnapshot || undefined;
    this.#connection.send({ type: "join", server, channel, nonce, after, era, changes: true, state });
  }

  /** @param {string} pos */
  #beginAt(pos) {
    this.cursor = pos;
    this.seq = seqOf(pos);
  }

  /** Whether the cursor has to be read from the history before a join. */
  get #needsHistory() {
    return this.cursor === undefined && Boolean(this.#target.history || this.#last);
  }

  /**
   * Finds the page that ends with the last delivered message that a recovery has kept. Messages of the new
   * era were written later than all that were delivered.
   * @returns {Promise<Page>}
   */
  async #findKept() {
    const { seq } = /** @type {Message} */ (this.#last);
    /** @type {Page} */
    let page = { messages: [] };
    for (;;) {
      const before = page.messages[0]?.seq ?? seq + 1;
      page = await this.#owner.page({ limit: PAGE_MAX, before, era: page.era });
      const kept = page.messages.filter((message) => writtenMs(message) <= this.#newestMs);
      if (kept.length > 0 || page.messages.length === 0) return { era: page.era, messages: kept };
    }
  }

  /** @param {ServerFrame & {type: "joined"}} frame */
  #joined(frame) {
    const { seq, pos, era = this.era } = frame;
    // While the history is being read, this answers the join of a channel that was left.
    if (!this.#attempt || this.#needsHistory) return;
    this.era = era;
    this.#joinedPos = pos ?? String(seq);
    this.hasPositions = pos !== undefined;
    if (this.cursor === undefined) this.#beginAt(this.#joinedPos);
    this.#isJoined = true;
    this.#hasRenewed = false;
    this.#owner.update({
      status: "joined",
      era,
      pos: this.cursor,
      error: undefined,
      presence: presenceOf(frame),
      answers: [],
    });
    for (const appender of this.#appenders) appender.resume(era);
    if (this.#awaitsSnapshot) this.#waitForSnapshot(SNAPSHOT_WAIT_MS);
    this.#checkReplay();
    this.#pipeline.resume(this.hasPositions);
  }

  /** @param {number} waitMs */
  #waitForSnapshot(waitMs) {
    const attempt = this.#attempt;
    this.#snapshotWait.set(waitMs, async () => {
      const isOlder = await this.#owner.lacksState();
      if (attempt !== this.#attempt || !this.#awaitsSnapshot) return;
      if (!isOlder) return this.#waitForSnapshot(5 * SNAPSHOT_WAIT_MS);
      // No key can be written while an older node runs, so the empty state is correct.
      this.#awaitsSnapshot = false;
      this.#checkReplay();
    });
  }

  #checkReplay() {
    if (this.isReplayed || this.#awaitsSnapshot || this.#isPartial) return;
    if (isAfter(this.#joinedPos, this.cursor)) return;
    this.isReplayed = true;
    this.#owner.replayed();
  }

  #rejoin() {
    this.#connection.send({ type: "leave", channel: this.#target.channel });
    this.#reset();
    this.#join();
  }

  /** @param {Entry | StateFrame} frame */
  #advance(frame) {
    const isMessage = frame.type === "message";
    const pos = isMessage ? String(frame.seq) : frame.pos;
    const isSnapshot = frame.type === "state" && frame.snapshot;
    if (!isAfter(pos, this.cursor) && !isSnapshot) return;
    const preceding = seqOf(pos) - Number(isMessage);
    if (preceding > this.seq) {
      // The beginning is the oldest retained message. Elsewhere, a message is missing.
      if (this.cursor !== "0") return this.#rejoin();
      this.seq = preceding;
    }
    if (isAfter(pos, this.cursor)) this.cursor = pos;
    this.#failures = 0;
    if (frame.type === "state") this.#applyState(frame);
    else this.#apply(frame);
    this.#checkReplay();
  }

  /** @param {StateFrame} frame */
  #applyState(frame) {
    if (frame.snapshot && this.#target.state) {
      this.#snapshotWait.clear();
      this.#awaitsSnapshot = false;
      this.#hasState = true;
      this.#stateEra = this.era;
    }
    if (this.#target.state && this.#owner.applyState(frame)) this.#isPartial = Boolean(frame.partial);
    this.#owner.update({ pos: this.cursor });
  }

  /** @param {Entry} frame */
  #apply(frame) {
    const isNew = frame.type === "message" && frame.seq > this.seq;
    if (isNew) {
      this.seq = frame.seq;
      this.#last = frame;
      this.#newestMs = Math.max(this.#newestMs, writtenMs(frame));
    }
    this.#owner.apply(frame, isNew);
  }

  /**
   * @param {Write} write
   * @param {import("./pipeline.js").Ack} frame
   */
  #acknowledged(write, frame) {
    const { type, channel, nonce, ...answer } = frame;
    this.#failures = 0;
    if (write.type) return answer;
    // The ack of a repeated nonce has the original text, even if the message was edited or deleted since.
    const isCurrent = !this.#outbox.isRepeated(write) && frame.seq > seqOf(this.#joinedPos);
    // The message leaves `pending` and enters `messages` in one step. Its own frame still follows.
    if (isCurrent && frame.seq === this.seq + 1) this.#apply({ ...frame, type: "message" });
    this.#owner.posted(frame.seq);
    return { ...messageOf(frame), ...(frame.hint && { hint: frame.hint }) };
  }

  /** @param {AccordError} error Why the join failed, or the node ended the subscription. */
  #interrupted(error, mayRenew = true) {
    // A private channel answers 404 to a token that does not name it.
    const isRefused = mayLackRight(error) || (error.status === 404 && !this.#isJoined);
    if (isRefused && mayRenew && !this.#hasRenewed && this.#connection.mayRenewToken)
      return void this.#renew();
    if (error.status === 410) this.#skipGap(error);
    else if (!mayPass(error)) return this.#close(error, error.status === 401 || error.status === 0);
    this.#reset();
    this.#owner.update({ error });
    this.#retry.set(backoffMs(++this.#failures), () => this.#join());
    if (error.status >= 500 && this.#failures % FAILURES_PER_NODE === 0) this.#connection.failOver();
  }

  async #renew() {
    this.#reset();
    this.#hasRenewed = true;
    const resets = this.#resets;
    await this.#connection.renewToken();
    if (resets === this.#resets) this.#join();
  }

  /** @param {AccordError} error */
  #skipGap(error) {
    const isRecovery = error.problem === "/problems/era-changed";
    // The beginning is the same in every era, and after retention it is the oldest retained message.
    const isFromBeginning = isRecovery ? this.cursor === "0" && !this.seq : error.oldest !== undefined;
    this.cursor = isFromBeginning && !this.#target.history ? "0" : undefined;
    this.#hasState = false;
    if (!isRecovery) this.#last = undefined;
    if (isRecovery || !this.cursor) this.era = undefined;
    this.#owner.gap(error);
  }

  #leaveIfIdle() {
    if (this.#isLeaving && this.#outbox.writes.length + this.#appenders.size === 0) this.#detach();
  }

  /** @param {Write} write */
  #obstacle(write) {
    const { type, data, thread, follows, posted_at, streaming, era } = write;
    if (isExpired(write))
      return new AccordError("The message was not confirmed within a day.", 0, "/problems/expired");
    if (era && era !== this.era) return eraChanged();
    if (!this.hasPositions && (type || data || thread || follows || posted_at || streaming))
      return unsupported();
    if (write.supersedes && !this.#connection.features.includes("parts")) return unsupported();
  }

  #reset() {
    this.#resets++;
    this.#retry.clear();
    this.#snapshotWait.clear();
    this.isReplayed = false;
    this.#attempt = undefined;
    this.#isJoined = false;
    this.#pipeline.pause();
    for (const appender of this.#appenders) appender.pause();
    this.#owner.update({ status: "joining", isCaughtUp: false, pending: this.#outbox.pending });
  }

  /**
   * @param {AccordError} error
   * @param {boolean} staysSaved Whether a later session can still send what is pending.
   */
  #close(error, staysSaved) {
    this.#pipeline.close(error, staysSaved);
    this.#owner.update({ status: "closed", error, pending: [] });
    this.#detach();
    for (const appender of this.#appenders) appender.fail(error);
  }

  #detach() {
    const { channel } = this.#target;
    if (this.#connection.routes.get(channel) !== this) return;
    if (this.#attempt) this.#connection.send({ type: "leave", channel });
    this.#connection.routes.delete(channel);
    this.#reset();
  }
}

/**
 * Returns the time of the write. An imported message has an earlier timestamp, but a new UUIDv7.
 * @param {Message} message
 */
function writtenMs({ id = "", timestamp }) {
  return Math.max(timestamp, id[14] === "7" ? Number.parseInt(id.replace("-", ""), 16) : 0);
}
