// The side panel of a channel, which shows a thread, the search or the state.

import { html, nothing, repeat, unlessTyping } from "../ui/draw.js";
import { counted, reason } from "../ui/format.js";
import { failure, iconButton } from "../ui/parts.js";
import { replyView } from "./composer.js";
import { keysView } from "./keys-view.js";
import { threadMessagesView } from "./messages.js";
import { closePanel } from "./navigation.js";
import { trackScroll } from "./scroll.js";
import { searchView } from "./search-view.js";

/** @import { OpenThread, Room } from "./room.js" */

/** @param {Room} room */
export function panelView(room) {
  const { thread, panel, keys } = room;
  if (!thread && !panel) return nothing;
  const title = thread ? "Thread" : panel === "state" ? "State" : "Search";
  /** @param {KeyboardEvent} event */
  const onKey = (event) => {
    if (event.key !== "Escape" || event.isComposing || event.defaultPrevented) return;
    event.preventDefault();
    closePanel(room);
  };
  const content = () => {
    if (thread) return threadView(room, thread);
    return unlessTyping(() => (panel === "state" && keys ? keysView(room, keys) : searchView(room)));
  };
  // Keyed, so that no field or scroll position passes from one thread to the next.
  return html`
    <section class="panel" aria-label=${title} @keydown=${onKey}>
      <div class="panel-head row">
        <h2 class="grow">${title}</h2>
        ${iconButton("close", `Close ${title.toLowerCase()}`, () => closePanel(room))}
      </div>
      ${repeat([thread], (key) => key, content)}
    </section>`;
}

/**
 * @param {Room} room
 * @param {OpenThread} thread
 */
function threadView(room, thread) {
  const { seq, view, viewport } = thread;
  const { status, root, hasMore, error } = view.state;
  const count = root?.replies?.visible ?? root?.replies?.count ?? 0;
  const divider = html`<p class="day caption">${count ? counted(count, "reply", "replies") : "No replies yet"}</p>`;
  const expired = html`<p class="log-end muted">The first message of this thread is no longer kept.</p>`;
  const more = html`
    <p class="log-end">
      <button class="small" @click=${() => room.session.attempt(() => view.loadMore())}>Load more replies</button>
    </p>`;
  /** @param {Event} event */
  const onScroll = ({ target }) => trackScroll(/** @type {Element} */ (target), viewport);
  return html`
    <div class="log scroll" role="log" aria-label="Replies" aria-live="off" tabindex="0" @scroll=${onScroll}
      ?data-hides-newer=${viewport.hidesNewer}>
      ${status === "loading" ? html`<p class="log-end muted">Loading…</p>` : nothing}
      ${failure(error?.status === 410 ? "This thread is no longer kept." : reason(error ?? ""))}
      ${status === "ready" && !root && !viewport.hidesOlder ? expired : nothing}
      <div>${unlessTyping(() => threadMessagesView(room, thread, divider))}</div>
      ${hasMore && status === "ready" && !viewport.hidesNewer ? more : nothing}
    </div>
    ${replyView(room, seq, Boolean(root?.deleted))}`;
}
