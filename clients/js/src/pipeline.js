// Sends a channel's writes in order, with many sends in flight.
//
// Invariant: a write is stored only after each earlier one is stored or has failed. A node that rejects one write
// still accepts the next, so a write goes out early only if its `follows` names the write before it. Any error
// ends the round: once all frames are answered, the next round starts again at the first write.

import { AccordError, errorOf, withKey } from "./error.js";
import { backoffMs, FAILURES_PER_NODE, mayHaveApplied, mayLackRight, mayPass, Timer } from "./retry.js";

/** @import { ServerFrame } from "./frames.js" */
/** @import { Outbox, Write } from "./outbox.js" */

/** @typedef {ServerFrame & {type: "ack"}} Ack */

/** Each ack adds one, and an error starts again at 1. A node closes a socket after 200 rejections in a burst. */
const WINDOW_FIRST = 64;
/** A node accepts 100 unacknowledged writes per channel by default, which include the appends of streams. */
const WINDOW_MAX = 90;
/** A cluster rejects `follows` until its upgrade is finalized. The client tries again after this long. */
const SERIAL_MS = 60_000;

export class Pipeline {
  #connection;
  #channel;
  #outbox;
  #owner;
  /** @type {Map<string | undefined, {write: Write, isEarly: boolean}>} The unanswered frames, by nonce. */
  #inFlight = new Map();
  /** @type {Map<Write, Ack | AccordError>} Final answers that wait for those of earlier writes. */
  #outcomes = new Map();
  /** How many of the outbox's writes this round has sent. */
  #sent = 0;
  #window = WINDOW_FIRST;
  /** @type {"paused" | "sending" | "draining" | "waiting"} */
  #phase = "paused";
  /** @type {AccordError | undefined} The error that delays the next round. */
  #cause;
  /** Counts pauses, so that a token renewal cannot start a round on a later join. */
  #pauses = 0;
  /** @type {WeakSet<Write>} Writes that were queued during a renewal. A further 403 is final. */
  #renewed = new WeakSet();
  #hasFollows = false;
  #serialUntil = 0;
  #failures = 0;
  #retry = new Timer();

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {string} channel
   * @param {Outbox} outbox
   * @param {object} owner
   * @param {(write: Write) => AccordError | undefined} owner.obstacle Why a write must not be sent.
   * @param {(write: Write, ack: Ack) => object} owner.acknowledged Returns the caller's result.
   * @param {(pending: import("./types.js").Pending, error: AccordError) => void} owner.failed
   * @param {(error?: AccordError) => void} owner.stalled Without an error, sending has recovered.
   * @param {() => void} owner.flushed
   */
  constructor(connection, channel, outbox, owner) {
    this.#connection = connection;
    this.#channel = channel;
    this.#outbox = outbox;
    this.#owner = owner;
  }

  /** @param {boolean} hasFollows Whether the node knows `follows`. An older one would ignore it. */
  resume(hasFollows) {
    this.#hasFollows = hasFollows;
    this.#startRound();
  }

  pause() {
    // The frames in flight may be why the connection ended.
    if (this.#inFlight.size > 0) this.#window = 1;
    this.#phase = "paused";
    this.#pauses++;
    this.#retry.clear();
    this.#inFlight.clear();
    // The next join may be in another era, in which an acknowledged message is lost.
    for (const [write, outcome] of this.#outcomes)
      if (!(outcome instanceof AccordError)) this.#outcomes.delete(write);
  }

  /**
   * Fails every write that has no answer.
   * @param {AccordError} error
   * @param {boolean} staysSaved Whether a later session can still send them.
   */
  close(error, staysSaved) {
    for (const write of this.#outbox.writes) {
      const outcome = this.#outcomes.get(write);
      this.#settle(write, outcome ?? error, staysSaved && !outcome);
    }
    this.pause();
  }

  /** @param {ServerFrame & {type: "ack" | "error"}} frame */
  onFrame(frame) {
    const flight = this.#inFlight.get(frame.nonce);
    if (!flight) return;
    this.#inFlight.delete(frame.nonce);
    if (frame.type === "ack") {
      this.#outcomes.set(flight.write, frame);
      this.#window = Math.min(this.#window + 1, WINDOW_MAX);
    } else {
      this.#refused(flight.write, flight.isEarly, errorOf(frame));
    }
    this.flush();
  }

  flush() {
    this.#settleAnswered();
    if (this.#phase === "draining" && this.#inFlight.size === 0) this.#endRound();
    while (this.#phase === "sending" && this.#maySendNext) this.#sendNext();
    this.#owner.flushed();
  }

  #settleAnswered() {
    for (const write of this.#outbox.writes) {
      const isNext = this.#phase === "sending" && this.#sent === 0;
      const outcome = this.#outcomes.get(write) ?? (isNext && this.#owner.obstacle(write));
      if (!outcome) return;
      this.#settle(write, outcome);
      this.#sent = Math.max(this.#sent - 1, 0);
      this.#failures = 0;
      if (this.#phase !== "paused") this.#owner.stalled();
    }
  }

  /**
   * @param {Write} write The first one.
   * @param {Ack | AccordError} outcome
   */
  #settle(write, outcome, staysSaved = false) {
    this.#outcomes.delete(write);
    if (!(outcome instanceof AccordError))
      return this.#outbox.resolve(this.#owner.acknowledged(write, outcome));
    const error =
      this.#outbox.isInDoubt(write) && !isVerdict(outcome) ? withKey(outcome, write.nonce) : outcome;
    const pending = this.#outbox.reject(error, staysSaved);
    if (pending) this.#owner.failed(pending, error);
  }

  get #maySendNext() {
    const { writes } = this.#outbox;
    const [previous, write] = [writes[this.#sent - 1], writes[this.#sent]];
    if (!write || !previous) return Boolean(write);
    if (this.#sent >= this.#window || !this.#hasFollows || Date.now() < this.#serialUntil) return false;
    if (previous.type || write.type || this.#inFlight.has(write.nonce)) return false;
    if (this.#outcomes.has(write) || this.#owner.obstacle(write)) return false;
    if (write.follows) return write.follows === previous.nonce;
    // A key that the application chose may be stored already, and then proves nothing about the writes before it.
    return this.#sent === 1 || this.#outbox.hasNewNonce(previous);
  }

  #sendNext() {
    const { writes } = this.#outbox;
    const [previous, write] = [writes[this.#sent - 1], writes[this.#sent++]];
    const { era, posted_at, follows = previous?.nonce, ...fields } = write;
    this.#inFlight.set(write.nonce, { write, isEarly: Boolean(previous) });
    this.#outbox.countAttempt(write, 1);
    this.#connection.send({ type: "send", channel: this.#channel, ...fields, follows, timestamp: posted_at });
  }

  /**
   * @param {Write} write
   * @param {boolean} isEarly Whether it was sent before its predecessor was answered.
   * @param {AccordError} error
   */
  #refused(write, isEarly, error) {
    if (!mayHaveApplied(error)) this.#outbox.countAttempt(write, -1);
    this.#phase = "draining";
    const isRenewable = mayLackRight(error) && this.#connection.mayRenewToken && !this.#renewed.has(write);
    if (isEarly && error.status === 501) {
      this.#serialUntil = Date.now() + SERIAL_MS;
    } else if (error.problem === "/problems/not-stored" && (isEarly || !write.follows)) {
      this.#window = 1;
    } else if (isRenewable || mayPass(error)) {
      this.#window = 1;
      this.#cause ??= error;
    } else {
      this.#outcomes.set(write, error);
    }
  }

  async #endRound() {
    const [cause, pauses] = [this.#cause, this.#pauses];
    if (!cause) return this.#startRound();
    this.#phase = "waiting";
    if (mayLackRight(cause)) {
      for (const write of this.#outbox.writes) this.#renewed.add(write);
      await this.#connection.renewToken();
      if (pauses === this.#pauses) this.#startRound();
      return;
    }
    this.#owner.stalled(cause);
    this.#retry.set(backoffMs(++this.#failures), () => this.#startRound());
    if (cause.status >= 500 && this.#failures % FAILURES_PER_NODE === 0) this.#connection.failOver();
  }

  #startRound() {
    this.#phase = "sending";
    this.#sent = 0;
    this.#cause = undefined;
    this.flush();
  }
}

/**
 * Whether the cluster gives this answer to every attempt of a transaction, so that no attempt took effect.
 * @param {AccordError} error
 */
function isVerdict({ problem }) {
  return /\/(version-mismatch|not-an-integer|overflow|state-full)$/.test(problem);
}
