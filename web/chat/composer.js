// Writing: Enter sends, Shift+Enter breaks the line, a slash offers the agents' commands.

import { drawNow, html, nothing, submitted, typed } from "../ui/draw.js";
import { minute } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { failure } from "../ui/parts.js";
import { prompt } from "../ui/prompt.js";
import { scrollToEnd } from "./scroll.js";

/** @import { Room } from "./room.js" */

const MINUTE_MS = 60_000;
const TYPISTS_NAMED_MAX = 3;

/**
 * @param {import("../app.js").App} app
 * @param {Room} room
 */
export function composerView({ directory, monitor }, room) {
  const { status, typing, error } = room.channel.state;
  const toNewest = html`<button class="small to-newest" @click=${scrollToEnd}>Jump to newest</button>`;
  const obstacle = monitor.lacksMajority
    ? "No majority of the nodes is up. Your messages wait here, and are sent when it is back."
    : error && `Still trying. ${error.message}`;
  const stalled = html`<p class="notice warn commands" role="status">${icon("clock")}${obstacle}</p>`;
  /** @type {unknown} */
  let body = [
    obstacle && stalled,
    suggestions(room, directory.commands ?? []),
    editor(room, directory.nameOf(room.channel.id)),
  ];
  if (room.session.isReadOnly) body = html`<p class="notice info">Guests can read here, but not write.</p>`;
  if (status === "closed") body = failure(error?.message ?? "");
  return html`
    <div class="composer">
      ${room.isScrolledUp ? toNewest : nothing}
      <small class="typing clip">${typists(typing)}</small>
      ${body}
    </div>`;
}

/** Not on a touch screen, where the keyboard would cover the channel, and not out of another control. */
export function offerFocus() {
  const isFree = document.activeElement?.matches("body, main");
  if (isFree && !matchMedia("(pointer: coarse)").matches) document.querySelector("textarea")?.focus();
}

/**
 * Draws at once, so that the field never lags behind the draft.
 * @param {Room} room
 * @param {string} text
 */
export function setDraft(room, text) {
  room.unsent.draft = text;
  drawNow();
  document.querySelector("textarea")?.focus();
}

/**
 * @param {Room} room
 * @param {string} name
 */
function editor(room, name) {
  const isBlank = !room.unsent.draft.trim();
  /** @param {Event} event */
  const onInput = (event) => {
    // The field may have grown already, which must not count as scrolling away from the end.
    if (!room.isScrolledUp) scrollToEnd();
    setDraft(room, typed(event));
    if (room.unsent.draft) room.channel.sendTyping();
  };
  /** @param {KeyboardEvent} event */
  const onKey = (event) => {
    // An input method confirms a word with Enter; Safari reports that only by the key code 229.
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || event.keyCode === 229) return;
    event.preventDefault();
    send(room);
  };
  return html`
    <form class="editor" @submit=${submitted(() => send(room))}>
      <textarea rows="1" dir="auto" aria-label="Message" placeholder="Message #${name}" enterkeyhint="send"
        .value=${room.unsent.draft} @input=${onInput} @keydown=${onKey}></textarea>
      <button type="button" class="quiet square" aria-label="Send later" title="Send later"
        ?disabled=${isBlank} @click=${() => sendLater(room)}>${icon("clock")}</button>
      <button class="primary square" aria-label="Send" title="Send" ?disabled=${isBlank}>${icon("send")}</button>
    </form>`;
}

/**
 * @param {Room} room
 * @param {string[]} commands
 */
function suggestions(room, commands) {
  const buttons = commands
    .filter((command) => room.unsent.draft && command.startsWith(room.unsent.draft))
    .map((command) => html`<button class="small" @click=${() => setDraft(room, `${command} `)}>${command}</button>`);
  if (buttons.length === 0) return nothing;
  return html`<div class="commands row wrap" role="group" aria-label="Commands">${buttons}</div>`;
}

/** @param {readonly string[]} users */
function typists(users) {
  if (users.length === 0) return "";
  if (users.length > TYPISTS_NAMED_MAX) return "Several people are typing…";
  return `${new Intl.ListFormat("en").format(users)} ${users.length === 1 ? "is" : "are"} typing…`;
}

/** @param {Room} room */
function send(room) {
  if (!room.unsent.draft.trim()) return;
  room.send(room.unsent.draft.trimEnd());
  scrollToEnd();
  setDraft(room, "");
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
    const text = room.unsent.draft;
    const made = await room.schedule(text.trimEnd(), at, signal);
    const done = `Scheduled for ${minute(made.deliver_at ?? at)}.`;
    room.note("clock", done);
    room.session.announce(done);
    if (room.unsent.draft === text) setDraft(room, "");
  });
}
