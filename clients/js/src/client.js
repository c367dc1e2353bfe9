import { Channel } from "./channel.js";
import { Connection } from "./connection.js";
import { Emitter } from "./emitter.js";
import {
  AccordError,
  checkArgument,
  checkIntegers,
  checkText,
  checkUsers,
  parseId,
  unsupported,
} from "./error.js";
import { PAGE_MAX, SCANS_MAX } from "./history.js";
import { ReadMarks } from "./marks.js";
import { Memberships, MY_CHANNELS } from "./memberships.js";
import { Nodes } from "./nodes.js";
import { Reachability } from "./reachability.js";
import { asUser, hasId, isEmpty, listPage, pathSegment, request, withQuery } from "./rest.js";
import { checkRestrictions } from "./restrictions.js";
import { abortable } from "./retry.js";
import { Tokens } from "./tokens.js";

/** @import { CallOptions, ChannelInfo, ChannelOptions, ConnectionState, Options } from "./types.js" */
/** @import { Invite, InviteOptions, ListOptions, NewServerOptions, UserInfo } from "./types.js" */
/** @import { InboxItem, Message, Preferences } from "./types.js" */
/** @import { Quota, Retention, RetentionPreview, Usage } from "./types.js" */
/** @import { Member, NewChannelOptions, PageOptions, RequestOptions, ServerInfo, SettingsChange } from "./types.js" */

/** @typedef {{channel: Channel, link: import("./channel.js").ChannelLink, holders: number}} OpenChannel */

/** Well below the delay at which timers overflow. */
const TIMING_MS_MAX = 86_400_000;
/**
 * Presence drops a user 10 s after the last heartbeat of the user's node. A ping, its timeout of 5 s and the
 * join on another node must fit into that time.
 */
const PING_MS = 2_500;
const READINESS_MS = 10_000;
const MY_BLOCKS = "/api/me/blocks";
const POSITION = /^(0|[1-9]\d{0,14})(\.[1-9]\d{0,14})?$/;

/**
 * One user's connection to a cluster: one socket for all channels, to whichever node is alive.
 * @extends {Emitter<{state: ConnectionState}>}
 */
export class Accord extends Emitter {
  #settings;
  #connection;
  #marks;
  /** @type {Memberships | undefined} */
  #memberships;
  /** @type {Map<string, OpenChannel>} */
  #open = new Map();

  /**
   * Connects at once.
   * @param {string | readonly string[]} urls The nodes, such as `https://n1.example.org`.
   * @param {Options} options
   */
  constructor(urls, options = {}) {
    super();
    const { token, cookie, shuffle = true, pingMs = PING_MS, timeoutMs = 5_000 } = options;
    checkArgument(
      "at" in [] && "hasOwn" in Object,
      "This runtime lacks Array.prototype.at or Object.hasOwn (ES2022).",
    );
    const username = options.username || undefined;
    // A node refuses these before the upgrade, which a browser cannot tell from a dead node.
    checkArgument(username || token || cookie, "A username, a token or a cookie is needed.");
    const isName = token || cookie ? /^\P{Surrogate}{1,255}$/u : /^\P{Surrogate}{1,64}$/u;
    checkArgument(
      !username || isName.test(username),
      "A username has 1 to 64 characters, or 255 with a token.",
    );
    checkIntegers({ pingMs, timeoutMs }, 1, TIMING_MS_MAX);
    this.#settings = {
      ...options,
      username,
      pingMs,
      timeoutMs,
      readinessMs: options.pingMs ?? READINESS_MS,
      heartbeats: options.pingMs === undefined,
      reachability: new Reachability(),
      nodes: new Nodes(shuffle),
      tokens: new Tokens(token),
    };
    this.setNodes(urls);
    this.#connection = new Connection(this.#settings, (state) => {
      if (state.status === "closed") this.#marks.close();
      this.emit("state", state);
    });
    this.#marks = new ReadMarks(this.#settings, this.#connection);
  }

  /** @returns {ConnectionState} Immutable; replaced at each change. */
  get state() {
    return this.#connection.state;
  }

  /**
   * Joins a channel. One that is open already is shared until each caller has left, and has the most
   * `history`, `keep` and `state` that any caller asked for.
   * @param {string} serverId
   * @param {string} channelId
   * @param {ChannelOptions} [options]
   */
  channel(serverId, channelId, options = {}) {
    const [server, id] = [serverId, channelId].map(parseId);
    const { after, era, history, keep, keepReplies, state } = options;
    checkArgument(era === undefined || typeof era === "string", "era must be a string.");
    if (typeof after !== "string") checkIntegers({ after }, 0);
    else checkArgument(POSITION.test(after), 'after must be a seq or a position, such as "7.3".');
    checkIntegers({ history }, 0, PAGE_MAX);
    checkIntegers({ keep, keepReplies }, 1);
    checkArgument(state === undefined || typeof state === "boolean", "state must be true or false.");
    const shared = this.#open.get(id);
    if (shared) {
      checkArgument(
        after === undefined && server === shared.channel.server,
        "The channel is open already; leave it first.",
      );
      shared.link.widen(options);
      shared.holders++;
      return shared.channel;
    }
    const host = {
      connection: this.#connection,
      settings: this.#settings,
      marks: this.#marks,
      release: () => --entry.holders === 0,
      forget: () => this.#open.delete(id),
      isReported: () => this.state.status === "closed" && this.hasListener("state"),
      link: { widen() {} },
    };
    /** @type {OpenChannel} */
    const entry = { channel: new Channel(host, server, id, options), link: host.link, holders: 1 };
    if (this.state.status !== "closed") this.#open.set(id, entry);
    return entry.channel;
  }

  /**
   * Returns the live list of the user's channels with their unread counts. If the client is already connected,
   * the first call reconnects it once.
   */
  memberships() {
    this.#memberships ??= new Memberships(this.#settings, this.#connection, this.#marks);
    return this.#memberships;
  }

  /**
   * Lists the user's channels with their last messages, most recent first. It wakes no channel.
   * @param {PageOptions} [options] The default `limit` is 100.
   * @returns {Promise<{channels: InboxItem[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async inbox({ limit = 100, ...options } = {}) {
    const { items, next } = await listPage(
      this.#settings,
      MY_CHANNELS,
      { ...options, limit },
      { order: "recent" },
    );
    // An earlier version ignores the order.
    if (items.some((item) => item.muted === undefined)) throw unsupported();
    return { channels: items, next };
  }

  /**
   * Mutes one of the user's channels or marks it as unread, or undoes that.
   * @param {string} id The channel.
   * @param {Preferences} change
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async updateMembership(id, change, options) {
    const path = asUser(this.#settings, `${MY_CHANNELS}/${parseId(id)}`);
    await this.#call(path, isEmpty, { ...options, method: "PATCH", body: change });
  }

  /**
   * Finds the messages with all of the words in those channels of a server that admit the user, newest first.
   * @param {string} server
   * @param {string} words May be empty if there is an `author`.
   * @param {PageOptions & {author?: string}} [options] The default `limit` is 50.
   * @returns {Promise<{messages: (Message & {channel: string})[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async search(server, words, { author, limit = 50, cursor, signal } = {}) {
    checkText(words);
    const [path, query] = [`${serverPath(server)}/search`, { q: words.trim() || undefined, author }];
    for (let requests = 1; ; requests++) {
      const { items, next } = await listPage(this.#settings, path, { limit, cursor, signal }, query);
      if (items.length > 0 || !next || requests === SCANS_MAX) return { messages: items, next };
      cursor = next;
    }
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

  /**
   * @param {ListOptions} [options]
   * @returns {Promise<ServerInfo[]>}
   */
  servers(options) {
    return this.#list("/api/servers", {}, options);
  }

  /**
   * @param {string} server
   * @param {ListOptions} [options]
   * @returns {Promise<ChannelInfo[]>}
   */
  async channels(server, options) {
    return this.#list(`${serverPath(server)}/channels`, { username: this.#settings.username }, options);
  }

  /**
   * @param {string} name
   * @param {NewServerOptions} [options]
   * @returns {Promise<ServerInfo>}
   */
  async createServer(name, options) {
    const { membersOnly, externalId, ...call } = options ?? {};
    checkRestrictions(call, { external_id: externalId });
    const fields = { members_only: membersOnly, external_id: externalId };
    return checkApplied(
      await this.#call("/api/servers", hasId, { ...call, body: { name, ...fields } }),
      fields,
    );
  }

  /**
   * @param {string} server
   * @param {string} name
   * @param {NewChannelOptions} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async createChannel(server, name, options) {
    const path = `${serverPath(server)}/channels`;
    const { private: isPrivate = false, members = [], externalId, ...call } = options ?? {};
    const { signal } = call;
    checkArgument(typeof isPrivate === "boolean", "private must be true or false.");
    checkUsers(members);
    checkRestrictions(call, { external_id: externalId });
    const fields = { external_id: externalId };
    if (!isPrivate && members.length === 0)
      return checkApplied(await this.#call(path, hasId, { ...call, body: { name, ...fields } }), fields);
    // An older node would ignore both fields, and create a public channel. 400 and 403 concern only the list.
    await listPage(this.#settings, MY_CHANNELS, { limit: 1, signal }).catch((error) => {
      if (![400, 403].includes(error.status)) throw error.status === 404 ? unsupported() : error;
    });
    const body = { name, private: isPrivate, members, ...fields };
    return checkApplied(await this.#changeMembers(path, { ...call, body }), fields);
  }

  /**
   * Returns the one direct conversation of the user and up to nine others, and creates it if necessary.
   * @param {string} server
   * @param {readonly string[]} users
   * @param {Pick<RequestOptions, "signal"> & {agent?: string}} [options] `agent` takes part in the conversation.
   * @returns {Promise<ChannelInfo>}
   */
  async openDirect(server, users, options) {
    checkUsers(users);
    const body = { users, agent: options?.agent };
    const info = await this.#changeMembers(`${serverPath(server)}/direct`, { ...options, body });
    // An earlier version ignores the agent.
    if (body.agent && !info.agent) throw unsupported();
    return info;
  }

  /**
   * Lists a channel's members by user name.
   * @param {string} server
   * @param {string} id
   * @param {PageOptions} [options]
   * @returns {Promise<{members: Member[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async members(server, id, options = {}) {
    const { items, next } = await listPage(this.#settings, `${channelPath(server, id)}/members`, options);
    return { members: items, next };
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async addMember(server, id, user, options) {
    await this.#changeMembers(userPath(`${channelPath(server, id)}/members`, user), {
      ...options,
      method: "PUT",
    });
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async removeMember(server, id, user, options) {
    await this.#changeMembers(userPath(`${channelPath(server, id)}/members`, user), {
      ...options,
      method: "DELETE",
    });
  }

  /**
   * Makes the user a member of a public channel, which gives it an unread count.
   * @param {string} server
   * @param {string} id
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async joinChannel(server, id, options) {
    await this.addMember(server, id, await this.#username(options?.signal), options);
  }

  /**
   * Ends the user's membership. A direct conversation is only hidden until its next message.
   * @param {string} server
   * @param {string} id
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async leaveChannel(server, id, options) {
    await this.removeMember(server, id, await this.#username(options?.signal), options);
  }

  /**
   * Blocks the other user of a direct conversation of two.
   * @param {string} server
   * @param {string} id
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async block(server, id, user, options) {
    await this.#changeMembers(userPath(`${channelPath(server, id)}/bans`, user), {
      ...options,
      method: "PUT",
    });
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async unblock(server, id, user, options) {
    await this.#changeMembers(userPath(`${channelPath(server, id)}/bans`, user), {
      ...options,
      method: "DELETE",
    });
  }

  /**
   * Blocks a user in all servers.
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async blockUser(user, options) {
    await this.#changeMembers(userPath(MY_BLOCKS, user), { ...options, method: "PUT" });
  }

  /**
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async unblockUser(user, options) {
    await this.#changeMembers(userPath(MY_BLOCKS, user), { ...options, method: "DELETE" });
  }

  /**
   * Lists the users whom the user has blocked, by name.
   * @param {PageOptions} [options]
   * @returns {Promise<{users: UserInfo[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async blockedUsers(options = {}) {
    const { items, next } = await listPage(this.#settings, MY_BLOCKS, options);
    return { users: items, next };
  }

  /**
   * Lists the users with a grant in a server, by name.
   * @param {string} server
   * @param {PageOptions} [options]
   * @returns {Promise<{members: Member[], next?: string}>} Pass `next` as `cursor` to continue.
   */
  async serverMembers(server, options = {}) {
    const { items, next } = await listPage(this.#settings, `${serverPath(server)}/members`, options);
    return { members: items, next };
  }

  /**
   * Gives a new member `read` and `write`. An existing member keeps their rights.
   * @param {string} server
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async addServerMember(server, user, options) {
    await this.#call(userPath(`${serverPath(server)}/members`, user), isEmpty, { ...options, method: "PUT" });
  }

  /**
   * Ends all of a user's stored access to a server and its channels.
   * @param {string} server
   * @param {string} user
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async removeServerMember(server, user, options) {
    await this.#changeMembers(userPath(`${serverPath(server)}/members`, user), {
      ...options,
      method: "DELETE",
    });
  }

  /**
   * @param {string} server
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async leaveServer(server, options) {
    await this.removeServerMember(server, await this.#username(options?.signal), options);
  }

  /**
   * Creates an invitation to a server. Only this result has its `code`.
   * @param {string} server
   * @param {InviteOptions} [options]
   * @returns {Promise<Invite & {code: string}>}
   */
  async createInvite(server, { expiresAt, usesMax, ...call } = {}) {
    const body = { expires_at: expiresAt === undefined ? undefined : Number(expiresAt), uses_max: usesMax };
    // NaN would become `null`, which sets no limit.
    checkIntegers({ expiresAt: body.expires_at, usesMax }, 1);
    checkRestrictions(call, body);
    return this.#call(`${serverPath(server)}/invites`, hasId, { ...call, body });
  }

  /**
   * Lists a server's invitations, oldest first.
   * @param {string} server
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<Invite[]>}
   */
  async invites(server, options) {
    return this.#call(`${serverPath(server)}/invites`, Array.isArray, options);
  }

  /**
   * Deletes an invitation. The users who have accepted it stay members.
   * @param {string} server
   * @param {string} id
   * @param {Pick<RequestOptions, "signal">} [options]
   */
  async deleteInvite(server, id, options) {
    await this.#call(`${serverPath(server)}/invites/${parseId(id)}`, isEmpty, {
      ...options,
      method: "DELETE",
    });
  }

  /**
   * Makes the user a member of the invitation's server, and returns that server. A repeat uses nothing up.
   * @param {string} code
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<ServerInfo>}
   */
  acceptInvite(code, options) {
    return this.#changeMembers("/api/invites/accept", { ...options, body: { code } });
  }

  /**
   * Advances the user's read mark in a channel that need not be open. It limits its own rate.
   * @param {string} server
   * @param {string} id
   * @param {number} seq
   */
  async markRead(server, id, seq) {
    checkIntegers({ seq: seq ?? -1 }, 0);
    await this.#marks.set({ id: parseId(id), path: channelPath(server, id), seq, head: 0 });
  }

  /**
   * @param {string} server
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<ServerInfo>}
   */
  async getServer(server, options) {
    return this.#call(serverPath(server), hasId, options);
  }

  /**
   * @param {string} server
   * @param {SettingsChange & {quota?: Quota | null, members_only?: boolean}} change
   *   A new quota needs `manage` in the whole cluster.
   * @param {CallOptions} [options]
   * @returns {Promise<ServerInfo>}
   */
  async updateServer(server, change, options) {
    const info = await this.#call(serverPath(server), hasId, { ...options, method: "PATCH", body: change });
    // An earlier version ignores the quota.
    if (!info.quota && Object.values(change.quota ?? {}).some(Number.isInteger)) throw unsupported();
    return checkApplied(info, { members_only: change.members_only });
  }

  /**
   * Returns the approximate size of a server.
   * @param {string} server
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<Usage>}
   */
  async getUsage(server, options) {
    return this.#call(`${serverPath(server)}/usage`, (it) => it?.channels >= 0, options);
  }

  /**
   * Deletes a server with all its channels and messages.
   * @param {string} server
   * @param {CallOptions} [options]
   */
  async deleteServer(server, options) {
    await this.#call(serverPath(server), isEmpty, { ...options, method: "DELETE" });
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {Pick<RequestOptions, "signal">} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async getChannel(server, id, options) {
    return this.#call(channelPath(server, id), hasId, options);
  }

  /**
   * @param {string} server
   * @param {string} id
   * @param {SettingsChange} change
   * @param {CallOptions} [options]
   * @returns {Promise<ChannelInfo>}
   */
  async updateChannel(server, id, change, options) {
    return this.#call(channelPath(server, id), hasId, { ...options, method: "PATCH", body: change });
  }

  /**
   * Counts the messages that a retention would delete now, and changes nothing.
   * @param {string} server
   * @param {string | undefined} id A channel, or `undefined` for the server's own retention.
   * @param {Retention | null} retention
   * @param {Pick<CallOptions, "signal">} [options]
   * @returns {Promise<RetentionPreview>}
   */
  async previewRetention(server, id, retention, { signal } = {}) {
    const path = `${id === undefined ? serverPath(server) : channelPath(server, id)}?dry_run=true`;
    const ask = (body = {}) =>
      this.#call(path, (it) => it?.dry_run || hasId(it), { signal, method: "PATCH", body });
    // An earlier version ignores `dry_run`, so the first request must be harmless.
    if (!(await ask()).dry_run) throw unsupported();
    return ask({ retention });
  }

  /**
   * Deletes a channel with all its messages.
   * @param {string} server
   * @param {string} id
   * @param {CallOptions} [options]
   */
  async deleteChannel(server, id, options) {
    await this.#call(channelPath(server, id), isEmpty, { ...options, method: "DELETE" });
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

  /**
   * @param {string} path
   * @param {import("./rest.js").Expected} isExpected
   * @param {RequestOptions} [options]
   */
  #call(path, isExpected, options = {}) {
    return request(this.#settings, path, options, isExpected);
  }

  /**
   * @param {string} path
   * @param {import("./rest.js").Query} query
   * @param {ListOptions} [options]
   */
  async #list(path, query, options) {
    const { externalId, signal } = options ?? {};
    /** @type {any[]} */
    const items = await this.#call(withQuery(path, { ...query, external_id: externalId }), Array.isArray, {
      signal,
    });
    // An earlier version ignores the parameter.
    return externalId === undefined ? items : items.filter((item) => item.external_id === externalId);
  }

  /**
   * @param {string} path
   * @param {RequestOptions} options
   */
  async #changeMembers(path, options) {
    const answer = await this.#call(asUser(this.#settings, path), options.body ? hasId : isEmpty, options);
    this.#marks.invalidate();
    return answer;
  }

  /**
   * Waits for the first connection if only the token names the user.
   * @param {AbortSignal} [signal]
   */
  async #username(signal = new AbortController().signal) {
    while (!this.state.username) {
      const { status, reason } = this.state;
      if (status === "closed") throw new AccordError(`Closed: ${reason}`, 0, "/problems/closed");
      let remove = () => {};
      const changed = new Promise((resolve) => {
        remove = this.on("state", resolve);
      });
      await abortable(changed, signal).finally(remove);
    }
    return this.state.username;
  }
}

/**
 * Returns a server or channel, unless a node of an earlier version has ignored one of the fields.
 * @param {any} info
 * @param {Record<string, unknown>} fields
 */
function checkApplied(info, fields) {
  if (Object.entries(fields).some(([name, value]) => value && !info[name])) throw unsupported();
  return info;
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

/**
 * @param {string} list The path of a list of users.
 * @param {string} user
 */
function userPath(list, user) {
  checkUsers([user]);
  return `${list}/${pathSegment(user)}`;
}
