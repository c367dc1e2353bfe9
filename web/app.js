// All state of a signed-in page, and what the address selects: `#/cluster`, or `#/chat/SERVER/CHANNEL`.

import { offerFocus } from "./chat/composer.js";
import { Directory } from "./chat/directory.js";
import { Room } from "./chat/room.js";
import { Monitor } from "./cluster/monitor.js";
import { Traffic } from "./cluster/traffic.js";
import { Session } from "./session.js";
import { redraw } from "./ui/draw.js";

const ID = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/g;
/** The channels visited last stay joined, keep their drafts, and count unread messages. */
const ROOMS_MAX = 30;

export class App {
  /** @type {Map<string, Room>} By the channel's id, the least recently visited first. */
  rooms = new Map();
  /** @type {Room | undefined} */
  room;

  /**
   * @param {import("./site.js").Site} site
   * @param {import("./session.js").Identity} identity
   * @param {() => void} restart Begins a new session with the remembered name or token.
   * @param {Map<string, import("./chat/room.js").Unsent>} unsent Of the session before, by the channel's id.
   */
  constructor(site, identity, restart, unsent = new Map()) {
    this.unsent = unsent;
    this.restart = restart;
    this.session = new Session(site, identity);
    this.monitor = new Monitor(this.session);
    this.directory = new Directory(this.session, () => this.navigate());
    this.traffic = new Traffic(this.session, this.directory, this.monitor);
    this.session.onFailover = () => {
      for (const room of this.rooms.values()) room.note("swap", this.session.failover);
      this.monitor.poll();
    };
    if (site.settings.dev) this.monitor.start();
    this.navigate();
  }

  get isClusterShown() {
    return location.hash === "#/cluster";
  }

  /** Makes the state follow the address. What the address leaves out stays as it is, or is the first of its list. */
  navigate() {
    const { directory, room: before } = this;
    const selected = directory.isServerGone ? undefined : directory.server;
    const [server = selected ?? directory.servers?.[0]?.id, named] = location.hash.match(ID) ?? [];
    directory.select(server);
    if (this.isClusterShown) {
      this.monitor.start();
    } else {
      const current = before?.channel.server === server && !before?.isGone ? before?.channel : undefined;
      const channel = named ?? current?.id ?? directory.channels?.[0]?.id;
      this.room = server && channel ? this.#enter(server, channel) : undefined;
      if (this.room && !named) history.replaceState(null, "", `#/chat/${server}/${channel}`);
    }
    directory.channel = this.room?.channel.id;
    for (const room of this.rooms.values()) {
      room.describe(directory.find(room.channel.id));
      room.show(room === this.room && !this.isClusterShown);
    }
    const place = this.isClusterShown ? "Cluster" : this.room && `#${this.room.name}`;
    document.title = place ? `${place} · Accord` : "Accord";
    redraw();
    if (this.room !== before) requestAnimationFrame(offerFocus);
  }

  /** Goes from a deleted channel or server to the first one that is left. */
  async leaveDeleted() {
    await this.directory.refresh("linearizable");
    this.room = undefined;
    history.replaceState(null, "", this.isClusterShown ? "#/cluster" : "#/chat");
    this.navigate();
  }

  close() {
    this.session.client.close();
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
      const unsent = this.unsent.get(id) ?? { drafts: new Map(), refused: [] };
      this.unsent.set(id, unsent);
      room = new Room(this.session, server, id, unsent, (ms) => this.monitor.history.acknowledged(ms));
    }
    this.rooms.delete(id);
    this.rooms.set(id, room);
    for (const { channel } of [...this.rooms.values()].slice(0, -ROOMS_MAX)) {
      channel.leave();
      this.rooms.delete(channel.id);
      this.unsent.delete(channel.id);
    }
    return room;
  }
}
