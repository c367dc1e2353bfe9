// One entry of a list of messages, with its data, reactions and link to a thread.

import { drawNow, guard, html, nothing, repeat } from "../ui/draw.js";
import { counted, duration, moment, number, time } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { markdown } from "../ui/markdown.js";
import { agentBadge, avatar } from "../ui/parts.js";
import { actionsButton, toggleReaction } from "./actions.js";
import { isApprovalData } from "./approval.js";
import { editView } from "./edit.js";
import { groupReactions } from "./emoji.js";
import { jobState } from "./job-view.js";
import { isParked } from "./jobs.js";
import { partsView } from "./message-parts.js";
import { openThread } from "./navigation.js";
import { findIn } from "./scroll.js";
import { supersededLabel } from "./superseded.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */
/** @typedef {Pick<Message, "username" | "message" | "timestamp"> & Partial<Message>} Entry */

/** Of a quotation, and of `data` while it is folded. */
const LINE_CHARS_MAX = 200;

/**
 * Renders a committed message.
 * @param {Room} room
 * @param {Message} message
 * @param {{isFirst: boolean, thread?: number, quoted?: Message}} context `thread` is set in the thread's pane.
 */
export function messageView(room, message, { isFirst, thread, quoted }) {
  if (room.isFolded(message)) return foldedView(room, message, thread);
  const edit = room.edits.get(message.seq);
  const job = room.jobs.of(message.seq);
  const isQuestion = job?.question?.seq === message.seq;
  const isPaused = job && job.state !== "running";
  const parts = message.parts && partsView(room, message);
  const entry = { ...message, message: parts?.rest ?? message.message, streaming: message.streaming && !isPaused };
  const superseded = supersededLabel(room, message);
  return entryView(room, entry, {
    isFirst: isFirst || isQuestion,
    isQuestion,
    isReplaced: superseded === "Superseded",
    isTarget: room.target === message.seq,
    above: [!thread && threadLink(room, message.thread), quoted && quote(room, quoted), !edit && parts?.start],
    state: superseded
      ? html`<span class="state" title="A later message replaces this turn, and the agent no longer sees it">${superseded}</span>`
      : stateView(room, message, job),
    editor: edit && edit.thread === thread ? editView(room, message, edit) : undefined,
    below: [parts?.sources, footer(room, message, thread), actionsButton(room, message, thread)],
  });
}

/**
 * @param {Room} room
 * @param {Entry} entry
 * @param {{isFirst: boolean, state: unknown, isTarget?: boolean, isQuestion?: boolean, isReplaced?: boolean, above?: unknown[], editor?: unknown, below?: unknown}} parts
 */
export function entryView(
  room,
  entry,
  { isFirst, state, isTarget, isQuestion, isReplaced, above = [], editor, below },
) {
  const { username, timestamp, agent, seq, streaming, edited_at } = entry;
  const author = agent ? username : room.session.names.author(entry);
  const text = entry.deleted ? html`<em class="muted">Message deleted</em>` : markdown(entry.message);
  const data = guard([entry.data], () => (entry.data && !isApprovalData(entry.data) ? dataView(entry.data) : nothing));
  // An agent's reply is edited only by a new attempt or by its final text.
  const edited = agent
    ? nothing
    : edited_at && html`<small class="edited" title="Edited ${moment(edited_at)}"> (edited)</small>`;
  const isMention = !entry.deleted && entry.mentions?.includes(room.session.username);
  const body = html`
    <div class="row wrap"><div class="text markdown ${streaming ? "growing" : ""}" dir="auto">${text}${edited}</div>${state}</div>`;
  return html`
    <article class="message ${isFirst ? "first" : ""} ${isTarget ? "target" : ""} ${isQuestion ? "question" : ""}
      ${isMention ? "mention" : ""} ${isReplaced ? "superseded" : ""}"
      data-seq=${seq ?? nothing} tabindex=${seq ? -1 : nothing}>
      ${isFirst ? avatar(author, username) : nothing}
      <div class=${isFirst ? "row" : "unseen"}>
        <strong class="clip" title=${username}>${author}</strong>
        ${agent ? agentBadge() : nothing}
        <time>${time(timestamp)}</time>
        ${isMention ? html`<span class="unseen">mentions you</span>` : nothing}
      </div>
      ${above.filter(Boolean)}${editor ?? body}${data}${below}
    </article>`;
}

/**
 * Renders a message of a blocked user.
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread
 */
function foldedView(room, { id, seq }, thread) {
  const unfold = () => {
    room.unfolded.add(id);
    drawNow();
    findIn(thread, `[data-seq="${seq}"]`)?.focus();
  };
  return html`
    <article class="message" data-seq=${seq} tabindex="-1">
      <div class="row"><small class="text">Message from a blocked user</small><button class="quiet small" @click=${unfold}>Show</button></div>
    </article>`;
}

/**
 * Marks a reply that is shown outside its thread.
 * @param {Room} room
 * @param {number | undefined} root
 */
export function threadLink(room, root) {
  if (!root) return nothing;
  return html`
    <button class="quiet small thread-link" @click=${() => openThread(room, root)}>${icon("chat")}In a thread</button>`;
}

/** @param {object} data */
function dataView(data) {
  /** @param {Event} event */
  const onToggle = ({ target }) => /** @type {Element} */ (target).scrollIntoView({ block: "nearest" });
  return html`
    <details class="data" @toggle=${onToggle}>
      <summary class="clip"><strong>data</strong> ${JSON.stringify(data).slice(0, LINE_CHARS_MAX)}</summary>
      <pre tabindex="0">${JSON.stringify(data, null, 2)}</pre>
    </details>`;
}

/**
 * @param {Pick<Room, "session">} room
 * @param {Pick<Message, "username" | "message" | "deleted">} quoted
 */
export function quote({ session }, quoted) {
  const { message, deleted } = quoted;
  const omitted = deleted ? "Message deleted" : session.blocks.has(quoted) && "Message from a blocked user";
  const text = omitted ? html`<em>${omitted}</em>` : message.slice(0, LINE_CHARS_MAX);
  return html`<small class="quote clip"><bdi>${session.names.author(quoted)}</bdi>: ${text}</small>`;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {import("./jobs.js").Job | undefined} job The job of a command, a question or a streamed reply.
 */
function stateView(room, message, job) {
  const { id, seq, streaming, interrupted, failed, truncated, deleted } = message;
  if (job && isParked(job) && seq === (job.question?.seq ?? job.reply_seq ?? job.seq)) {
    return jobState(room, { id: job.id, status: "", command: job }, message);
  }
  if (streaming) {
    // The question has the buttons.
    if (job?.question) return html`<span class="state info">Paused</span>`;
    const status = job && job.state !== "running" ? "Waiting to continue…" : "Writing…";
    const stop = html`<button class="small" @click=${() => room.session.attempt(() => room.stop(seq))}>Stop</button>`;
    return html`<span class="row"><span class="state info">${status}</span>${room.mayWrite ? stop : nothing}</span>`;
  }
  if (failed) return html`<span class="state bad" title="The agent gave no answer">${icon("alert")}Failed</span>`;
  if (truncated) return html`<span class="state warn" title="The answer is incomplete">${icon("alert")}Cut off</span>`;
  if (interrupted) {
    return html`<span class="state warn" title="It was stopped, or its author stopped writing">${icon("alert")}Interrupted</span>`;
  }
  const ms = room.timings.get(id);
  if (ms === undefined || deleted) return nothing;
  return html`<span class="state" title="Stored on a majority of the nodes in ${duration(ms)}">${icon("check")}Saved</span>`;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread
 */
function footer(room, message, thread) {
  const { seq } = message;
  const reactions = groupReactions(message.reactions ?? []);
  const replies = thread ? 0 : (message.replies?.visible ?? message.replies?.count ?? 0);
  if (reactions.length === 0 && replies === 0) return nothing;
  /** @param {(typeof reactions)[number]} reaction */
  const chip = ({ key, count, own }) => html`
    <button class="small reaction" aria-pressed=${own.length > 0} title=${key} ?disabled=${!room.mayWrite}
      @click=${() => toggleReaction(room, message, key)}><bdi class="clip">${key}</bdi> ${number(count)}</button>`;
  const link = html`
    <button class="quiet small thread-link" @click=${() => openThread(room, seq)}>
      ${icon("chat")}${counted(replies, "reply", "replies")}
    </button>`;
  return html`<div class="footer">${repeat(reactions, ({ key }) => key, chip)}${replies ? link : nothing}</div>`;
}
