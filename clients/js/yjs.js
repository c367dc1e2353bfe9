// A Yjs provider. It keeps a document in a channel's state, and shares cursors through signals.
//
// Editor bindings are written for y-websocket, so this has the same members and events, in the same order.

import { Awareness } from "y-protocols/awareness";
import { AccordError } from "./accord.js";
import { StateEmitter } from "./src/emitter.js";
import { checkIntegers, parseId } from "./src/error.js";
import { Session } from "./yjs/session.js";

/** @import * as Y from "yjs" */
/** @import { Accord, ConnectionState } from "./accord.js" */

/**
 * @typedef {object} ProviderOptions
 * @property {boolean} [connect] With `false`, nothing is loaded or saved until `connect` is called.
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

/** @typedef {{code: number, reason: string}} CloseReason */

/**
 * @typedef {{
 *   state: ProviderState,
 *   warning: AccordError,
 *   status: {status: "connecting" | "connected" | "disconnected"},
 *   sync: boolean,
 *   synced: boolean,
 *   "connection-close": CloseReason | null,
 *   "connection-error": AccordError,
 *   closed: CloseReason,
 * }} ProviderEvents
 */

/**
 * @template {keyof ProviderEvents} Name
 * @typedef {(value: ProviderEvents[Name], provider: AccordProvider) => void} ProviderListener Only the events
 *   `connection-close`, `connection-error` and `closed` pass the provider.
 */

const TIMING_MS_MAX = 3_600_000;
/** Accord's close codes are this plus an HTTP status. */
const STATUS_CODES = 4000;
const ABNORMAL = 1006;

/** @extends {StateEmitter<ProviderState, ProviderEvents>} */
export class AccordProvider extends StateEmitter {
  #accord;
  #server;
  #timing;
  #ownsAwareness;
  /** @type {Session | undefined} The latest one. After `disconnect`, it may still be saving. */
  #session;
  /** @type {ProviderEvents["status"]["status"]} */
  #status = "disconnected";
  /** Whether the document was edited after `disconnect`. */
  #hasLaterEdits = false;
  #stopWatching = () => {};
  /** @type {Set<{event: string, listener: unknown, remove(): void}>} */
  #listeners = new Set();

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
    const { connect = true, intervalMs = 125, leaseMs = 10_000 } = options;
    checkIntegers({ intervalMs, leaseMs }, 1, TIMING_MS_MAX);
    this.#accord = accord;
    this.#server = parseId(server);
    this.#timing = { intervalMs, leaseMs };
    this.#ownsAwareness = !options.awareness;
    /**
     * The channel's id.
     * @readonly
     */
    this.roomname = parseId(channelId);
    /** @readonly */
    this.doc = doc;
    /** @readonly */
    this.awareness = options.awareness ?? new Awareness(doc);
    doc.on("update", this.#onEdit);
    doc.on("destroy", this.#onDestroy);
    if (connect) this.connect();
  }

  /** Whether the provider is connected, and `doc` has all that is stored. */
  get synced() {
    return this.#status === "connected";
  }

  get wsconnected() {
    return this.#status === "connected";
  }

  get wsconnecting() {
    return this.#status === "connecting";
  }

  get shouldConnect() {
    return this.#status !== "disconnected";
  }

  /**
   * @template {keyof ProviderEvents} Name
   * @param {Name} event
   * @param {ProviderListener<Name>} listener
   * @returns {() => void} Removes the listener.
   */
  on(event, listener) {
    return this.#listen(event, listener, false);
  }

  /**
   * @template {keyof ProviderEvents} Name
   * @param {Name} event
   * @param {ProviderListener<Name>} listener
   * @returns {() => void} Removes the listener.
   */
  once(event, listener) {
    return this.#listen(event, listener, true);
  }

  /**
   * @template {keyof ProviderEvents} Name
   * @param {Name} event
   * @param {ProviderListener<Name>} listener
   */
  off(event, listener) {
    for (const entry of this.#listeners)
      if (entry.event === event && entry.listener === listener) entry.remove();
  }

  /** Joins the channel. It has no effect if the provider is connected or closed. */
  connect() {
    if (this.shouldConnect || this.state.status === "closed") return;
    // The new session compares the document with the stored one, so it saves what the last one has not.
    this.#session?.close();
    const channel = this.#accord.channel(this.#server, this.roomname, { state: true });
    this.#hasLaterEdits = false;
    this.#setStatus("connecting");
    this.#stopWatching = this.#accord.on("state", (state) => this.#onConnection(state));
    this.#session = new Session(channel, this, this.#timing, {
      update: (change) => this.update(this.#hasLaterEdits ? { ...change, isSaved: false } : change),
      online: () => this.#setOnline(),
      offline: () => this.#setOffline(),
      closed: (error) => this.#onClosed(error),
      warn: (error) => this.emit("warning", error),
    });
  }

  /** Leaves the channel until `connect` is called. The edits so far are still saved. */
  disconnect() {
    this.#disconnect(null);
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
        if (status === "closed") reject(error ?? closedError());
        else if (error) reject(error);
        else if (isSaved && status !== "loading") resolve();
        else return;
        remove();
      };
      const remove = this.on("state", check);
      this.update({ error: undefined });
      this.#session?.save();
      check();
    });
  }

  /** Disconnects for good. The edits so far are still saved, unless the client is closed first. */
  destroy() {
    if (this.state.status === "closed") return;
    this.disconnect();
    this.update({ status: "closed" });
    this.doc.off("update", this.#onEdit);
    this.doc.off("destroy", this.#onDestroy);
    if (this.#ownsAwareness) this.awareness.destroy();
  }

  #onDestroy = () => this.destroy();

  /**
   * @param {Uint8Array} update
   * @param {unknown} origin
   */
  #onEdit = (update, origin) => {
    if (origin === this) return;
    this.update({ isSaved: false });
    if (this.shouldConnect) this.#session?.add(update);
    else this.#hasLaterEdits = true;
  };

  /** @param {ConnectionState} state */
  #onConnection({ status, code, reason = "" }) {
    if (status === "connecting" && code !== 1000)
      this.emit("connection-error", new AccordError(reason, 0, "/problems/unreachable"));
  }

  #setOnline() {
    if (this.#status !== "connecting") return;
    this.update({ status: "online" });
    this.#setStatus("connected");
    this.#emitSync(true);
  }

  #setOffline() {
    if (!this.synced) return;
    const { status, code = ABNORMAL, reason = "" } = this.#accord.state;
    const rejoins = { code: ABNORMAL, reason: "the channel is joined again" };
    this.#endSync(status === "connected" ? rejoins : { code, reason });
    this.#setStatus("connecting");
  }

  /** @param {AccordError} error */
  #onClosed(error = closedError()) {
    const reason = { code: error.status ? STATUS_CODES + error.status : 1000, reason: error.message };
    this.update({ error });
    this.#disconnect(reason);
    this.destroy();
    this.emit("closed", reason);
  }

  /** @param {CloseReason | null} reason */
  #disconnect(reason) {
    if (!this.shouldConnect) return;
    this.#stopWatching();
    this.#endSync(reason);
    this.#session?.end();
  }

  /** @param {CloseReason | null} reason */
  #endSync(reason) {
    this.emit("connection-close", reason);
    if (this.synced) {
      this.update({ status: "offline" });
      this.#emitSync(false);
    }
    this.#setStatus("disconnected");
  }

  /** @param {ProviderEvents["status"]["status"]} status */
  #setStatus(status) {
    this.#status = status;
    this.emit("status", { status });
  }

  /** @param {boolean} isSynced */
  #emitSync(isSynced) {
    this.emit("synced", isSynced);
    this.emit("sync", isSynced);
  }

  /**
   * @param {keyof ProviderEvents} event
   * @param {Function} listener
   * @param {boolean} isOnce
   */
  #listen(event, listener, isOnce) {
    const further = /^connection-|^closed$/.test(event) ? [this] : [];
    const stop = super.on(event, (value) => {
      if (isOnce) remove();
      listener(value, ...further);
    });
    const remove = () => {
      this.#listeners.delete(entry);
      stop();
    };
    const entry = { event, listener, remove };
    this.#listeners.add(entry);
    return remove;
  }
}

function closedError() {
  return new AccordError("The provider is closed.", 0, "/problems/closed");
}
