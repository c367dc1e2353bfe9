// The users whom this user has blocked. The cluster refuses their direct messages, and the page folds their other ones.

import { html, redraw, repeat } from "../ui/draw.js";
import { listDialog } from "../ui/list-dialog.js";
import { personView } from "./person.js";

/** @import { Session } from "../session.js" */

export class Blocks {
  /** @type {Set<string> | undefined} Absent for a guest, and until an upgrade is finalized. */
  users;
  #latest = 0;
  #session;

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
  }

  /** @param {{username: string, agent?: string}} author */
  has({ username, agent }) {
    return !agent && Boolean(this.users?.has(username));
  }

  async refresh() {
    const turn = ++this.#latest;
    const { client, names } = this.#session;
    const users = new Set();
    /** @type {string | undefined} */
    let cursor;
    // The cluster stores at most ten pages of blocks for a user.
    do {
      const page = await client.blockedUsers({ cursor });
      for (const { username, display_name } of page.users) {
        users.add(username);
        names.learn(username, display_name);
      }
      cursor = page.next;
    } while (cursor);
    if (turn === this.#latest) this.users = users;
    redraw();
  }

  /**
   * @param {string} user
   * @param {boolean} isBlocked
   * @param {AbortSignal} [signal]
   */
  async set(user, isBlocked, signal) {
    await this.#session.client[isBlocked ? "blockUser" : "unblockUser"](user, { signal });
    await this.refresh();
  }
}

/** @param {import("../app.js").App} app */
export function openBlocksDialog(app) {
  const { session } = app;
  const { blocks } = session;
  /** @param {string} user */
  const unblock = (user) => {
    focusTitle();
    return attempt(() => blocks.set(user, false).then(() => app.room?.members.refresh("linearizable")));
  };
  /** @param {string} user */
  const row = (user) => html`
    <li class="row">
      <div class="person grow">${personView(session, user)}</div>
      <button class="small" aria-label="Unblock ${session.names.label(user)}" @click=${() => unblock(user)}>Unblock</button>
    </li>`;
  const { attempt, focusTitle } = listDialog({
    title: "Blocked users",
    hint: "They cannot send you direct messages in any server. This page folds their messages in shared channels.",
    body: () =>
      blocks.users?.size
        ? html`<ul aria-label="Blocked users">${repeat(blocks.users, (user) => user, row)}</ul>`
        : html`<p>You have blocked nobody.</p>`,
  });
  attempt(() => blocks.refresh());
}
