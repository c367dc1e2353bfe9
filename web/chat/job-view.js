// The state of an agent's job: on its streamed reply, question or command, or else in a placeholder.

import { html, nothing } from "../ui/draw.js";
import { minute } from "../ui/format.js";
import { approvalButtons } from "./approval.js";
import { findLoaded } from "./copies.js";
import { isParked } from "./jobs.js";
import { jumpTo } from "./navigation.js";
import { startReply } from "./reply.js";

/** @import { Job, Work } from "./jobs.js" */
/** @import { Room } from "./room.js" */

/**
 * Renders a job's status with its buttons.
 * @param {Room} room
 * @param {Pick<Work, "id" | "status" | "command">} work
 * @param {import("../../accord.js").Message} [message] The message that shows it.
 */
export function jobState(room, { id, status, command }, message) {
  const { session } = room;
  const question = isOwnQuestion(room, command) ? command?.question : undefined;
  const answer =
    question &&
    html`<button class="small primary" @click=${() => session.attempt(() => startAnswer(room, question.seq))}>Answer</button>`;
  const approval = question && question.id === message?.id ? approvalButtons(room, message) : undefined;
  const stop = html`<button class="small" @click=${() => session.attempt(() => room.jobs.stop(id))}>Stop</button>`;
  return html`
    <span class="row wrap job">
      <span class="state info">${waitText(room, command) ?? status}</span>
      ${room.mayWrite ? html`<span class="row">${approval ?? answer}${stop}</span>` : nothing}
    </span>`;
}

/**
 * Says what a job waits for, unless it is working or about to work.
 * @param {Room} room
 * @param {Job | undefined} job
 */
function waitText({ session }, job) {
  if (!job || !isParked(job)) return undefined;
  if (job.waits_for === "time") return `${job.agent} continues at ${minute(job.next_attempt_at)}`;
  if (job.username === session.username) return "Waiting for your answer";
  return html`Waiting for an answer from <bdi>${session.names.label(job.username)}</bdi>`;
}

/**
 * Whether a job is shown below the messages of a pane.
 * @param {Room} room
 * @param {Work} work
 * @param {readonly import("../../accord.js").Message[]} messages Those of the pane.
 */
export function needsPlaceholder(room, { id, command }, messages) {
  if (!command || !isParked(command)) return !messages.some(({ agent, reply_to }) => agent && reply_to === id);
  // A job can wait for a month, so only the user who must answer is reminded of it.
  return isOwnQuestion(room, command) && !messages.some(({ seq }) => seq === command.question?.seq);
}

/**
 * @param {Room} room
 * @param {Job | undefined} job
 */
function isOwnQuestion({ session }, job) {
  return job?.waits_for === "reply" && job.username === session.username;
}

/**
 * @param {Room} room
 * @param {number} seq The question, which may be in a closed thread or far back.
 */
async function startAnswer(room, seq) {
  const loaded = findLoaded(room.channel, seq);
  const question = loaded ?? (await room.channel.get(seq));
  if (!loaded) await jumpTo(room, question);
  startReply(room, question);
}
