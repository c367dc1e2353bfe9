// Writing: Enter sends, Shift+Enter breaks the line, Up edits the last message, a slash offers the agents' commands,
// and an @ offers users.

import { drawKeystroke, drawNow, html, nothing, submitted, typed } from "../ui/draw.js";
import { minute } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { failure, isSubmitKey, isTouch } from "../ui/parts.js";
import { prompt } from "../ui/prompt.js";
import { isEditable, startEdit } from "./edit.js";
import { blockNotice } from "./members-view.js";
import { completeMention } from "./mentions.js";
import { showNewest, uncoverChannel } from "./navigation.js";
import { cancelReply, replyTargetView } from "./reply.js";
import { findIn, scrollToEnd } from "./scroll.js";

/** @import { Room } from "./room.js" */

const MINUTE_MS = 60_000;
const TYPISTS_NAMED_MAX = 3;

/**
 * @param {import("../app.js").App} app
 * @param {Room} room
 */
export function composerView({ monitor }, room) {
  const { status, typing, error } = room.channel.state;
  const toNewest = html`<button class="small to-newest" @click=${() => showNewest(room)}>Jump to newest</button>`;
  const obstacle = monitor.lacksMajority
    ? "No majority of the nodes is up. Your messages wait here, and are sent when it is back."
    : error && `Still trying. ${error.message}`;
  const stalled = html`<p class="notice warn commands" role="status">${icon("clock")}${obstacle}</p>`;
  /** @type {unknown} */
  let body = [obstacle && stalled, editor(room, `Message ${room.title}`)];
  body = blockNotice(room) ?? body;
  if (room.session.isReadOnly) body = html`<p class="notice info">Guests can read here, but not write.</p>`;
  const isBlocked = room.info?.direct && error?.status === 403;
  if (status === "closed") body = failure(isBlocked ? "This conversation is closed to you." : (error?.message ?? ""));
  return html`
    <div class="composer">
      ${room.isScrolledUp || room.excerpt ? toNewest : nothing}
      <small class="typing clip">${typists(typing.map((user) => room.session.names.label(user)))}</small>
      ${body}
    </div>`;
}

/**
 * @param {Room} room
 * @param {number} thread
 * @param {boolean} isRootDeleted
 */
export function replyView(room, thread, isRootDeleted) {
  if (!room.mayWrite) return nothing;
  // A draft stays visible, so that the user can copy it.
  const isClosed = isRootDeleted && !room.draft(thread);
  const closed = html`<p class="notice info">The thread of a deleted message takes no new replies.</p>`;
  return html`<div class="composer">${isClosed ? closed : editor(room, "Reply…", thread)}</div>`;
}

/** Focuses the channel's field, unless another control has the focus. */
export function offerFocus() {
  if (document.activeElement?.matches("body, main") && !isTouch()) focusComposer();
}

/**
 * Focuses the field of the open thread, or else the channel's, on Ctrl+/ or Cmd+/.
 * @param {import("../app.js").App} app
 * @param {KeyboardEvent} event
 */
export function onComposerShortcut({ room }, event) {
  // Some layouts need Shift for a slash, and Windows reports AltGr as Ctrl+Alt.
  const isShortcut = event.key === "/" && (event.ctrlKey || event.metaKey) && !event.altKey;
  if (!isShortcut || !room?.isShown || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  /** @type {HTMLElement | null} */ (document.querySelector(".drawer:popover-open"))?.hidePopover();
  const thread = document.querySelector(".panel .composer textarea") ? room.thread?.seq : undefined;
  if (!thread) uncoverChannel(room);
  drawNow();
  focusComposer(thread);
}

/** @param {number} [thread] */
export function focusComposer(thread) {
  findIn(thread, ".composer textarea")?.focus();
}

/**
 * Draws at once, so that the field never lags behind the draft.
 * @param {Room} room
 * @param {string} text
 * @param {number} [thread]
 */
export function setDraft(room, text, thread) {
  room.setDraft(text, thread);
  drawNow();
  focusComposer(thread);
}

/**
 * @param {Room} room
 * @param {string} placeholder
 * @param {number} [thread]
 */
function editor(room, placeholder, thread) {
  const draft = room.draft(thread);
  const isBlank = !draft.trim();
  const isReply = Boolean(room.replyTarget(thread));
  /** @param {Event} event */
  const onInput = (event) => {
    // The field may have grown already, which must not count as scrolling away from the end.
    if (!thread && !room.isScrolledUp) scrollToEnd();
    room.setDraft(typed(event), thread);
    if (room.draft(thread) === "/") room.agents.refresh();
    drawKeystroke();
    if (room.draft(thread)) room.channel.sendTyping();
  };
  /** @param {KeyboardEvent} event */
  const onKey = (event) => {
    if (event.key === "Escape" && isReply && !event.isComposing) {
      event.preventDefault();
      return cancelReply(room, thread);
    }
    const [completion] = event.key === "Tab" && !event.shiftKey ? mentionSuggestions(room, draft) : [];
    if (completion) {
      event.preventDefault();
      return setDraft(room, completion.draft, thread);
    }
    const own = event.key === "ArrowUp" && !draft && lastEditable(room, thread);
    if (!own && !isSubmitKey(event)) return;
    event.preventDefault();
    if (own) startEdit(room, own, thread);
    else send(room, thread);
  };
  const later = html`
    <button type="button" class="quiet square" aria-label="Send later" title="Send later"
      ?disabled=${isBlank} @click=${() => sendLater(room)}>${icon("clock")}</button>`;
  const verb = thread ? "Send reply" : "Send";
  return html`
    ${suggestions(room, thread)}${replyTargetView(room, thread)}
    <form class="editor" @submit=${submitted(() => send(room, thread))}>
      <textarea rows="1" dir="auto" aria-label=${thread ? "Reply" : "Message"} placeholder=${placeholder}
        aria-keyshortcuts="Control+/ Meta+/" .value=${draft} @input=${onInput} @keydown=${onKey}></textarea>
      ${thread || isReply ? nothing : later}
      <button class="primary square" aria-label=${verb} title=${verb} ?disabled=${isBlank}>${icon("send")}</button>
    </form>`;
}

/**
 * @param {Room} room
 * @param {number | undefined} thread
 */
function lastEditable(room, thread) {
  const shown = thread ? room.thread?.view.state.replies : (room.excerpt?.messages ?? room.timeline);
  return shown?.findLast((message) => isEditable(room, message));
}

/**
 * @param {Room} room
 * @param {number | undefined} thread
 */
function suggestions(room, thread) {
  const draft = room.draft(thread);
  const commands = room.agents.commands
    .filter(({ name }) => draft && name.startsWith(draft))
    .map((command) => ({ ...command, draft: `${command.name} ` }));
  const [label, offers] = commands.length > 0 ? ["Commands", commands] : ["Mentions", mentionSuggestions(room, draft)];
  const buttons = offers.map(
    ({ name, description, draft }) => html`
    <button class="small" title=${description || nothing} @click=${() => setDraft(room, draft, thread)}>
      <bdi class="clip">${name}</bdi>
    </button>`,
  );
  if (buttons.length === 0) return nothing;
  return html`<div class="commands row wrap" role="group" aria-label=${label}>${buttons}</div>`;
}

/**
 * Offers the channel's members, because only they have it in their inbox.
 * @param {Room} room
 * @param {string} draft
 */
function mentionSuggestions({ session, members, info }, draft) {
  const others = (info?.users ?? members.users ?? []).filter((user) => user !== session.username);
  return session.hasInbox ? completeMention(draft, session.names, others) : [];
}

/** @param {readonly string[]} users */
function typists(users) {
  if (users.length === 0) return "";
  if (users.length > TYPISTS_NAMED_MAX) return "Several people are typing…";
  return `${new Intl.ListFormat("en").format(users)} ${users.length === 1 ? "is" : "are"} typing…`;
}

/**
 * @param {Room} room
 * @param {number | undefined} thread
 */
function send(room, thread) {
  const text = room.draft(thread).trimEnd();
  if (!text) return;
  room.send(text, thread);
  showNewest(room, thread);
  setDraft(room, "", thread);
}

/** @param {Room} room */
function sendLater(room) {
  const soon = new Date(Date.now() + 2 * MINUTE_MS);
  // The field takes local time in the form that `toISOString` gives to UTC.
  const value = new Date(Number(soon) - soon.getTimezoneOffset() * MINUTE_MS).toISOString().slice(0, 16);
  const hint = "The cluster keeps the message and posts it on time, also with this window closed.";
  const question = { title: "Send later", hint, label: "When", verb: "Schedule", type: "datetime-local", value };
  prompt(question, async (when, signal) => {
    const at = new Date(when);
    if (!(Number(at) > Date.now())) throw new Error("Choose a time in the future.");
    const text = room.draft();
    const made = await room.schedule(text.trimEnd(), at, signal);
    const done = `Scheduled for ${minute(made.deliver_at ?? at)}.`;
    room.note("clock", done);
    room.session.announce(done);
    if (room.draft() === text) setDraft(room, "");
  });
}
