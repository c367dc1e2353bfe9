import { Channel } from "./channel.js";
import { Connection } from "./connection.js";
import { Emitter } from "./emitter.js";
import { checkArgument, checkIntegers, parseId } from "./error.js";
import { PAGE_MAX } from "./history.js";
import { Nodes } from "./nodes.js";
import { request } from "./rest.js";
import { Tokens } from "./tokens.js";

/** @import { CallOptions, ChannelInfo, ChannelOptions, ConnectionState, Options } from "./types.js" */
/** @import { RequestOptions, ServerInfo, SettingsChange } from "./types.js" */

/** Well below the delay at which timers overflow. */
const TIMING_MS_MAX = 86_400_000;
const POSITION = /^(0|[1-9]\d{0,14})(\.[1-9]\d{0,14})?$/;

/**
 * One user's connection to a cluster: one socket for all channels, to whichever node is alive.
 * @extends {Emitter<{state: ConnectionState}>}
 */
export class Accord extends Emitter {
  #settings;
  #connection;
  /** @type {Map<string, {channel: Channel, holders: number}>} */
  #open = new Map();

  /**
   * Connects at once.
   * @param {string | readonly string[]} urls The nodes, such as `https://n1.example.org`.
   * @param {Options} options
   */
  constructor(urls, options = {}) {
    super();
    const { token, cookie, shuffle = true, pingMs = 10_000, timeoutMs = 5_000 } = options;
    const username = options.username || undefined;
    // A node refuses these before the upgrade, which a browser cannot tell from a dead node.
    checkArgument(username || token || cookie, "A username, a token or a cookie is needed.");
    checkArgument(!username || /^\P{Surrogate}{1,64}$/u.test(username), "A username has 1 to 64 characters.");
    checkIntegers({ pingMs, timeoutMs }, 1, TIMING_MS_MAX);
    this.#settings = {
      ...options,
      username,
      pingMs,
      timeoutMs,
      nodes: new Nodes(shuffle),
      tokens: new Tokens(token),
    };
    this.setNodes(urls);
    this.#connection = new Connection(this.#settings, (state) => this.emit("state", state));
  }

  /** @returns {ConnectionState} Immutable; replaced at each change. */
  get state() {
    return this.#connection.state;
  }

  /**
   * Joins a channel. One that is open already is shared, with its first options, until each caller has left.
   * @param {string} serverId
   * @param {string} channelId
   * @param {ChannelOptions} [options]
   */
  channel(serverId, channelId, options = {}) {
    const [server, id] = [serverId, channelId].map(parseId);
    const { after, era, history, keep } = options;
    checkArgument(era === undefined || typeof era === "string", "era must be a string.");
    if (typeof after !== "string") checkIntegers({ after }, 0);
    else checkArgument(POSITION.test(after), 'after must be a seq or a position, such as "7.3".');
    checkIntegers({ history }, 0, PAGE_MAX);
    checkIntegers({ keep }, 1);
    const shared = this.#open.get(id);
    if (shared) {
      checkArgument(
        after === undefined && server === shared.channel.server,
        "The channel is open already; leave it first.",
      );
      shared.holders++;
      return shared.channel;
    }
    const host = {
      connection: this.#connection,
      settings: this.#settings,
      release: () => --entry.holders === 0,
      forget: () => this.#open.delete(id),
    };
    /** @type {{channel: Channel, holders: number}} */
    const entry = { channel: new Channel(host, server, id, options), holders: 1 };
    if (this.state.status !== "closed") this.#open.set(id, entry);
    return entry.channel;
  }

  /**
   * Any REST request, with the token. Tries each node up to three times; a write takes effect once.
   * @template [T=any]
   * @param {string} path Such as `/api/cluster`.
   * @param {RequestOptions} [options]
   * @returns {Promise<T>} The body, parsed if it is JSON.
   */
  request(path, options = {}) {
    return request(this.#settings, path, options);
  }

  /** @returns {Promise<ServerInfo[]>} */
  servers() {
    return this.request("/api/servers");
  }

  /**
   * @param {string} server
   * @returns {Promise<ChannelInfo[]>}
   */
  async channels(server) {
    return this.request(`${serverPath(server)}/channels`);
  }

  /**
   * @param {string} name
   * @param {CallOptions} [options]
   * @returns {Promise<ServerInfo>}
   */
  createServer(name, options) {
    return this.request("/api/servers", { ...options, body: { name } });
  }

  /**
   * @param {string} server
   * @param {string} name
   * @param {CallOptions} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async createChannel(server, name, options) {
    return this.request(`${serverPath(server)}/channels`, { ...options, body: { name } });
  }

  /**
   * @param {string} server
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<ServerInfo>}
   */
  async getServer(server, options) {
    return this.request(serverPath(server), options);
  }

  /**
   * @param {string} server
   * @param {SettingsChange} change
   * @param {CallOptions} [options]
   * @returns {Promise<ServerInfo>}
   */
  async updateServer(server, change, options) {
    return this.request(serverPath(server), { ...options, method: "PATCH", body: change });
  }

  /**
   * Deletes a server with all its channels and messages.
   * @param {string} server
   * @param {CallOptions} [options]
   */
  async deleteServer(server, options) {
    await this.request(serverPath(server), { ...options, method: "DELETE" });
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async getChannel(server, id, options) {
    return this.request(channelPath(server, id), options);
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {SettingsChange} change
   * @param {CallOptions} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async updateChannel(server, id, change, options) {
    return this.request(channelPath(server, id), { ...options, method: "PATCH", body: change });
  }

  /**
   * Deletes a channel with all its messages.
   * @param {string} server
   * @param {string} id
   * @param {CallOptions} [options]
   */
  async deleteChannel(server, id, options) {
    await this.request(channelPath(server, id), { ...options, method: "DELETE" });
  }

  /**
   * Replaces the nodes for later requests and connections.
   * @param {string | readonly string[]} urls
   */
  setNodes(urls) {
    this.#settings.nodes.set(urls);
  }

  /** Skips the wait before the next attempt to connect, or pings the node if connected. */
  retryNow() {
    this.#connection.wake();
  }

  /** Closes the socket and all channels. Pending sends are rejected, but stay in `storage`. */
  close() {
    this.#connection.close(1000, "the application closed the client");
  }
}

/** @param {string} server */
function serverPath(server) {
  return `/api/servers/${parseId(server)}`;
}

/**
 * @param {string} server
 * @param {string} id
 */
function channelPath(server, id) {
  return `${serverPath(server)}/channels/${parseId(id)}`;
}
