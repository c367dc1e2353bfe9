// The members of a channel, and the user's own membership. No frame announces other users' changes, so the shown
// channel's list is polled. That reads only the directory, and wakes no channel.

import { redraw } from "../ui/draw.js";
import { recall, remember } from "../ui/storage.js";

/** @import { Member } from "../../accord.js" */

export const MEMBERS_SHOWN_MAX = 1_000;
const MEMBERS_PER_STEP = 100;
/** The number of left channels that a tab remembers. */
const LEFT_MAX = 100;

export class Members {
  /** @type {string[] | undefined} The user names. */
  users;
  hasMore = false;
  /** @type {string[]} The members who are banned, or blocked in a direct conversation. */
  banned = [];
  #limit = MEMBERS_PER_STEP;
  #latest = 0;
  #hasBeenMember = false;
  #room;

  /** @param {import("./room.js").Room} room */
  constructor(room) {
    this.#room = room;
  }

  /** Stale by default, which works without a majority too. A failure keeps the old list. */
  async refresh(consistency = "stale") {
    const { session, channel } = this.#room;
    if (!session.hasMemberships || channel.state.status === "closed") return;
    const turn = ++this.#latest;
    /** @type {Member[] | undefined} */
    const members = await channel.request(`/members?${session.listQuery(this.#limit, consistency)}`).catch(() => {});
    if (!members || turn !== this.#latest) return;
    for (const { username, display_name } of members) session.names.learn(username, display_name);
    this.users = members.map(({ username }) => username);
    this.banned = members.filter(({ banned }) => banned).map(({ username }) => username);
    this.hasMore = members.length === this.#limit;
    redraw();
  }

  showMore() {
    this.#limit = Math.min(this.#limit + MEMBERS_PER_STEP, MEMBERS_SHOWN_MAX);
    return this.refresh();
  }

  /** Joins a public channel that the user has opened, so that it gets a badge. It does not undo a leave or removal. */
  joinOnVisit() {
    const { membership, isShown } = this.#room;
    this.#hasBeenMember ||= Boolean(membership);
    if (this.#hasBeenMember || !isShown || !this.#mayJoinQuietly || leftChannels().includes(this.#key)) return;
    this.#hasBeenMember = true;
    this.join().catch(() => {
      // The channel works without a membership. The member list offers to join.
    });
  }

  /** Joins a public channel in which the user posts. */
  joinOnPost() {
    if (this.#mayJoinQuietly) this.join().catch(() => {});
  }

  async join() {
    const { session, channel } = this.#room;
    this.#rememberLeft(false);
    await session.client.joinChannel(channel.server, channel.id);
    await this.refresh("linearizable");
  }

  async leave() {
    const { session, channel, info } = this.#room;
    await session.client.leaveChannel(channel.server, channel.id);
    if (info?.private) return;
    this.#rememberLeft(true);
    await this.refresh("linearizable");
  }

  /**
   * @param {"addMember" | "removeMember" | "block" | "unblock"} action
   * @param {string[]} users
   * @param {AbortSignal} [signal]
   */
  async change(action, users, signal) {
    const { session, channel } = this.#room;
    try {
      for (const user of users) await session.client[action](channel.server, channel.id, user, { signal });
    } finally {
      // Not awaited: the dialog that reports a failure must not wait for the list.
      this.refresh("linearizable");
    }
  }

  /** @param {string} username */
  isBlocked(username) {
    const { session, info } = this.#room;
    const isBannedHere = Boolean(info?.direct) && username !== session.username && this.banned.includes(username);
    return isBannedHere || session.blocks.has({ username });
  }

  /**
   * Until an upgrade is finalized, a block is only a ban in this conversation.
   * @param {string} user
   * @param {boolean} isBlocked
   * @param {AbortSignal} [signal]
   */
  async setBlocked(user, isBlocked, signal) {
    const { blocks } = this.#room.session;
    if (!blocks.users) return this.change(isBlocked ? "block" : "unblock", [user], signal);
    await blocks.set(user, isBlocked, signal);
    await this.refresh("linearizable");
  }

  /** A manager who looks into a private channel does not become its member. */
  get #mayJoinQuietly() {
    const { session, channel, info, membership } = this.#room;
    const isReady = session.memberships.state.status === "ready" && channel.state.status === "joined";
    return isReady && info && !info.private && !membership;
  }

  get #key() {
    return `${this.#room.channel.id}:${encodeURIComponent(this.#room.session.username)}`;
  }

  /** @param {boolean} hasLeft */
  #rememberLeft(hasLeft) {
    const others = leftChannels().filter((key) => key !== this.#key);
    remember("left", [...others, ...(hasLeft ? [this.#key] : [])].slice(-LEFT_MAX).join(" "));
  }
}

function leftChannels() {
  return recall("left").split(" ");
}
