// All state of a signed-in page, and what the address selects: `#/cluster`, `#/inbox`, `#/search/SERVER`,
// `#/chat/SERVER/CHANNEL`, a message of that channel, or an invitation.

import { offerFocus } from "./chat/composer.js";
import { Directory } from "./chat/directory.js";
import { Inbox, unreadWeight } from "./chat/inbox.js";
import { INVITE_PREFIX } from "./chat/invites.js";
import { parseMessageLink, showLinked } from "./chat/links.js";
import { Room } from "./chat/room.js";
import { offerSearchFocus, ServerSearch } from "./chat/server-search.js";
import { unsentTexts } from "./chat/unsent.js";
import { Monitor } from "./cluster/monitor.js";
import { Traffic } from "./cluster/traffic.js";
import { Session } from "./session.js";
import { redraw } from "./ui/draw.js";
import { focusMain, unreadText } from "./ui/parts.js";

const ID = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/g;
/** The channels visited last stay joined. */
const ROOMS_MAX = 30;
const MEMBERS_REFRESH_MS = 5_000;
/** A burst of invitations causes one refresh of the lists. */
const BURST_MS = 100;
export const VIEW_TITLES = {
  chat: "Chat",
  invitation: "Invitation",
  inbox: "Inbox",
  search: "Search",
  cluster: "Cluster",
};

export class App {
  /** @type {Map<string, Room>} By the channel's id, the least recently visited first. */
  rooms = new Map();
  /** @type {Room | undefined} */
  room;
  /** @type {ServerSearch | undefined} */
  search;
  #wasSearchShown = false;
  /** @type {Set<string> | undefined} The ids of the user's channels, once they are listed. */
  #own;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #refresh;
  /** The link to a message that is being looked up. */
  #followedLink = "";

  /**
   * @param {import("./site.js").Site} site
   * @param {import("./session.js").Identity} identity
   * @param {() => void} restart Begins a new session with the remembered name or token.
   */
  constructor(site, identity, restart) {
    this.restart = restart;
    this.session = new Session(site, identity);
    this.monitor = new Monitor(this.session);
    this.directory = new Directory(this.session, () => this.navigate());
    this.inbox = new Inbox(this.session);
    this.traffic = new Traffic(this.session, this.directory, this.monitor);
    this.session.onFailover = () => {
      for (const room of this.rooms.values()) room.note("swap", this.session.failover);
      this.monitor.poll();
    };
    this.session.client.on("state", ({ status }) => {
      if (status === "connected") unsentTexts.assignTo(identity.username ? "" : this.session.username);
    });
    this.session.memberships.on("state", (state) => this.#membershipsChanged(state));
    this.session.poll(MEMBERS_REFRESH_MS, () => this.room?.isShown && this.room.members.refresh());
    if (site.settings.dev) this.monitor.start();
    this.navigate();
  }

  /** @returns {keyof typeof VIEW_TITLES} */
  get view() {
    const { hash } = location;
    if (hash === "#/cluster") return "cluster";
    if (hash === "#/inbox") return "inbox";
    if (hash.startsWith("#/search/")) return "search";
    return hash.startsWith(INVITE_PREFIX) ? "invitation" : "chat";
  }

  /** Makes the state follow the address. What the address leaves out stays as it is, or is the first of its list. */
  navigate() {
    const { directory, view, room: before } = this;
    const selected = directory.isServerGone ? undefined : directory.server;
    const [server = selected ?? directory.servers?.[0]?.id, named] = location.hash.match(ID) ?? [];
    directory.select(server);
    this.inbox.show(view === "inbox");
    this.#showSearch(view === "search");
    if (view === "cluster") {
      this.monitor.start();
    } else if (view === "chat") {
      const current = before?.channel.server === server && !before?.isGone ? before?.channel : undefined;
      const channel = named ?? current?.id ?? directory.named[0]?.id;
      this.room = server && channel ? this.#enter(server, channel) : undefined;
      if (this.room && !named) history.replaceState(null, "", `#/chat/${server}/${channel}`);
    }
    directory.channel = this.room?.channel.id;
    for (const room of this.rooms.values()) {
      room.describe(directory.find(room.channel.id));
      room.show(room === this.room && view === "chat");
    }
    this.#updateTitle();
    redraw();
    this.#followLink();
    if (this.room === before) return;
    this.room?.members.refresh();
    requestAnimationFrame(offerFocus);
  }

  /** @param {import("./chat/server-search.js").Query | undefined} query `undefined` clears the results. */
  find(query) {
    this.search?.close();
    this.search = query && new ServerSearch(this.session.client, query);
    // The results are shown with the names of their channels.
    if (query) this.directory.refresh();
    redraw();
  }

  /**
   * Shows the direct conversation with some users or an agent.
   * @param {string} server
   * @param {string[]} users
   * @param {{agent?: string, signal?: AbortSignal}} [options]
   */
  async openDirect(server, users, options) {
    const { id } = await this.session.client.openDirect(server, users, options);
    location.hash = `#/chat/${server}/${id}`;
    focusMain();
  }

  /** Goes from a channel or server that was deleted or left to the first one that remains. */
  async leaveDeleted() {
    const { directory } = this;
    await directory.refresh("linearizable");
    // The user may have left the only channel that made this server visible.
    if (!directory.serverInfo && directory.channels?.length === 0) directory.select(undefined);
    this.room = undefined;
    history.replaceState(null, "", this.view === "cluster" ? "#/cluster" : "#/chat");
    this.navigate();
  }

  close() {
    this.session.client.close();
    document.title = "Accord";
  }

  /** @param {boolean} isShown */
  #showSearch(isShown) {
    const isOpening = isShown && !this.#wasSearchShown;
    const query = this.search?.query;
    this.#wasSearchShown = isShown;
    if (query && query.server !== this.directory.server) this.find(undefined);
    else if (isOpening) this.find(query);
    if (isOpening) requestAnimationFrame(offerSearchFocus);
  }

  /** Shows the message that the address names, and then takes it out of the address, so that the link works again. */
  async #followLink() {
    const { room } = this;
    const { hash } = location;
    const link = parseMessageLink(hash);
    if (!room || !link || hash === this.#followedLink) return;
    this.#followedLink = hash;
    const isAdmitted = await showLinked(room, link);
    if (hash === this.#followedLink) this.#followedLink = "";
    if (isAdmitted && hash === location.hash) history.replaceState(null, "", hash.slice(0, hash.lastIndexOf("/")));
  }

  /** A hidden tab draws nothing, so its title is set directly. */
  #updateTitle() {
    const unread = this.session.memberships.state.channels.reduce((sum, channel) => sum + unreadWeight(channel), 0);
    const place = this.view === "chat" ? this.room?.title : VIEW_TITLES[this.view];
    document.title = `${unread ? `(${unreadText(unread)}) ` : ""}${place ? `${place} · ` : ""}Accord`;
  }

  /** @param {import("../accord.js").MembershipsState} state */
  #membershipsChanged({ status, channels }) {
    if (status === "closed") return;
    this.#updateTitle();
    redraw();
    if (status !== "ready") return;
    const { session } = this;
    const known = this.#own;
    const added = channels.filter(({ id }) => !known?.has(id));
    if (known?.size === channels.length && added.length === 0) return this.room?.members.joinOnVisit();
    this.#own = new Set(channels.map(({ id }) => id));
    for (const channel of added) {
      session.names.learnAll(channel);
      if (!known) continue;
      const room = this.rooms.get(channel.id);
      // The channel admits the user again.
      if (room?.channel.state.status === "closed") this.rooms.delete(channel.id);
      const kind = channel.direct ? "New direct conversation: " : "New private channel: ";
      if (channel.private && !room) session.announce(kind + session.nameOf(channel));
    }
    this.navigate();
    this.room?.members.refresh();
    if (!known) return;
    this.#refresh ??= setTimeout(() => {
      this.#refresh = undefined;
      this.directory.refresh("linearizable");
    }, BURST_MS);
  }

  /**
   * @param {string} server
   * @param {string} id
   */
  #enter(server, id) {
    let room = this.rooms.get(id);
    // A channel that refused the user is tried again at the next visit.
    const isDue = room !== this.room && room?.channel.state.status === "closed";
    if (isDue || room?.channel.server !== server) {
      room?.channel.leave();
      const { session, directory } = this;
      room = new Room(session, server, id, directory.agents, (ms) => this.monitor.history.acknowledged(ms));
      // The user may have lost the whole server.
      room.channel.on(
        "state",
        ({ status, error }) => status === "closed" && error && directory.refresh("linearizable"),
      );
    }
    room.agents = this.directory.agents;
    this.rooms.delete(id);
    this.rooms.set(id, room);
    for (const { channel } of [...this.rooms.values()].slice(0, -ROOMS_MAX)) {
      channel.leave();
      this.rooms.delete(channel.id);
      unsentTexts.release(channel.id);
    }
    return room;
  }
}
