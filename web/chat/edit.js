// Editing a message in place: Enter saves, Escape cancels.

import { drawKeystroke, drawNow, html, redraw, submitted, typed } from "../ui/draw.js";
import { reason } from "../ui/format.js";
import { failure, isSubmitKey } from "../ui/parts.js";
import { findIn } from "./scroll.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */
/**
 * @typedef {object} Edit
 * @property {string} text
 * @property {number | undefined} thread The pane that shows the field. A thread's root appears in both panes.
 * @property {Element | null} opener Gets the focus back.
 * @property {string} error
 * @property {boolean} isSaving
 */

/**
 * @param {Room} room
 * @param {Message} message
 */
export function isEditable(room, message) {
  return room.isOwn(message) && !message.deleted && !message.streaming;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {number | undefined} thread
 */
export function startEdit(room, { seq, message }, thread) {
  const text = room.edits.get(seq)?.text ?? message;
  room.edits.set(seq, { text, thread, opener: document.activeElement, error: "", isSaving: false });
  room.viewportOf(thread)?.moveTo(seq);
  drawNow();
  const field = /** @type {HTMLTextAreaElement | null} */ (findIn(thread, `[data-seq="${seq}"] textarea`));
  field?.focus();
  field?.setSelectionRange(text.length, text.length);
  field?.form?.scrollIntoView({ block: "nearest" });
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {Edit} edit
 */
export function editView(room, message, edit) {
  const cancel = () => finish(room, message.seq, edit);
  /** @param {Event} event */
  const onInput = (event) => {
    edit.text = typed(event);
    drawKeystroke();
  };
  /** @param {KeyboardEvent} event */
  const onKey = (event) => {
    const isEscape = event.key === "Escape" && !event.isComposing;
    if (!isEscape && !(isSubmitKey(event) && event.target instanceof HTMLTextAreaElement)) return;
    event.preventDefault();
    if (isEscape) cancel();
    else save(room, message, edit);
  };
  return html`
    <form class="edit stack" @submit=${submitted(() => save(room, message, edit))} @keydown=${onKey}>
      <div class="editor">
        <textarea rows="1" dir="auto" aria-label="Edited text" ?readonly=${edit.isSaving}
          .value=${edit.text} @input=${onInput}></textarea>
      </div>
      ${failure(edit.error || (message.deleted ? "This message was deleted." : ""))}
      <div class="row">
        <button class="small primary" aria-disabled=${edit.isSaving}>${edit.isSaving ? "Saving…" : "Save"}</button>
        <button type="button" class="small" @click=${cancel}>${edit.isSaving ? "Close" : "Cancel"}</button>
      </div>
    </form>`;
}

/**
 * @param {Room} room
 * @param {Message} message
 * @param {Edit} edit
 */
async function save(room, { seq, message, data }, edit) {
  if (edit.isSaving) return;
  const text = edit.text.trimEnd();
  const { era } = room.channel.state;
  edit.isSaving = true;
  edit.error = "";
  redraw();
  try {
    if (!text && !data) throw new Error("A message cannot be empty. Delete it instead.");
    if (text !== message.trimEnd()) await room.channel.edit(seq, text);
    finish(room, seq, edit);
  } catch (error) {
    edit.isSaving = false;
    edit.error = `Not saved: ${reason(error)}`;
    // The user may have closed the field while the edit waited for a node.
    // After a recovery, the number may belong to another message.
    if (!room.edits.has(seq) && room.channel.state.era === era) room.edits.set(seq, edit);
    redraw();
  }
}

/**
 * @param {Room} room
 * @param {number} seq
 * @param {Edit} edit
 */
function finish(room, seq, edit) {
  if (room.edits.get(seq) !== edit) return;
  const article = findIn(edit.thread, `[data-seq="${seq}"]`);
  const hadFocus = article?.matches(":focus-within");
  room.edits.delete(seq);
  drawNow();
  if (hadFocus) (edit.opener instanceof HTMLElement && edit.opener.isConnected ? edit.opener : article)?.focus();
}
