// The user's conversations in all servers, the most recent first. No frame carries a preview, so the list is read
// again after a change of the memberships, and polled for edits and deletions. That wakes no channel.

import { redraw } from "../ui/draw.js";
import { reason } from "../ui/format.js";

/** @import { Membership } from "../../accord.js" */

export const INBOX_SHOWN_MAX = 1_000;
const ITEMS_PER_STEP = 50;
const REFRESH_MS = 5_000;
/** The pause between two reads, so that a busy channel does not cause a read for each message. */
const PAUSE_MS = 1_000;

/**
 * Returns the number that a channel adds to the counts of its server and of the tab's title.
 * @param {Membership} membership
 */
export function unreadWeight({ unread, muted, marked_unread }) {
  return Math.max(muted ? 0 : unread, marked_unread ? 1 : 0);
}

export class Inbox {
  hasMore = false;
  error = "";
  /** @type {import("../../accord.js").InboxItem[] | undefined} */
  #items;
  #limit = ITEMS_PER_STEP;
  #isShown = false;
  #isReading = false;
  #isStale = false;
  #session;

  /** @param {import("../session.js").Session} session */
  constructor(session) {
    this.#session = session;
    session.memberships.on("state", () => this.#refresh());
    session.poll(REFRESH_MS, () => this.#refresh());
  }

  /** The items with their current counts and flags. A channel that the user has lost disappears at once. */
  get items() {
    return this.#items?.flatMap(({ id, name, last_message, mentions = 0 }) => {
      const membership = this.#session.memberships.get(id);
      return membership ? { ...membership, name, last_message, mentions: membership.unread && mentions } : [];
    });
  }

  /** @param {boolean} isShown */
  show(isShown) {
    if (isShown === this.#isShown) return;
    this.#isShown = isShown;
    this.#items = undefined;
    this.#refresh();
  }

  showMore() {
    this.#limit = Math.min(this.#limit + ITEMS_PER_STEP, INBOX_SHOWN_MAX);
    this.#refresh();
  }

  async #refresh() {
    const { client, names } = this.#session;
    this.#isStale = true;
    if (this.#isReading) return;
    this.#isReading = true;
    while (this.#isStale && this.#isShown && !document.hidden && client.state.status !== "closed") {
      this.#isStale = false;
      try {
        const { channels, next } = await client.inbox({ limit: this.#limit });
        for (const channel of channels) names.learnAll(channel);
        [this.#items, this.hasMore, this.error] = [channels, Boolean(next), ""];
      } catch (error) {
        this.error = reason(error);
      }
      redraw();
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
    this.#isReading = false;
  }
}
