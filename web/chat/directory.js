// The servers, and the channels and agents of the selected one. Frames announce only changes to the user's
// memberships, so the lists are polled too.

import { AccordError } from "../../accord.js";
import { reason } from "../ui/format.js";
import { Agents } from "./agents.js";

/** @import { ChannelInfo, ServerInfo } from "../../accord.js" */

/** One page of a list: a cluster may have a million channels. A link opens any channel, listed or not. */
export const LISTED_MAX = 1_000;
const REFRESH_MS = 5_000;
const PLAYGROUND = "Playground";

export class Directory {
  /** @type {ServerInfo[] | undefined} */
  servers;
  /** @type {string | undefined} The id of the selected server. */
  server;
  /** @type {ChannelInfo[] | undefined} */
  channels;
  /** @type {string | undefined} The id of the open channel. */
  channel;
  /** Whether the selected server was deleted, never existed, or does not admit the user. */
  isServerGone = false;
  error = "";
  /** @type {ChannelInfo | undefined} The open channel, if it is beyond the end of the list. */
  #unlisted;
  #session;
  #client;
  #onChange;
  #latest = 0;
  #refreshing = Promise.resolve();
  #mayPoll = false;

  /**
   * @param {import("../session.js").Session} session
   * @param {() => void} onChange
   */
  constructor(session, onChange) {
    this.#session = session;
    this.#client = session.client;
    this.#onChange = onChange;
    this.agents = new Agents(this.#client, undefined);
    session.poll(REFRESH_MS, () => this.#mayPoll && this.refresh());
    this.refresh();
  }

  get serverInfo() {
    return this.servers?.find(({ id }) => id === this.server);
  }

  /** @param {string} channel */
  find(channel) {
    const listed = [...(this.channels ?? []), this.#unlisted].find((info) => info?.id === channel);
    const membership = this.#session.memberships.get(channel);
    // The name in a membership can be out of date, but a direct conversation has none of its own.
    return listed ?? (membership?.direct ? membership : undefined);
  }

  /** The selected server's channels without direct conversations. The user's own are included beyond the limit. */
  get named() {
    const { channels = [] } = this;
    const ids = new Set(channels.map(({ id }) => id));
    const beyond = channels.length < LISTED_MAX ? [] : this.#own.filter(({ id }) => !ids.has(id));
    return [...channels, ...beyond].filter(({ direct }) => !direct);
  }

  /** The user's direct conversations in the selected server. A hidden one is included while it is open. */
  get direct() {
    const open = this.channel && !this.#session.memberships.get(this.channel) ? this.find(this.channel) : undefined;
    return [...this.#own, ...(open ? [open] : [])].filter(({ direct }) => direct);
  }

  /** @param {string | undefined} server */
  select(server) {
    if (server === this.server) return;
    this.server = server;
    this.channels = undefined;
    this.agents = new Agents(this.#client, server);
    this.isServerGone = false;
    this.refresh();
  }

  /** Stale by default, which works without a majority too. */
  refresh(consistency = "stale") {
    this.#refreshing = this.#refresh(++this.#latest, consistency);
    return this.#refreshing;
  }

  /**
   * @param {number} turn
   * @param {string} consistency
   * @returns {Promise<void>}
   */
  async #refresh(turn, consistency) {
    this.#mayPoll = false;
    // Not awaited, because the lists must not wait for a majority.
    if (!this.agents.all) this.agents.refresh();
    const [servers, channels, unlisted] = await Promise.allSettled([
      this.#list("/api/servers", consistency),
      this.server ? this.#list(`/api/servers/${this.server}/channels`, consistency) : undefined,
      this.#readUnlisted(consistency),
    ]);
    if (this.#client.state.status === "closed") return;
    // The caller expects current lists, so it waits for the refresh that has replaced this one.
    if (turn !== this.#latest) return this.#refreshing;
    if (servers.status === "fulfilled") this.servers = servers.value;
    if (channels.status === "fulfilled") this.channels = channels.value;
    this.#unlisted = unlisted.status === "fulfilled" ? unlisted.value : undefined;
    this.isServerGone =
      channels.status === "rejected" ? [403, 404].includes(channels.reason.status) : this.#isServerHidden;
    if (this.isServerGone) this.channels = [];
    const error = [servers, channels].find((result) => result.status === "rejected")?.reason;
    this.error = reason(error ?? "");
    // Each refusal is a line in the audit log.
    this.#mayPoll = !(error instanceof AccordError && error.status === 403);
    this.#onChange();
  }

  /**
   * Finds or creates a channel to try things in. By the keys, two windows get the same one.
   * @param {string} name
   */
  async playground(name) {
    const server =
      this.servers?.find((known) => known.name === PLAYGROUND) ??
      (await this.#client.createServer(PLAYGROUND, { key: "playground" }));
    const channels = await this.#list(`/api/servers/${server.id}/channels`, "linearizable");
    const channel =
      channels.find((known) => known.name === name && !known.private) ??
      (await this.#client.createChannel(server.id, name, { key: `playground-${name}` }));
    await this.refresh("linearizable");
    return channel;
  }

  /** A server that does not admit the user is not listed, and its list of channels is empty. */
  get #isServerHidden() {
    return !this.serverInfo && Number(this.servers?.length) < LISTED_MAX && this.channels?.length === 0;
  }

  get #own() {
    return this.#session.memberships.state.channels.filter(({ server_id }) => server_id === this.server);
  }

  /**
   * @param {string} path
   * @param {string} consistency
   * @returns {Promise<ChannelInfo[]>}
   */
  #list(path, consistency) {
    return this.#client.request(`${path}?${this.#session.listQuery(LISTED_MAX, consistency)}`);
  }

  /**
   * @param {string} consistency
   * @returns {Promise<ChannelInfo> | undefined}
   */
  #readUnlisted(consistency) {
    const { server, channel, channels = [] } = this;
    if (!channel || channels.length < LISTED_MAX || channels.some(({ id }) => id === channel)) return undefined;
    return this.#client.request(`/api/servers/${server}/channels/${channel}?consistency=${consistency}`);
  }
}
