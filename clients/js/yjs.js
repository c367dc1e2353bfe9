// A Yjs provider. It keeps a document in a channel's state, and shares cursors through signals.

import { Awareness } from "y-protocols/awareness";
import * as Y from "yjs";
import { AccordError } from "./accord.js";
import { StateEmitter } from "./src/emitter.js";
import { checkIntegers } from "./src/error.js";
import { shareAwareness } from "./yjs/awareness.js";
import { Link } from "./yjs/link.js";
import { applyAll } from "./yjs/records.js";
import { Store } from "./yjs/store.js";

/** @import { Accord } from "./accord.js" */

/**
 * @typedef {object} ProviderOptions
 * @property {Awareness} [awareness] By default, the provider creates one.
 * @property {number} [intervalMs] The least time between two transactions. Default: 125.
 * @property {number} [leaseMs] How long to wait for another client's stalled upload. Default: 10,000.
 */

/**
 * @typedef {object} ProviderState
 * @property {"loading" | "online" | "offline" | "closed"} status `loading` until the stored document has arrived.
 * @property {boolean} isSaved Whether the cluster has every local edit.
 * @property {AccordError} [error] Why edits cannot be saved, or why the channel has closed.
 */

/**
 * @typedef {object} ProviderEvents
 * @property {ProviderState} state
 * @property {AccordError} warning A problem that does not stop the saving of edits.
 */

/** Waiting updates are merged at this number, so a long time offline costs little memory. */
const PENDING_MAX = 100;
/** The pause after a failed attempt to save. */
const RETRY_MS = 1_000;
const TIMING_MS_MAX = 3_600_000;

/** @extends {StateEmitter<ProviderState, ProviderEvents>} */
export class AccordProvider extends StateEmitter {
  #link;
  #store;
  /** @type {Uint8Array[]} The local updates that the cluster has not acknowledged, except those in flight. */
  #pending = [];
  /** Whether the document may have changes that are neither stored nor pending. */
  #mustCompare = true;
  #isRequested = false;
  #isSaving = false;
  #isCompacting = false;
  /** @type {(() => void)[]} */
  #cleanups;

  /**
   * Loads the channel's document into `doc`, and saves the content and all later edits of `doc`.
   * @param {Accord} accord
   * @param {string} server
   * @param {string} channelId
   * @param {Y.Doc} doc
   * @param {ProviderOptions} [options]
   */
  constructor(accord, server, channelId, doc, options = {}) {
    super({ status: "loading", isSaved: doc.store.clients.size === 0 });
    const { intervalMs = 125, leaseMs = 10_000 } = options;
    checkIntegers({ intervalMs, leaseMs }, 1, TIMING_MS_MAX);
    const channel = accord.channel(server, channelId, { state: true });
    /** @readonly */
    this.doc = doc;
    /** @readonly */
    this.awareness = options.awareness ?? new Awareness(doc);
    this.#link = new Link(channel, intervalMs);
    this.#store = new Store(this.#link, { leaseMs, gc: doc.gc });

    const destroy = () => this.destroy();
    doc.on("update", this.#onEdit);
    doc.on("destroy", destroy);
    this.#cleanups = [
      channel.on("values", ({ snapshot }) => {
        // After `accord recover`, the cluster may have lost edits that this client still has.
        this.#mustCompare ||= Boolean(snapshot);
        this.#receive();
      }),
      channel.on("caughtUp", () => this.#receive()),
      channel.on("state", () => this.#followChannel()),
      shareAwareness(channel, this.awareness, (error) => this.emit("warning", error)),
      () => doc.off("update", this.#onEdit),
      () => doc.off("destroy", destroy),
      () => options.awareness ?? this.awareness.destroy(),
      () => channel.leave(),
    ];
    // Another holder of the channel may have loaded the state already.
    queueMicrotask(() => this.#receive());
  }

  /**
   * Resolves once the document is loaded and every local edit is saved. It waits through outages, and rejects if
   * edits cannot be saved.
   * @returns {Promise<void>}
   */
  flush() {
    return new Promise((resolve, reject) => {
      const check = () => {
        const { status, isSaved, error } = this.state;
        if (status === "closed")
          reject(error ?? new AccordError("The provider is closed.", 0, "/problems/closed"));
        else if (error) reject(error);
        else if (isSaved && status !== "loading") resolve();
        else return;
        remove();
      };
      const remove = this.on("state", check);
      this.update({ error: undefined });
      this.#save();
      check();
    });
  }

  /** Leaves the channel. Unsaved edits remain only in the document, so call `flush` first. */
  destroy() {
    if (this.#link.isClosed) return;
    this.#link.close();
    this.update({ status: "closed" });
    for (const cleanup of this.#cleanups) cleanup();
  }

  /**
   * @param {Uint8Array} update
   * @param {unknown} origin
   */
  #onEdit = (update, origin) => {
    if (origin === this) return;
    this.#pending.push(update);
    if (this.#pending.length >= PENDING_MAX) this.#pending = [Y.mergeUpdates(this.#pending)];
    this.update({ isSaved: false });
    this.#save();
  };

  #receive() {
    if (this.#link.isClosed) return;
    const { updates, invalid } = this.#store.readNew();
    for (const key of invalid) this.#warn(`The key ${key} holds no Yjs update, and was ignored.`);
    try {
      if (updates.length > 0) Y.transact(this.doc, () => this.#apply(updates), this, false);
    } finally {
      // An observer of the application may have thrown.
      if (this.#mustCompare && this.#link.channel.isCaughtUp) this.#compare();
      this.#followChannel();
      // Another user may have made room.
      if (updates.length > 0 && this.state.error?.status === 413) this.#save();
    }
  }

  /** @param {Uint8Array[]} updates */
  #apply(updates) {
    try {
      applyAll(this.doc, updates);
    } catch (error) {
      if (updates.length === 1) this.#warn(`An update could not be applied: ${error}`);
      else for (const update of updates) this.#apply([update]);
    }
  }

  #compare() {
    this.#mustCompare = false;
    const unsaved = this.#store.findUnsaved(this.doc);
    if (unsaved) this.#pending.push(unsaved);
    if (unsaved || !this.#isSaving) this.update({ isSaved: this.#pending.length === 0 });
    this.#save();
  }

  #followChannel() {
    const { state, isCaughtUp } = this.#link.channel;
    if (state.status === "closed") {
      this.update({ error: state.error });
      return this.destroy();
    }
    const isOnline = isCaughtUp && !this.#mustCompare;
    if (this.state.status === (isOnline ? "online" : "offline")) return;
    if (isOnline) {
      this.update({ status: "online" });
      this.#save();
    } else if (this.state.status !== "loading") {
      this.update({ status: "offline" });
    }
  }

  /** Sends the pending updates, one merged update at a time. After a permanent error, it waits for another call. */
  async #save() {
    this.#isRequested = true;
    if (this.#isSaving) return;
    this.#isSaving = true;
    try {
      while (this.#isRequested && this.#pending.length > 0 && this.state.status === "online") {
        await this.#link.takeTurn();
        this.#isRequested = false;
        if (!(await this.#saveOnce())) await this.#link.sleep(RETRY_MS);
      }
    } catch (error) {
      if (!this.#link.isClosed) throw error;
    } finally {
      this.#isSaving = false;
    }
  }

  /** Returns whether the attempt succeeded. */
  async #saveOnce() {
    const update = Y.mergeUpdates(this.#pending.splice(0));
    try {
      await this.#store.save(update);
    } catch (thrown) {
      const error = toAccordError(thrown);
      if (isTransient(error)) this.#isRequested = true;
      // A later edit may have removed the cause. The next attempt decides that.
      else if (this.#pending.length === 0) this.update({ error });
      this.#pending.unshift(update);
      return false;
    }
    this.update({ error: undefined, isSaved: this.#pending.length === 0 });
    this.#compact();
    return true;
  }

  /** Runs beside the saving of edits. Only a client that has just written compacts, so readers never try. */
  async #compact() {
    if (this.#isCompacting || !this.#store.shouldCompact) return;
    this.#isCompacting = true;
    try {
      await this.#store.compact();
    } catch (thrown) {
      const error = toAccordError(thrown);
      if (!this.#link.isClosed && !isTransient(error)) this.emit("warning", error);
    }
    this.#isCompacting = false;
  }

  /** @param {string} message */
  #warn(message) {
    this.emit("warning", new AccordError(message, 0, "/problems/invalid-update"));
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
