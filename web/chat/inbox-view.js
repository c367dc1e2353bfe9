// The inbox: each conversation with its last message, its unread messages and mentions, and a menu.

import { html, nothing, repeat } from "../ui/draw.js";
import { counted, isSameDay, minute, number, time } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { menuItem, openMenu } from "../ui/menu.js";
import { failure, unreadBadge } from "../ui/parts.js";
import { INBOX_SHOWN_MAX } from "./inbox.js";
import { quote } from "./message.js";

/** @import { Membership } from "../../accord.js" */
/** @import { App } from "../app.js" */

/** @param {App} app */
export function inboxView(app) {
  const { items, hasMore, error } = app.inbox;
  const more =
    Number(items?.length) < INBOX_SHOWN_MAX
      ? html`<p><button class="small" @click=${() => app.inbox.showMore()}>Show older conversations</button></p>`
      : html`<small>These are the ${number(INBOX_SHOWN_MAX)} most recent conversations.</small>`;
  const rows = repeat(
    items ?? [],
    ({ id }) => id,
    (item) => row(app, item),
  );
  return html`
    <div class="scroll"><div class="sheet digest stack">
      ${failure(error)}
      ${items || error ? nothing : html`<p class="muted">Loading…</p>`}
      ${items?.length === 0 ? html`<p class="muted">The channels that you open and your direct messages appear here.</p>` : nothing}
      <ul aria-label="Conversations">${rows}</ul>
      ${items && hasMore ? more : nothing}
    </div></div>`;
}

/**
 * Renders the signs beside a channel's name. A muted channel shows no count.
 * @param {Pick<Membership, "unread" | "muted" | "marked_unread">} membership
 */
export function unreadSigns({ unread, muted, marked_unread }) {
  const count = muted ? 0 : unread;
  const mark = html`<span class="badge unread mark" title="Marked as unread"><span class="unseen">marked as unread</span></span>`;
  return [
    muted ? html`<span class="row" title="Muted">${icon("mute")}<span class="unseen">muted</span></span>` : nothing,
    marked_unread && !count ? mark : unreadBadge(count),
  ];
}

/**
 * @param {App} app
 * @param {NonNullable<App["inbox"]["items"]>[number]} item
 */
function row(app, item) {
  const { session, directory } = app;
  const { id, server_id, last_message, mentions } = item;
  const name = session.nameOf(item);
  const server = directory.servers?.find((known) => known.id === server_id);
  const mentionBadge = html`
    <span class="badge info"><span aria-hidden="true">@${mentions}</span><span class="unseen">${counted(mentions, "mention")}</span></span>`;
  /** @param {Event} event */
  const open = ({ currentTarget }) => openMenu(/** @type {Element} */ (currentTarget), name, menu(session, item));
  return html`
    <li class="row">
      <a class="grow" href="#/chat/${server_id}/${id}">
        <span class="row">
          ${icon(item.direct ? "chat" : item.private ? "lock" : "hash")}
          <strong class="clip"><bdi>${name}</bdi></strong><small class="grow clip"><bdi>${server?.name}</bdi></small>
          ${mentions ? mentionBadge : nothing}${unreadSigns(item)}
        </span>
        <span class="row">
          ${last_message ? [quote(app, last_message), html`<time>${when(last_message.timestamp)}</time>`] : nothing}
        </span>
      </a>
      <button class="quiet square" aria-label="Actions for ${name}" aria-haspopup="dialog" @click=${open}>${icon("more")}</button>
    </li>`;
}

/** @param {number} timestamp */
function when(timestamp) {
  return isSameDay(timestamp, Date.now()) ? time(timestamp) : minute(timestamp);
}

/**
 * @param {import("../session.js").Session} session
 * @param {Membership} membership
 */
function menu(session, { id, muted, marked_unread }) {
  /** @param {{muted?: boolean, marked_unread?: boolean}} change */
  const update = (change) => () => session.attempt(() => session.client.updateMembership(id, change));
  return [
    menuItem("mute", muted ? "Unmute" : "Mute", update({ muted: !muted })),
    menuItem(
      "inbox",
      marked_unread ? "Remove the unread mark" : "Mark as unread",
      update({ marked_unread: !marked_unread }),
    ),
  ];
}
