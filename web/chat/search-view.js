// The search panel.

import { drawNow, guard, html, nothing, repeat, submitted } from "../ui/draw.js";
import { counted, minute } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { failure } from "../ui/parts.js";
import { jumpTo } from "./navigation.js";
import { snippet } from "./snippet.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */
/** @import { Search } from "./search.js" */
/** @typedef {{isRunning: boolean, error: string, results: Message[], next?: unknown}} Progress */

/** @param {Room} room */
export function searchView(room) {
  const { search } = room;
  return html`
    <form class="row" role="search" @submit=${submitted((fields) => room.find(String(fields.get("q")).trim()))}>
      <input name="q" type="search" aria-label="Search words" placeholder="Search this channel" autocomplete="off"
        enterkeyhint="search" value=${search?.query ?? ""}>
      <button>Search</button>
    </form>
    <div class="results scroll stack">
      <small role="status">${search ? summary(search) : "Finds the messages that contain all of your words."}</small>
      ${search && results(room, search)}
    </div>`;
}

/** @param {Progress} search */
export function summary({ isRunning, error, results, next }) {
  if (isRunning) return "Searching…";
  if (results.length > 0) return `${counted(results.length, "result")}${next ? " so far" : ""}, newest first`;
  if (error) return "";
  return next ? "No results in the newest messages." : "No results.";
}

/**
 * @param {Room} room
 * @param {Search} search
 */
function results(room, search) {
  /** @param {Message} message */
  const row = (message) => html`
    <li><button class="result" aria-current=${message.seq === room.target} @click=${() => jumpTo(room, message)}>
      <span class="row">
        <strong class="clip" title=${message.username}>${room.session.names.author(message)}</strong>
        <time>${minute(message.timestamp)}</time>
        ${message.thread ? html`${icon("chat")}<span class="unseen">in a thread</span>` : nothing}
      </span>
      ${snippetView(room.session, message, search.query)}
    </button></li>`;
  return html`
    <ul aria-label="Results">${repeat(search.results, ({ id }) => id, row)}</ul>
    ${failure(search.error)}${moreButton(search)}`;
}

/**
 * @param {import("../session.js").Session} session
 * @param {Message} message
 * @param {string} query
 */
export function snippetView({ blocks }, message, query) {
  if (blocks.has(message)) return html`<em class="snippet muted">Message from a blocked user</em>`;
  const parts = guard([message.message, query], () =>
    snippet(message.message, query).map((part, index) => (index % 2 ? html`<mark>${part}</mark>` : part)),
  );
  return html`<span class="snippet" dir="auto">${parts}</span>`;
}

/** @param {Progress & {loadMore(): Promise<void>}} search */
export function moreButton(search) {
  const loadMore = async () => {
    const known = document.querySelectorAll(".result").length;
    await search.loadMore();
    drawNow();
    if (!document.activeElement?.matches("body, .more")) return;
    const rows = /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll(".result, .more"));
    (rows[known] ?? rows[known - 1])?.focus();
  };
  if (!search.next) return nothing;
  return html`<button class="small more" aria-disabled=${search.isRunning} @click=${loadMore}>Search older messages</button>`;
}
