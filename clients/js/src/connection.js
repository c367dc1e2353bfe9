// Keeps one socket to some node, with a valid token, until a close code says that trying is useless.

import { asAccordError, requireGlobals } from "./error.js";
import { isUnready, withQuery } from "./rest.js";
import { backoffMs, isTransient, Timer } from "./retry.js";
import { ABNORMAL, Socket } from "./socket.js";

/** @import { ClientFrame, MeFrame, ServerFrame } from "./frames.js" */
/** @import { ConnectionState, Options } from "./types.js" */

/**
 * @typedef {Options & {
 *   nodes: import("./nodes.js").Nodes,
 *   tokens: import("./tokens.js").Tokens,
 *   reachability: import("./reachability.js").Reachability,
 *   pingMs: number,
 *   readinessMs: number,
 *   heartbeats: boolean,
 *   timeoutMs: number,
 * }} Settings
 */
/** @typedef {{onState(): void, onFrame(frame: ServerFrame): void, isReplaying: boolean, era?: string}} Route */
/**
 * @typedef {object} MeRoute
 * @property {() => void} onState
 * @property {(frame: MeFrame) => void} onFrame
 * @property {(channel: string | undefined, seq: number) => void} onHead Takes a head from a joined channel's own frames.
 * @property {() => void} onDialFailure
 */
/** @typedef {{onState(): void, onFrame(frame: ServerFrame): boolean}} MarkRoute */

/** Accord's own close codes are this plus an HTTP status. */
export const STATUS_CODES = 4000;
const BAD_REQUEST = 4400;
const UNAUTHENTICATED = 4401;
const TOO_FAST = 4429;
const FINAL_CODES = [BAD_REQUEST, 4403, 4404];
const REDIAL = "the client starts to follow the user's channels";
const ME_FRAMES = ["channel_added", "channel_removed", "read", "head"];
/** Only a connection that lasted this long resets the back-off. */
const STABLE_MS = 5_000;
/** The old token and two fresh ones: a single node may lag behind a rotation of keys. */
const REFUSALS_MAX = 3;
/** The least wait after a rate limit, and between renewals of a token. */
const PAUSE_MS = 1_000;
/**
 * A snapshot is one frame of up to 11 MiB, and the node seems silent until all of it has arrived. During a replay,
 * the timeout is therefore multiplied by these, according to how many connections in a row have ended in one.
 */
const REPLAY_TIMEOUT_FACTORS = [1, 4, 16];

export class Connection {
  /** @type {ConnectionState} */
  state;
  /** @type {Map<string | undefined, Route>} By the channel's id. */
  routes = new Map();
  /** @type {MeRoute | undefined} */
  me;
  /** @type {MarkRoute | undefined} */
  marks;
  /** @type {string[]} From the latest `hello`. */
  features = [];
  /** Whether the next socket asks for the frames of the user's memberships. */
  wantsMe = false;
  /** Whether the latest socket has asked for them. */
  hasMe = false;
  #settings;
  #onState;
  /** @type {Socket | undefined} */
  #socket;
  /** @type {string | undefined} */
  #token;
  /** @type {string | undefined} Differs from `#token` until the node has confirmed a renewal. */
  #acceptedToken;
  /** @type {Map<string | undefined, (string | undefined)[]>} The nonces of unanswered joins, by channel. */
  #joins = new Map();
  #retry = new Timer();
  #renewal = new Timer();
  #readiness = new Timer();
  #wasUnready = false;
  #isWaiting = false;
  #failures = 0;
  #refusals = 0;
  #brokenReplays = 0;

  /**
   * @param {Settings} settings
   * @param {(state: ConnectionState) => void} onState
   */
  constructor(settings, onState) {
    this.#settings = settings;
    this.#onState = onState;
    this.state = { status: "connecting", username: settings.username };
    globalThis.addEventListener?.("online", this.wake);
    globalThis.addEventListener?.("offline", this.wake);
    this.#open();
  }

  /** @param {ClientFrame} frame Dropped without a connection; channels repeat what matters. */
  send(frame) {
    if (!this.state.node) return;
    const { type, channel, nonce } = frame;
    if (type === "join") this.#joins.set(channel, [...(this.#joins.get(channel) ?? []), nonce]);
    this.#socket?.send(frame);
  }

  /** The network changed. Even `offline` is only a hint: a node on this machine stays reachable. */
  wake = () => {
    this.#failures = 0;
    if (this.#isWaiting) this.#open();
    else this.#socket?.probe();
  };

  /** Leaves a node that answers but cannot serve: it may be cut off from the others. */
  failOver() {
    if (this.#settings.nodes.urls.length > 1) this.#socket?.end(ABNORMAL, "the node cannot serve requests");
  }

  get mayRenewToken() {
    return this.#settings.tokens.isRenewable;
  }

  /**
   * Asks for a new token and offers it to the node, which checks it before it reads the next frame. Never rejects.
   * @returns {Promise<boolean>} Whether a token was offered.
   */
  async renewToken() {
    const socket = this.#socket;
    this.#settings.tokens.discard(this.#token);
    const token = await this.#settings.tokens.get().catch((error) => {
      if (!isTransient(error)) this.close(STATUS_CODES + error.status, error.message);
    });
    if (socket !== this.#socket || !token || token === this.#acceptedToken) return false;
    this.#token = token;
    this.send({ type: "auth", token });
    return true;
  }

  /** Replaces the socket with one to the same node that has `me=true`. */
  redialWithMe() {
    this.wantsMe = true;
    this.#socket?.end(1000, REDIAL);
  }

  /**
   * @param {number} code
   * @param {string} reason
   */
  close(code, reason) {
    if (this.#isClosed) return;
    globalThis.removeEventListener?.("online", this.wake);
    globalThis.removeEventListener?.("offline", this.wake);
    this.#isWaiting = false;
    this.#retry.clear();
    this.#disconnect("closed", code, reason);
    this.#socket?.end(code, reason);
  }

  get #isClosed() {
    return this.state.status === "closed";
  }

  get #isReplaying() {
    return [...this.routes.values()].some((route) => route.isReplaying);
  }

  get #timeoutMs() {
    const step = this.#isReplaying ? Math.min(this.#brokenReplays, REPLAY_TIMEOUT_FACTORS.length - 1) : 0;
    return this.#settings.timeoutMs * REPLAY_TIMEOUT_FACTORS[step];
  }

  async #open() {
    this.#isWaiting = false;
    this.#retry.clear();
    try {
      this.#token = await this.#settings.tokens.get();
      requireGlobals("WebSocket", "TextEncoder");
      if (!this.#isClosed) this.#dial(this.#settings.nodes.urls[0]);
    } catch (thrown) {
      const error = asAccordError(thrown);
      if (isTransient(error)) this.#ended(ABNORMAL, error.message);
      else this.close(error.status ? STATUS_CODES + error.status : BAD_REQUEST, error.message);
    }
  }

  /** @param {string} url */
  #dial(url) {
    // Once known, the name is always sent: one user's pending messages must not leave under another's token.
    const { username } = this.state;
    this.hasMe = this.wantsMe;
    const me = this.hasMe && { me: true, joined_heads: false };
    const query = { username, ...me, heartbeats: this.#settings.heartbeats || undefined };
    this.#socket = new Socket(
      withQuery(`${url.replace("http", "ws")}/api/connect`, query),
      this.#token,
      { pingMs: this.#settings.pingMs, timeoutMs: () => this.#timeoutMs },
      (frame) => this.#receive(frame, url),
      (code, reason) => {
        const mayLackMe = this.hasMe && !this.state.node;
        if (mayLackMe && code === UNAUTHENTICATED && !this.#token) {
          // The node may admit this guest without `me`.
          this.wantsMe = false;
          this.#socket = undefined;
          this.#open();
          return;
        }
        if (reason !== REDIAL) this.#settings.nodes.demote(url);
        if (mayLackMe && code === ABNORMAL) this.me?.onDialFailure();
        this.#ended(code, reason);
      },
    );
  }

  /**
   * @param {ServerFrame} frame
   * @param {string} url
   */
  #receive(frame, url) {
    this.#settings.reachability.onFrame();
    const isForMark = this.marks?.onFrame(frame);
    if (frame.type === "message" || frame.type === "joined") this.me?.onHead(frame.channel, frame.seq);
    if (frame.type === "hello") {
      this.features = frame.features ?? [];
      this.#wasUnready = false;
      this.#refusals = 0;
      this.#acceptedToken = this.#token;
      this.#watch(url);
      this.#retry.set(STABLE_MS, () => {
        this.#failures = 0;
      });
      this.#update({
        status: "connected",
        node: { id: frame.node, url },
        username: this.state.username ?? frame.username,
      });
    } else if (frame.type === "pong") {
      if (frame.ready !== undefined) this.#observe(!frame.ready);
    } else if (frame.type === "expiring") {
      this.#renewWithin(frame.in_ms);
    } else if (frame.type === "authenticated") {
      this.#acceptedToken = this.#token;
    } else if (ME_FRAMES.includes(frame.type)) {
      this.me?.onFrame(/** @type {any} */ (frame));
    } else if (!isForMark && !this.#answersEarlierJoin(frame)) {
      this.routes.get(frame.channel)?.onFrame(frame);
    }
  }

  /**
   * After a quick leave and join, the first `joined` answers the earlier join, whose frames begin elsewhere.
   * It has no nonce, but a node answers a channel's joins in order.
   * @param {ServerFrame} frame
   */
  #answersEarlierJoin({ type, channel, nonce }) {
    const joins = this.#joins.get(channel);
    if (!joins) return false;
    const rest = type === "joined" ? joins.slice(1) : joins.filter((other) => other !== nonce);
    if (rest.length > 0) this.#joins.set(channel, rest);
    else this.#joins.delete(channel);
    return type === "joined" && rest.length > 0;
  }

  /**
   * A node that is cut off from its peers still answers pings. With heartbeats, it reports that unasked.
   * Older nodes report it only over HTTP.
   * @param {string} url
   */
  #watch(url) {
    const { nodes, heartbeats, readinessMs, timeoutMs } = this.#settings;
    const socket = this.#socket;
    this.#readiness.set(readinessMs, async () => {
      const hasChoice = nodes.urls.length > 1;
      if (this.features.includes("readiness")) {
        if (hasChoice && !heartbeats) this.send({ type: "ping", readiness: true });
        return this.#watch(url);
      }
      const isUnreadyNow = hasChoice && (await isUnready(url, timeoutMs));
      if (socket !== this.#socket) return;
      this.#watch(url);
      this.#observe(isUnreadyNow);
    });
  }

  /**
   * Leaves a node that is not ready twice in a row. Once may be only an election.
   * @param {boolean} isUnreadyNow
   */
  #observe(isUnreadyNow) {
    if (this.#wasUnready && isUnreadyNow) this.failOver();
    this.#wasUnready = isUnreadyNow;
  }

  /**
   * Waits half of the time: a token that lives less than a minute is announced as expiring at once.
   * If the node cannot verify the new token yet, it repeats `expiring`.
   * @param {number} leftMs
   */
  #renewWithin(leftMs) {
    const socket = this.#socket;
    if (!this.mayRenewToken) return;
    this.#renewal.set(Math.max(leftMs / 2, PAUSE_MS), async () => {
      if (await this.renewToken()) return;
      // Ends at the latest when the node closes the socket of the expired token.
      if (socket === this.#socket) this.#renewWithin(leftMs / 2);
    });
  }

  /**
   * @param {number} code
   * @param {string} reason
   */
  #ended(code, reason) {
    const { nodes, tokens } = this.#settings;
    this.#socket = undefined;
    if (this.state.node) this.#brokenReplays = this.#isReplaying ? this.#brokenReplays + 1 : 0;
    this.#settings.reachability.onDisconnect();
    this.#joins.clear();
    this.#renewal.clear();
    this.#readiness.clear();
    if (FINAL_CODES.includes(code)) this.close(code, reason);
    if (code === UNAUTHENTICATED) {
      tokens.discard(this.#token);
      const mayChange = tokens.isRenewable || this.#settings.cookie;
      if (!mayChange || ++this.#refusals >= REFUSALS_MAX) this.close(code, reason);
    }
    if (this.#isClosed) return;
    // Failed attempts do not hide why the last connection ended.
    if (this.state.node || !this.state.previous) this.#disconnect("connecting", code, reason);
    const rounds = Math.floor(this.#failures++ / nodes.urls.length);
    this.#isWaiting = true;
    this.#retry.set(backoffMs(rounds) + (code === TOO_FAST ? PAUSE_MS : 0), () => this.#open());
  }

  /**
   * @param {"connecting" | "closed"} status
   * @param {number} code
   * @param {string} reason
   */
  #disconnect(status, code, reason) {
    this.#update({ status, code, reason, node: undefined, previous: this.state.node ?? this.state.previous });
  }

  /** @param {Partial<ConnectionState>} change */
  #update(change) {
    this.state = { ...this.state, ...change };
    this.marks?.onState();
    this.#onState(this.state);
    for (const route of this.routes.values()) route.onState();
    this.me?.onState();
  }
}
