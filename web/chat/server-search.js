// The search in all channels of a server. Its results do not follow later changes, so each visit runs it again.

import { html, nothing, redraw, repeat, submitted } from "../ui/draw.js";
import { minute, reason } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { failure } from "../ui/parts.js";
import { LISTED_MAX } from "./directory.js";
import { messagePath } from "./links.js";
import { moreButton, snippetView, summary } from "./search-view.js";

/** @import { App } from "../app.js" */
/** @typedef {import("../../accord.js").Message & {channel: string}} Result */
/** @typedef {{server: string, words: string, author: string}} Query */

const PAGE = 25;

export class ServerSearch {
  isRunning = false;
  error = "";
  /** @type {Result[]} Newest first. */
  results = [];
  /** @type {string | undefined} Where the search continues. */
  next;
  #client;
  #closing = new AbortController();

  /**
   * @param {import("../../accord.js").Accord} client
   * @param {Query} query
   */
  constructor(client, query) {
    this.query = query;
    this.#client = client;
    this.loadMore();
  }

  async loadMore() {
    if (this.isRunning) return;
    this.isRunning = true;
    this.error = "";
    redraw();
    try {
      const { server, words, author } = this.query;
      const options = { author: author || undefined, cursor: this.next, limit: PAGE, signal: this.#closing.signal };
      const { messages, next } = await this.#client.search(server, words, options);
      this.results = [...this.results, ...messages];
      this.next = next;
    } catch (error) {
      this.error = reason(error);
    }
    this.isRunning = false;
    redraw();
  }

  close() {
    this.#closing.abort();
  }
}

/** Focuses the field, unless another control has the focus. */
export function offerSearchFocus() {
  if (!document.activeElement?.matches("body, main")) return;
  /** @type {HTMLElement | null} */ (document.querySelector(".digest [name=q]"))?.focus();
}

/**
 * @param {App} app
 * @param {string} server
 */
export function serverSearchView(app, server) {
  const { search, session, directory } = app;
  const { names } = session;
  const { channels = [] } = directory;
  /** @param {FormData} fields */
  const find = (fields) => {
    const [words, author] = ["q", "author"].map((name) => String(fields.get(name)).trim());
    app.find(words || author ? { server, words, author } : undefined);
  };
  // The user may have lost a channel since the search.
  const results =
    search?.results.filter(({ channel }) => channels.length >= LISTED_MAX || directory.find(channel)) ?? [];
  const rows = repeat(
    results,
    ({ channel, seq }) => `${channel}/${seq}`,
    (result) => row(app, server, result),
  );
  const hint = "Finds the messages that contain all of your words, in the channels that you can read.";
  return html`
    <div class="scroll"><div class="sheet digest stack">
      <form class="row wrap" role="search" @submit=${submitted(find)}>
        <input name="q" type="search" aria-label="Search words" placeholder="Search all channels" autocomplete="off"
          enterkeyhint="search" value=${search?.query.words ?? ""}>
        <input name="author" aria-label="Author" placeholder="From anyone" list="authors" autocomplete="off"
          autocapitalize="none" value=${search?.query.author ?? ""}>
        <datalist id="authors">${names.users.map((user) => html`<option value=${user}>${names.of(user)}</option>`)}</datalist>
        <button>Search</button>
      </form>
      <small role="status">${search ? summary({ ...search, results }) : hint}</small>
      <ul aria-label="Results">${rows}</ul>
      ${failure(search?.error ?? "")}${search ? moreButton(search) : nothing}
    </div></div>`;
}

/**
 * @param {App} app
 * @param {string} server
 * @param {Result} result
 */
function row({ session, directory, search }, server, result) {
  const info = directory.find(result.channel);
  const place = info ? `${info.direct ? "" : "#"}${session.nameOf(info)}` : "Another channel";
  return html`
    <li><a class="result" href=${messagePath(server, result.channel, result)}>
      <span class="row">
        <strong class="clip" title=${result.username}><bdi>${session.names.author(result)}</bdi></strong>
        <small class="grow clip"><bdi>${place}</bdi></small>
        ${result.thread ? html`${icon("chat")}<span class="unseen">in a thread</span>` : nothing}
        <time>${minute(result.timestamp)}</time>
      </span>
      ${snippetView(session, result, search?.query.words ?? "")}
    </a></li>`;
}
