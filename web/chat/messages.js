// The entries of a channel: committed messages, then growing answers, then what is not committed.

import { html, nothing, repeat } from "../ui/draw.js";
import { day, duration, isSameDay, time } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { fenced } from "../ui/markup.js";
import { avatar } from "../ui/parts.js";
import { setDraft } from "./composer.js";

/** @import { Answer, Message } from "../../accord.js" */
/** @import { Refused, Room } from "./room.js" */
/** @typedef {{username: string, message: string, timestamp: number, agent?: string, seq?: number}} Entry */

/** Messages of one user within this time stand under one name. */
const GROUP_MS = 5 * 60_000;
/** @type {WeakMap<Entry, unknown>} Each keystroke draws all messages, but need not parse them. */
const parsed = new WeakMap();

/** @param {Room} room */
export function messagesView(room) {
  const { messages, answers } = room.channel.state;
  const byId = new Map(messages.map((message) => [message.id, message]));
  const pending = room.pending.map((entry) => ({ ...entry, username: room.session.username }));
  const onItsWay = html`<span class="state warn">${icon("clock")}On its way</span>`;
  return [
    notesAfter(room, 0),
    repeat(
      messages,
      ({ id }) => id,
      (message, index) => committed(room, message, messages[index - 1], byId),
    ),
    answers.map((answer) => growing(room, answer)),
    pending.map((entry, index) => {
      const before = pending[index - 1] ?? (answers.length > 0 ? undefined : messages.at(-1));
      return entryView(entry, beginsGroup(room, entry, before), onItsWay);
    }),
    room.unsent.refused.map((entry) => refused(room, entry)),
  ];
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {Message | undefined} before
 * @param {Map<string, Message>} byId
 */
function committed(room, message, before, byId) {
  const isNewDay = !before || !isSameDay(before.timestamp, message.timestamp);
  const ms = room.timings.get(message.id);
  const state =
    ms === undefined
      ? nothing
      : html`<span class="state" title="Acknowledged in ${duration(ms)}">${icon("check")}On a majority</span>`;
  const quoted = message.reply_to === before?.id ? undefined : byId.get(message.reply_to ?? "");
  return [
    isNewDay ? html`<p class="day caption">${day(message.timestamp)}</p>` : nothing,
    entryView(message, isNewDay || beginsGroup(room, message, before), state, quoted),
    notesAfter(room, message.seq),
  ];
}

/**
 * @param {Room} room
 * @param {Answer} answer
 */
function growing({ session, channel }, { job, agent, text, ended }) {
  const stop = () => session.attempt(() => channel.request(`/jobs/${job}`, { method: "DELETE" }));
  const state = html`
    <span class="state info">${ended === "retry" ? "Trying again…" : "Answering…"}</span>
    <button class="small" @click=${stop}>Stop</button>`;
  return entryView({ username: agent, agent, message: text, timestamp: Date.now() }, true, state);
}

/**
 * @param {Room} room
 * @param {Refused} entry
 */
function refused(room, entry) {
  const edit = () => {
    room.discard(entry);
    setDraft(room, [room.unsent.draft, entry.pending.message].filter(Boolean).join("\n"));
  };
  const state = html`
    <span class="state bad">${icon("alert")}${entry.verdict}</span>
    <button class="small" @click=${edit}>Edit</button>
    <button class="small" @click=${() => room.discard(entry)}>Discard</button>`;
  return entryView({ ...entry.pending, username: entry.username }, true, state);
}

/**
 * @param {Entry} entry
 * @param {boolean} isFirst
 * @param {unknown} state
 * @param {Message} [quoted]
 */
function entryView(entry, isFirst, state, quoted) {
  const { username, message, timestamp, agent, seq } = entry;
  if (!parsed.has(entry)) parsed.set(entry, fenced(message));
  return html`
    <article class="message ${isFirst ? "first" : ""}" data-seq=${seq ?? nothing}>
      ${isFirst ? avatar(username) : nothing}
      <div class=${isFirst ? "row" : "unseen"}>
        <strong class="clip">${username}</strong>
        ${agent ? html`<span class="badge info">agent</span>` : nothing}
        <time>${time(timestamp)}</time>
      </div>
      ${quoted && html`<small class="quote clip"><bdi>${quoted.username}</bdi>: ${quoted.message}</small>`}
      <div class="row wrap"><div class="text" dir="auto">${parsed.get(entry)}</div>${state}</div>
    </article>`;
}

/**
 * @param {Room} room
 * @param {Entry} entry
 * @param {Entry} [before]
 */
function beginsGroup(room, entry, before) {
  return (
    before?.username !== entry.username ||
    before.agent !== entry.agent ||
    entry.timestamp - before.timestamp > GROUP_MS ||
    room.notes.some(({ after }) => after === before.seq)
  );
}

/**
 * @param {Room} room
 * @param {number} seq
 */
function notesAfter(room, seq) {
  return room.notes
    .filter(({ after }) => after === seq)
    .map((note) => html`<p class="notice good">${icon(note.icon)}<span class="grow">${note.text}</span></p>`);
}
