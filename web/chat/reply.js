// Replying to an agent's message. A reply answers a question, or continues a conversation.

import { drawNow, html, nothing } from "../ui/draw.js";
import { iconButton } from "../ui/parts.js";
import { focusComposer } from "./composer.js";
import { findLoaded } from "./copies.js";
import { quote } from "./message.js";
import { openThread, uncoverChannel } from "./navigation.js";

/** @import { Room } from "./room.js" */

/**
 * Makes the next message in the pane of `message` a reply to it.
 * @param {Room} room
 * @param {import("../../accord.js").Message} message
 */
export function startReply(room, message) {
  if (message.thread) openThread(room, message.thread);
  else uncoverChannel(room);
  room.setReplyTarget(message);
  drawNow();
  focusComposer(message.thread);
}

/**
 * @param {Room} room
 * @param {number | undefined} thread
 */
export function cancelReply(room, thread) {
  room.clearReplyTarget(thread);
  drawNow();
  focusComposer(thread);
}

/**
 * Renders the line above the field.
 * @param {Room} room
 * @param {number | undefined} thread
 */
export function replyTargetView(room, thread) {
  const target = room.replyTarget(thread);
  if (!target) return nothing;
  const current = findLoaded(room.channel, target.seq);
  return html`
    <div class="replying row" role="group" aria-label="Replying to">
      <small aria-hidden="true">Replying to</small>
      <span class="grow">${current ? quote(room, current) : html`<small><bdi>${target.username}</bdi></small>`}</span>
      ${iconButton("close", "Cancel reply", () => cancelReply(room, thread))}
    </div>`;
}
