// Approvals: questions whose `data.toolCallId` names a tool call. The replies are those of the AI SDK's transport.

import { html } from "../ui/draw.js";
import { findLoaded } from "./copies.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */

/**
 * Returns the id of the tool call for whose approval a reply's job waits.
 * @param {Room} room
 * @param {number} seq
 */
export function awaitedCall(room, seq) {
  const question = room.jobs.of(seq)?.question;
  return question && findLoaded(room.channel, question.seq)?.data?.toolCallId;
}

/**
 * Renders the buttons of an open question, if it is an approval.
 * @param {Room} room
 * @param {Message} question
 */
export function approvalButtons(room, { id, thread, data }) {
  const toolCallId = data?.toolCallId;
  if (typeof toolCallId !== "string") return undefined;
  // The list of jobs learns of a reply later. A second reply could start another job.
  const isAnswered = () => {
    const { pending, messages } = room.channel.state;
    return (
      pending.some((each) => each.reply_to === id) || messages.some((each) => each.reply_to === id && room.isOwn(each))
    );
  };
  /** @param {boolean} approved */
  const answer = (approved) => {
    if (isAnswered()) return;
    if (room.replyTarget(thread)?.id === id) room.clearReplyTarget(thread);
    room.post(approved ? "yes" : "no", { thread, replyTo: id, data: { toolCallId, approved } });
  };
  return html`
    <button class="small primary" ?disabled=${isAnswered()} @click=${() => answer(true)}>Approve</button>
    <button class="small" ?disabled=${isAnswered()} @click=${() => answer(false)}>Deny</button>`;
}

/**
 * Returns whether a message's `data` only ties an approval to its tool call.
 * @param {object} data
 */
export function isApprovalData(data) {
  return "toolCallId" in data && Object.keys(data).every((key) => key === "toolCallId" || key === "approved");
}
