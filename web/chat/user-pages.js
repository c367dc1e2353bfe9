// A list of users that the cluster returns by name, read and shown one page at a time.

import { html, nothing } from "../ui/draw.js";

/** @typedef {{username: string, display_name?: string, allow?: string[], banned?: boolean}} User */

const PAGE = 50;

/**
 * @param {import("../session.js").Session} session
 * @param {string} path
 * @param {number} limit
 * @param {string} [after] The last user name of the page before.
 */
export async function readUsers(session, path, limit, after) {
  const query = session.listQuery(limit, "linearizable");
  if (after) query.set("cursor", after);
  /** @type {User[]} */
  const users = await session.client.request(`${path}?${query}`);
  for (const { username, display_name } of users) session.names.learn(username, display_name);
  return users;
}

export class UserPages {
  /** @type {User[] | undefined} The current page. */
  users;
  #hasMore = false;
  /** @type {string[]} The last user name of each page before the current one. */
  #cursors = [];
  #latest = 0;
  #session;
  #path;

  /**
   * @param {import("../session.js").Session} session
   * @param {string} path
   */
  constructor(session, path) {
    this.#session = session;
    this.#path = path;
  }

  async load(cursors = this.#cursors) {
    const turn = ++this.#latest;
    const users = await readUsers(this.#session, this.#path, PAGE + 1, cursors.at(-1));
    if (turn !== this.#latest) return;
    this.#cursors = cursors;
    this.#hasMore = users.length > PAGE;
    this.users = users.slice(0, PAGE);
  }

  /** @param {(action: () => Promise<unknown>) => unknown} attempt Runs the loading of a page, and draws it. */
  pagerView(attempt) {
    const cursors = this.#cursors;
    if (cursors.length === 0 && !this.#hasMore) return nothing;
    const previous = () => attempt(() => this.load(cursors.slice(0, -1)));
    const next = () => this.#hasMore && attempt(() => this.load([...cursors, this.users?.at(-1)?.username ?? ""]));
    return html`
      <div class="row">
        <button class="small" aria-disabled=${cursors.length === 0} @click=${previous}>Previous</button>
        <button class="small" aria-disabled=${!this.#hasMore} @click=${next}>Next</button>
      </div>`;
  }
}
