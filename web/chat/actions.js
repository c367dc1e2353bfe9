// The menu of a message: react, reply, copy a link, edit, delete.
//
// The page does not know the user's rights. It offers an action, and shows the node's reason if that refuses it.

import { html, nothing } from "../ui/draw.js";
import { icon } from "../ui/icons.js";
import { menuItem, openMenu } from "../ui/menu.js";
import { confirmDeletion, prompt } from "../ui/prompt.js";
import { isEditable, startEdit } from "./edit.js";
import { groupReactions, plainKey } from "./emoji.js";
import { copyMessageLink } from "./links.js";
import { openThread } from "./navigation.js";
import { openReactionsDialog } from "./reactions.js";
import { startReply } from "./reply.js";
import { findIn } from "./scroll.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */

const REACTIONS = ["👍", "❤️", "🤣", "🎉", "👀", "✅"];
const PREVIEW_CHARS = 200;

/**
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread The pane that shows the message.
 */
export function actionsButton(room, message, thread) {
  if (room.channel.state.status === "closed" || message.deleted) return nothing;
  /** @param {Event} event */
  const open = ({ currentTarget }) =>
    openMenu(/** @type {Element} */ (currentTarget), "Message actions", items(room, message, thread));
  return html`
    <button class="quiet square actions" aria-label="Message actions" title="Message actions"
      aria-haspopup="dialog" @click=${open}>${icon("more")}</button>`;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {string} key
 */
export function toggleReaction(room, message, key) {
  const group = findGroup(message, key);
  const own = group?.own ?? [];
  return room.session.attempt(() =>
    own.length > 0
      ? Promise.all(own.map((variant) => room.channel.react(message.seq, variant, false)))
      : room.channel.react(message.seq, group?.key ?? key),
  );
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread
 */
function items(room, message, thread) {
  const copyLink = menuItem("link", "Copy link", () => copyMessageLink(room, message));
  if (!room.mayWrite) return copyLink;
  const { era } = room.channel.state;
  /** @param {() => unknown} action It is refused if the channel was recovered while the menu was open. */
  const checked = (action) => () =>
    room.session.attempt(async () => {
      room.checkEra(era);
      await action();
    });
  const edit = checked(() => startEdit(room, message, thread));
  const reply = checked(() => openThread(room, message.thread ?? message.seq));
  const answer = checked(() => startReply(room, message));
  const askKey = checked(() => askForReaction(room, message));
  const listReactions = checked(() => openReactionsDialog(room, message));
  const remove = checked(() => askToDelete(room, message, thread));
  const reactions = REACTIONS.map(
    (key) => html`
    <button class="quiet" aria-label="React with ${key}" aria-pressed=${Boolean(findGroup(message, key)?.own.length)}
      @click=${checked(() => toggleReaction(room, message, key))}>${key}</button>`,
  );
  return html`
    <div class="quick row">${reactions}</div>
    ${menuItem("smile", "Other reaction…", askKey)}
    ${message.reactions?.length ? menuItem("people", "Who reacted…", listReactions) : nothing}
    ${message.agent ? menuItem("reply", "Reply", answer) : nothing}
    ${thread ? nothing : menuItem("chat", "Reply in thread", reply)}
    ${copyLink}
    ${isEditable(room, message) ? menuItem("edit", "Edit", edit) : nothing}
    ${menuItem("trash", "Delete…", remove, "bad")}`;
}

/**
 * @param {Message} message
 * @param {string} key
 */
function findGroup({ reactions = [] }, key) {
  return groupReactions(reactions).find((group) => plainKey(group.key) === plainKey(key));
}

/**
 * @param {Room} room
 * @param {Message} message
 */
function askForReaction(room, message) {
  const question = { title: "Add a reaction", hint: "An emoji or a short word.", label: "Reaction", verb: "React" };
  const { era } = room.channel.state;
  prompt(question, (key, signal) => {
    room.checkEra(era);
    return reportIfClosed(room, signal, room.channel.react(message.seq, findGroup(message, key)?.key ?? key));
  });
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread
 */
function askToDelete(room, message, thread) {
  const permission = message.agent
    ? "Only the user who asked, or a manager, can delete an agent's reply."
    : "Only a manager can delete another user's message.";
  const consequence = html`
    <p class="quote clip"><bdi>${room.session.names.author(message)}</bdi>: ${message.message.slice(0, PREVIEW_CHARS)}</p>
    <p class="muted">
      The message is deleted for everyone. You cannot undo this.
      ${message.replies ? "Its replies are kept." : nothing}
      ${room.isOwn(message) ? nothing : permission}
    </p>`;
  // The dialog returns the focus to the message, because a deleted message has no menu button.
  findIn(thread, `[data-seq="${message.seq}"]`)?.focus();
  const { era } = room.channel.state;
  confirmDeletion("Delete this message?", consequence, (signal) => {
    room.checkEra(era);
    return reportIfClosed(room, signal, room.delete(message));
  });
}

/**
 * A write stays queued when its dialog closes. The page's alert then shows a failure.
 * @param {Room} room
 * @param {AbortSignal} closing
 * @param {Promise<unknown>} write
 */
function reportIfClosed(room, closing, write) {
  return write.catch((error) => {
    if (!closing.aborted) throw error;
    room.session.showError(error);
  });
}
