// One user's connection, and what the page has to tell that user about it.

import { Accord, AccordError } from "../accord.js";
import { Blocks } from "./chat/blocks.js";
import { Names } from "./names.js";
import { pollWhileUsed } from "./polling.js";
import { redraw } from "./ui/draw.js";
import { duration, reason } from "./ui/format.js";
import { storage } from "./ui/storage.js";

/** @typedef {{username?: string, token?: string | (() => Promise<string>), cookie?: boolean}} Identity */

const GOING_AWAY = 1001;
const ABNORMAL = 1006;
/** A node that answers a plain request with one of these would have upgraded a WebSocket, at least to refuse it. */
const UPGRADABLE_STATUSES = [401, 403, 426];
/** A failover is over sooner, and should not flash a warning. */
const OUTAGE_MS = 1_500;
const TIMEOUT_MS = 8_000;

export class Session {
  /** The text of the page's one live region. */
  announcement = "";
  /** Why the user's last action failed. */
  error = "";
  /** What happened when the connection last moved. */
  failover = "";
  onFailover = () => {};
  names = new Names();
  blocks = new Blocks(this);
  /** Whether the cluster has members, read marks and direct conversations for this user. */
  hasMemberships = false;
  /** Whether it also has the inbox, mentions and the search in a server, which need a finalized upgrade. */
  hasInbox = false;
  /** Whether requests reach the node, but WebSockets do not. */
  isUpgradeBlocked = false;
  /** @type {number | undefined} */
  #lostAt;
  #isProbeDue = false;
  #ended = new AbortController();

  /**
   * @param {import("./site.js").Site} site
   * @param {Identity} identity
   */
  constructor(site, identity) {
    this.site = site;
    this.identity = identity;
    // Unshuffled: a window that is opened at node 2 talks to node 2.
    this.client = new Accord([...site.urls.values()], { ...identity, storage, shuffle: false });
    this.client.on("state", (state) => this.#changed(state));
    this.memberships = this.client.memberships();
    this.memberships.on("state", ({ status }) => {
      this.hasMemberships ||= status === "ready";
      if (status === "ready" && this.#isProbeDue && !this.hasInbox) this.#probeInbox();
    });
    site.onNode = () => this.client.setNodes([this.url, ...site.urls.values()]);
  }

  get url() {
    return this.client.state.node?.url ?? location.origin;
  }

  get username() {
    return this.client.state.username ?? "";
  }

  get hasOutage() {
    return this.#lostAt !== undefined && performance.now() - this.#lostAt >= OUTAGE_MS;
  }

  get usesProvider() {
    return typeof this.identity.token === "function";
  }

  get isReadOnly() {
    return Boolean(this.identity.username) && this.site.settings.anonymous === "read";
  }

  /**
   * Returns the query of a list. A guest gives a name, to see only the channels that admit this name.
   * @param {number} limit
   * @param {string} consistency
   */
  listQuery(limit, consistency) {
    const { username } = this.identity;
    return new URLSearchParams({ limit: String(limit), consistency, ...(username && { username }) });
  }

  /**
   * Returns a channel's name. That of a direct conversation lists the agent and the other users.
   * @param {{name: string, users?: readonly string[], agent?: string}} channel
   */
  nameOf({ name, users, agent }) {
    if (!users) return name;
    const others = users.filter((user) => user !== this.username).map((user) => this.names.label(user));
    return [agent ?? [], others].flat().join(", ") || `${this.names.of(this.username)} (you)`;
  }

  /** @param {string} text */
  announce(text) {
    this.announcement = text;
    redraw();
  }

  /** @param {unknown} error */
  showError(error) {
    this.error = reason(error);
    redraw();
  }

  /**
   * Runs an action of the user's, and shows why if it fails.
   * @param {() => Promise<unknown>} action
   */
  attempt(action) {
    this.showError("");
    return action().then(redraw, (error) => this.showError(error));
  }

  /**
   * Repeats a task until the session ends.
   * @param {number} intervalMs
   * @param {() => unknown} task
   */
  every(intervalMs, task) {
    const timer = setInterval(() => {
      if (this.client.state.status === "closed") clearInterval(timer);
      else task();
    }, intervalMs);
  }

  /**
   * Like `every`, but pauses while the page is hidden or idle.
   * @param {number} intervalMs
   * @param {() => unknown} task
   */
  poll(intervalMs, task) {
    pollWhileUsed(intervalMs, task, this.#ended.signal);
  }

  /**
   * Asks one node once, whereas the client's requests fail over.
   * @param {string} url
   */
  async fetch(url, method = "GET") {
    const token = this.usesProvider ? await this.site.provider?.token() : this.identity.token;
    const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
    const response = await fetch(url, { method, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) return response;
    const problem = await response.json().catch(() => ({}));
    throw new AccordError(problem.message ?? `The node answered ${response.status}.`, response.status);
  }

  /** Runs once per connection, until it succeeds. */
  async #probeInbox() {
    this.#isProbeDue = false;
    if (await this.client.inbox({ limit: 1 }).catch(() => undefined)) this.hasInbox = true;
    redraw();
  }

  /** A browser hides why a WebSocket failed, so this sends a plain request to the same path. */
  async #probeUpgrade() {
    const { username } = this.identity;
    const query = new URLSearchParams(username ? { username } : {});
    const { status } = await this.fetch(`/api/connect?${query}`).catch((error) => error);
    this.isUpgradeBlocked = UPGRADABLE_STATUSES.includes(status);
    redraw();
  }

  /** @param {import("../accord.js").ConnectionState} state */
  #changed({ status, node, previous, code, reason }) {
    if (status === "closed") this.#ended.abort();
    redraw();
    if (!node) {
      this.#lostAt ??= performance.now();
      setTimeout(redraw, OUTAGE_MS);
      if (!previous && code === ABNORMAL) this.#probeUpgrade();
      return;
    }
    // No frame announces a block. A failure keeps the old list.
    if (!this.identity.username) this.blocks.refresh().catch(() => {});
    this.#isProbeDue = true;
    const took = duration(performance.now() - (this.#lostAt ?? 0));
    this.#lostAt = undefined;
    // Without a majority the client tries all nodes again and again, and comes back to the same one.
    if (!previous || previous.id === node.id) return;
    let cause = `Lost node ${previous.id}`;
    if (code === GOING_AWAY) cause = `Node ${previous.id} shut down`;
    else if (reason?.includes("cannot serve")) cause = `Node ${previous.id} could not serve`;
    this.failover = `${cause}. Moved to node ${node.id} in ${took}.`;
    this.announce(this.failover);
    this.onFailover();
  }
}
