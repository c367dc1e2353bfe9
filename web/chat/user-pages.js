// A list of users that the cluster returns by name, read and shown one page at a time.

import { html, nothing } from "../ui/draw.js";

/** @import { Member, PageOptions } from "../../accord.js" */

const PAGE = 50;

export class UserPages {
  /** @type {Member[] | undefined} The current page. */
  users;
  /** @type {string | undefined} */
  #next;
  /** @type {string[]} The cursors of the pages after the first, up to the current one. */
  #cursors = [];
  #latest = 0;
  #names;
  #read;

  /**
   * @param {import("../names.js").Names} names
   * @param {(options: PageOptions) => Promise<{users: Member[], next?: string}>} read
   */
  constructor(names, read) {
    this.#names = names;
    this.#read = read;
  }

  async load(cursors = this.#cursors) {
    const turn = ++this.#latest;
    const { users, next } = await this.#read({ limit: PAGE, cursor: cursors.at(-1) });
    if (turn !== this.#latest) return;
    for (const { username, display_name } of users) this.#names.learn(username, display_name);
    this.users = users;
    this.#cursors = cursors;
    this.#next = next;
  }

  /** @param {(action: () => Promise<unknown>) => unknown} attempt Runs the loading of a page, and draws it. */
  pagerView(attempt) {
    const [cursors, cursor] = [this.#cursors, this.#next];
    if (cursors.length === 0 && !cursor) return nothing;
    const previous = () => attempt(() => this.load(cursors.slice(0, -1)));
    const next = () => cursor && attempt(() => this.load([...cursors, cursor]));
    return html`
      <div class="row">
        <button class="small" aria-disabled=${cursors.length === 0} @click=${previous}>Previous</button>
        <button class="small" aria-disabled=${!cursor} @click=${next}>Next</button>
      </div>`;
  }
}
