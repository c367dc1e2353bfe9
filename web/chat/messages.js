// The entries of a channel or a thread: committed messages, then agents' unfinished answers, then unsent messages.

import { html, nothing, repeat } from "../ui/draw.js";
import { day, isSameDay } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { setDraft } from "./composer.js";
import { findLoaded } from "./copies.js";
import { jobState, needsPlaceholder } from "./job-view.js";
import { entryView, messageView, quote, threadLink } from "./message.js";
import { openThread } from "./navigation.js";

/** @import { Message } from "../../accord.js" */
/** @import { Entry } from "./message.js" */
/** @import { OpenThread, Refused, Room } from "./room.js" */

/** Messages of one user within this time stand under one name. */
const GROUP_MS = 5 * 60_000;

/** @param {Room} room */
export function messagesView(room) {
  const { timeline, excerpt, viewport } = room;
  return [
    viewport.hidesOlder ? nothing : notesBetween(room, -1, excerpt ? 0 : (timeline[0]?.seq ?? Infinity)),
    committed(room, excerpt?.messages ?? timeline, viewport),
    excerpt || viewport.hidesNewer ? nothing : [newThreads(room), uncommitted(room, timeline)],
  ];
}

/**
 * @param {Room} room
 * @param {OpenThread} thread
 * @param {unknown} divider Shown between the root and the replies.
 */
export function threadMessagesView(room, { seq, view, viewport }, divider) {
  const { root, replies } = view.state;
  return [
    root && !viewport.hidesOlder ? [messageView(room, root, { isFirst: true, thread: seq }), divider] : nothing,
    committed(room, replies, viewport, seq, root),
    viewport.hidesNewer ? nothing : uncommitted(room, replies, seq),
  ];
}

/**
 * @param {Room} room
 * @param {readonly Message[]} messages
 * @param {import("./viewport.js").Viewport} viewport
 * @param {number} [thread]
 * @param {Message} [root]
 */
function committed(room, messages, viewport, thread, root) {
  const { start, end } = viewport.range;
  const drawn = messages.slice(start, end);
  const byId = findQuoted(drawn, [room.channel.state.messages, messages]);
  const hasNotes = !thread && !room.excerpt;
  const firstNew = hasNotes ? findFirstNew(room, messages) : undefined;
  /**
   * @param {Message} message
   * @param {number} index
   */
  const row = (message, index) => {
    /** @type {Message | undefined} */
    const before = messages[start + index - 1];
    const isNewDay = !isSameDay((before ?? root)?.timestamp ?? 0, message.timestamp);
    const notes = hasNotes && before ? notesBetween(room, before.seq, message.seq) : [];
    const isAfterBreak = isNewDay || notes.length > 0 || message === firstNew || (before && room.isFolded(before));
    const isFirst = isAfterBreak || beginsGroup(message, before);
    const quoted = message.reply_to === before?.id ? undefined : byId.get(message.reply_to ?? "");
    return [
      notes,
      isNewDay ? html`<p class="day caption">${day(message.timestamp)}</p>` : nothing,
      message === firstNew ? html`<p class="day caption new-line">New messages</p>` : nothing,
      messageView(room, message, { isFirst, thread, quoted }),
    ];
  };
  const last = viewport.hidesNewer ? undefined : drawn.at(-1);
  return [repeat(drawn, ({ id }) => id, row), hasNotes && last ? notesBetween(room, last.seq, Infinity) : nothing];
}

/**
 * Returns the loaded messages that `replies` quote, by id.
 * @param {Message[]} replies
 * @param {(readonly Message[])[]} lists
 */
function findQuoted(replies, lists) {
  const ids = new Set(replies.flatMap(({ reply_to }) => reply_to ?? []));
  const quoted = ids.size > 0 ? lists.flatMap((list) => list.filter(({ id }) => ids.has(id))) : [];
  return new Map(quoted.map((message) => [message.id, message]));
}

/**
 * Returns the message under the "New messages" line, if it is loaded.
 * @param {Room} room
 * @param {readonly Message[]} timeline
 */
function findFirstNew(room, timeline) {
  const { line, needsOlder } = room.reading;
  if (line === undefined || needsOlder) return undefined;
  return timeline.find((message) => message.seq > line && !room.isOwn(message));
}

/**
 * Leads to the threads with new replies, whose roots may be far above.
 * @param {Room} room
 */
function newThreads(room) {
  /** @param {[number, Message]} thread */
  const notice = ([root, message]) => html`
    <div class="new-thread row">
      <button class="quiet small thread-link" @click=${() => openThread(room, root)}>
        ${icon("chat")}${message.thread ? "New in a thread" : "New replies to"}
      </button>
      ${quote(room, message)}
    </div>`;
  return repeat(room.reading.newThreads, ([root]) => root, notice);
}

/**
 * Renders the jobs and the pending and refused messages of a pane. The channel's pane also has those of closed threads.
 * @param {Room} room
 * @param {readonly Message[]} messages The committed messages above them.
 * @param {number} [thread]
 */
function uncommitted(room, messages, thread) {
  const last = messages.at(-1);
  /** @param {{thread?: number}} entry */
  const isHere = (entry) => (entry.thread === room.thread?.seq ? entry.thread : undefined) === thread;
  const pending = room.pending.filter(isHere).map((entry) => ({ ...entry, username: room.session.username }));
  const state = html`<span class="state warn">${icon("clock")}On its way</span>`;
  const isAfterNote = !thread && last && notesBetween(room, last.seq, Infinity).length > 0;
  const jobs = room.jobs.unfinished
    .map((work) => ({ ...work, thread: work.command && findLoaded(room.channel, work.command.seq)?.thread }))
    .filter((work) => isHere(work) && needsPlaceholder(room, work, messages));
  /** @param {(typeof jobs)[number]} work */
  const job = (work) => {
    const { command } = work;
    const isBelowCommand = jobs.length === 1 && work.id === last?.id;
    const above = [
      !thread && threadLink(room, work.thread),
      command?.message && !isBelowCommand && quote(room, command),
    ];
    return working(room, work, above);
  };
  return [
    repeat(jobs, ({ id }) => id, job),
    pending.map((entry, index) => {
      const isFirst = beginsGroup(entry, pending[index - 1] ?? (isAfterNote || jobs.length > 0 ? undefined : last));
      return entryView(room, entry, { isFirst, state, above: [!thread && threadLink(room, entry.thread)] });
    }),
    room.unsent.refused.filter((entry) => isHere(entry.pending)).map((entry) => refused(room, entry, thread)),
  ];
}

/**
 * @param {Room} room
 * @param {import("./jobs.js").Work} work
 * @param {unknown[]} above
 */
function working(room, work, above) {
  const { agent, text, command } = work;
  const entry = { username: agent, agent, message: text, timestamp: Date.now(), streaming: !command?.question };
  return entryView(room, entry, { isFirst: true, state: jobState(room, work), above });
}

/**
 * @param {Room} room
 * @param {Refused} entry
 * @param {number | undefined} pane
 */
function refused(room, entry, pane) {
  const { message, thread, reply_to } = entry.pending;
  const edit = () => {
    room.discard(entry);
    if (thread) openThread(room, thread);
    const target = reply_to && room.channel.state.messages.find(({ id }) => id === reply_to);
    if (target) room.setReplyTarget(target);
    setDraft(room, [room.draft(thread), message].filter(Boolean).join("\n"), thread);
  };
  const state = html`
    <span class="state bad">${icon("alert")}${entry.verdict}</span>
    <button class="small" @click=${edit}>Edit</button>
    <button class="small" @click=${() => room.discard(entry)}>Discard</button>`;
  const above = [!pane && threadLink(room, thread)];
  return entryView(room, { ...entry.pending, username: entry.username }, { isFirst: true, state, above });
}

/**
 * @param {Entry} entry
 * @param {Entry} [before]
 */
function beginsGroup(entry, before) {
  return (
    before?.username !== entry.username ||
    before.thread !== entry.thread ||
    before.agent !== entry.agent ||
    entry.timestamp - before.timestamp > GROUP_MS
  );
}

/**
 * Renders the notes that were made from message `first` on, and before message `next`.
 * @param {Room} room
 * @param {number} first
 * @param {number} next
 */
function notesBetween(room, first, next) {
  return room.notes
    .filter(({ after }) => first <= after && after < next)
    .map((note) => html`<p class="notice good">${icon(note.icon)}<span class="grow">${note.text}</span></p>`);
}
