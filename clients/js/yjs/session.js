// Loads and saves a document from a provider's `connect` to its `disconnect`.
//
// Invariant: after `end`, a session neither reads nor changes the document. It keeps the channel until the earlier
// edits are saved, because the cleanup of a component cannot wait for that.

import * as Y from "yjs";
import { AccordError } from "../accord.js";
import { backgroundTimeout } from "../src/retry.js";
import { shareAwareness } from "./awareness.js";
import { Link } from "./link.js";
import { listen } from "./page.js";
import { applyAll } from "./records.js";
import { Store } from "./store.js";

/**
 * @typedef {object} Owner
 * @property {(change: {isSaved?: boolean, error?: AccordError}) => void} update
 * @property {() => void} online
 * @property {() => void} offline
 * @property {(error?: AccordError) => void} closed
 * @property {(error: AccordError) => void} warn
 */

/** Waiting updates are merged at this number, so a long time offline costs little memory. */
const PENDING_MAX = 100;
/** The pause after a failed attempt to save. */
const RETRY_MS = 1_000;
/** How long an ended session tries to save. It outlasts an outage, and frees the memory of a forgotten editor. */
const ENDING_MS_MAX = 3_600_000;

export class Session {
  #provider;
  #owner;
  #link;
  #store;
  /** @type {Uint8Array[]} The local updates that the cluster has not acknowledged, except those in flight. */
  #pending = [];
  #inFlight = 0;
  /** Whether the document may have changes that are neither stored nor pending, or pending ones that are stored. */
  #mustCompare = true;
  /** @type {AccordError | undefined} Why the pending updates cannot be saved. An edit may remove the cause. */
  #refusal;
  #isEnded = false;
  #isRequested = false;
  #isSaving = false;
  #isCompacting = false;
  #stopSharing;
  /** @type {(() => void)[]} */
  #cleanups;

  /**
   * @param {import("../accord.js").Channel} channel The session leaves it.
   * @param {{doc: Y.Doc, awareness: import("y-protocols/awareness").Awareness}} provider The origin of updates.
   * @param {{intervalMs: number, leaseMs: number}} timing
   * @param {Owner} owner
   */
  constructor(channel, provider, { intervalMs, leaseMs }, owner) {
    this.#provider = provider;
    this.#owner = owner;
    this.#link = new Link(channel, intervalMs);
    this.#store = new Store(this.#link, { leaseMs, gc: provider.doc.gc });
    this.#cleanups = [
      channel.on("values", ({ snapshot }) => {
        // After `accord recover`, the cluster may have lost edits that this client still has.
        this.#mustCompare ||= snapshot && !this.#isEnded;
        this.#receive();
      }),
      channel.on("caughtUp", () => this.#receive()),
      channel.on("state", () => this.#followChannel()),
      // A hidden page may never run again.
      listen("pagehide", () => this.#saveNow()),
      listen("visibilitychange", () => this.#saveNow()),
      () => channel.leave(),
    ];
    this.#stopSharing = shareAwareness(channel, provider, owner.warn);
    // Another holder of the channel may have loaded the state already.
    queueMicrotask(() => this.#receive());
  }

  /** @param {Uint8Array} update A change of the document that did not come from the channel. */
  add(update) {
    this.#refusal = undefined;
    this.#pending.push(update);
    if (this.#pending.length >= PENDING_MAX) this.#pending = [Y.mergeUpdates(this.#pending)];
    this.save();
  }

  /** Sends the pending updates, one merged update at a time. After a permanent error, it waits for another call. */
  async save() {
    this.#isRequested = true;
    if (this.#isSaving) return;
    this.#isSaving = true;
    try {
      while (this.#isRequested && this.#maySave) {
        await this.#link.takeTurn();
        if (!this.#maySave) break;
        this.#isRequested = false;
        if (!(await this.#saveOnce())) await this.#link.sleep(RETRY_MS);
      }
    } catch (error) {
      if (!this.#link.isClosed) throw error;
    } finally {
      this.#isSaving = false;
    }
  }

  /** Saves the edits so far, and then closes. */
  end() {
    this.#isEnded = true;
    this.#stopSharing();
    // The edits may build on earlier content that is not stored either.
    if (this.#mustCompare && this.#pending.length > 0)
      this.#pending = [Y.encodeStateAsUpdate(this.#provider.doc)];
    const expired = new AccordError("The last edits were not saved within an hour.", 0, "/problems/expired");
    const timer = backgroundTimeout(ENDING_MS_MAX, () => this.#abandon(expired));
    this.#cleanups.push(() => clearTimeout(timer));
    this.#saveNow();
    this.#closeIfDone();
  }

  close() {
    if (this.#link.isClosed) return;
    this.#link.close();
    for (const cleanup of this.#cleanups) cleanup();
  }

  get #isOnline() {
    return !this.#link.isClosed && this.#link.channel.isCaughtUp && !this.#mustCompare;
  }

  get #maySave() {
    return this.#isOnline && this.#pending.length > 0;
  }

  get #isSaved() {
    return this.#pending.length + this.#inFlight === 0;
  }

  #receive() {
    if (this.#link.isClosed) return;
    const { updates, invalid } = this.#store.readNew();
    for (const key of invalid) this.#warn(`The key ${key} holds no Yjs update, and was ignored.`);
    try {
      if (updates.length > 0 && !this.#isEnded)
        Y.transact(this.#provider.doc, () => this.#apply(updates), this.#provider, false);
    } finally {
      // An observer of the application may have thrown.
      if (this.#mustCompare && this.#link.channel.isCaughtUp) this.#compare();
      this.#followChannel();
      // Another user may have made room.
      if (updates.length > 0 && this.#refusal?.status === 413) this.save();
    }
  }

  /** @param {Uint8Array[]} updates */
  #apply(updates) {
    try {
      applyAll(this.#provider.doc, updates);
    } catch (error) {
      if (updates.length === 1) this.#warn(`An update could not be applied: ${error}`);
      else for (const update of updates) this.#apply([update]);
    }
  }

  /** Replaces the pending updates, which can be a whole stored document from a local cache, with what is new. */
  #compare() {
    if (this.#link.isClosed) return;
    this.#mustCompare = false;
    const content = this.#isEnded ? Y.mergeUpdates(this.#pending) : Y.encodeStateAsUpdate(this.#provider.doc);
    const unsaved = this.#store.findUnsaved(content);
    this.#pending = unsaved ? [unsaved] : [];
    this.#refusal = undefined;
    this.#owner.update({ error: undefined, isSaved: this.#isSaved });
    this.#closeIfDone();
  }

  #followChannel() {
    if (this.#link.isClosed) return;
    const { status, error } = this.#link.channel.state;
    if (status === "closed") return this.#isEnded ? this.#abandon(error) : this.#fail(error);
    if (this.#maySave && !this.#refusal) this.save();
    if (this.#isEnded) return;
    if (this.#isOnline) this.#owner.online();
    else this.#owner.offline();
  }

  /** @param {AccordError} [error] */
  #fail(error) {
    this.#owner.closed(error);
    this.close();
  }

  /** @param {AccordError} [error] */
  #abandon(error) {
    if (error && !this.#isSaved) this.#owner.warn(error);
    this.close();
  }

  /** A compaction is completed too, because other clients would have to wait for its lock. */
  #closeIfDone() {
    if (!this.#isEnded || this.#isCompacting || this.#inFlight > 0) return;
    if (this.#isSaved || this.#refusal) this.#abandon(this.#refusal);
  }

  /** Skips the interval. A small update is in the channel's queue when this returns. */
  #saveNow() {
    if (this.#maySave && !this.#refusal) this.#saveOnce().then(() => this.#followChannel());
  }

  /** Returns whether the attempt succeeded. */
  async #saveOnce() {
    const update = Y.mergeUpdates(this.#pending.splice(0));
    /** @type {AccordError | undefined} */
    let error;
    this.#inFlight++;
    await this.#store.save(update).catch((thrown) => {
      error = toAccordError(thrown);
    });
    this.#inFlight--;
    if (this.#link.isClosed) return false;
    if (error) this.#onFailure(update, error);
    else this.#onSuccess();
    this.#closeIfDone();
    return !error;
  }

  #onSuccess() {
    this.#refusal = undefined;
    this.#owner.update({ error: undefined, isSaved: this.#isSaved });
    if (!this.#isEnded) this.#compact();
  }

  /**
   * @param {Uint8Array} update
   * @param {AccordError} error
   */
  #onFailure(update, error) {
    // A later edit may have removed the cause. The next attempt decides that.
    if (isTransient(error) || this.#pending.length > 0) this.#isRequested = true;
    else {
      this.#refusal = error;
      this.#owner.update({ error });
    }
    this.#pending.unshift(update);
  }

  /** Runs beside the saving of edits. Only a client that has just written compacts, so readers never try. */
  async #compact() {
    if (this.#isCompacting || !this.#store.shouldCompact) return;
    this.#isCompacting = true;
    try {
      await this.#store.compact();
    } catch (thrown) {
      const error = toAccordError(thrown);
      if (!this.#link.isClosed && !isTransient(error)) this.#owner.warn(error);
    }
    this.#isCompacting = false;
    this.#closeIfDone();
  }

  /** @param {string} message */
  #warn(message) {
    this.#owner.warn(new AccordError(message, 0, "/problems/invalid-update"));
  }
}

/** @param {unknown} thrown */
function toAccordError(thrown) {
  return thrown instanceof AccordError
    ? thrown
    : new AccordError(String(thrown), 400, "/problems/invalid-update");
}

/**
 * Whether the lock was lost, the channel was recovered, or the client gave up during a long outage.
 * @param {AccordError} error
 */
function isTransient({ status }) {
  return [0, 408, 410, 412, 429, 500, 502, 503, 504, 507].includes(status);
}
