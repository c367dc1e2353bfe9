// Opens and closes the side panel, and jumps to messages. Each function also moves the focus.

import { drawNow } from "../ui/draw.js";
import { isTouch } from "../ui/parts.js";
import { findIn, reveal, scrollToEnd } from "./scroll.js";

/** @import { Message } from "../../accord.js" */
/** @import { OpenThread, Room } from "./room.js" */

/** @type {Element | null} Gets the focus back when the panel closes. */
let opener = null;

/**
 * @param {Room} room
 * @param {"search" | "state"} panel
 */
export function openPanel(room, panel) {
  rememberOpener();
  room.openPanel(panel);
  drawNow();
  // A phone's keyboard would cover the keys.
  if (panel === "state" && isTouch())
    return /** @type {HTMLElement | null} */ (document.querySelector(".keys"))?.focus();
  /** @type {HTMLInputElement | null} */
  const field = document.querySelector(".panel input");
  field?.focus();
  field?.select();
}

/**
 * @param {Room} room
 * @param {number} root
 */
export function openThread(room, root) {
  rememberOpener();
  room.openThread(root);
  drawNow();
  ((!isTouch() && findIn(root, ".composer textarea")) || findIn(root, ".log"))?.focus();
}

/**
 * Closes the side panel. Closing a thread uncovers the panel below it.
 * @param {Room} room
 */
export function closePanel(room) {
  if (room.thread) room.closeThread();
  else room.panel = undefined;
  drawNow();
  const candidates = room.panel
    ? [document.querySelector('.result[aria-current="true"]'), document.querySelector(".panel input")]
    : [opener, findIn(undefined, ".log")];
  /** @type {HTMLElement | undefined} */ (candidates.find((element) => element?.isConnected))?.focus();
}

/**
 * Shows a search result or a linked message: a reply in its thread, any other message in the channel.
 * @param {Room} room
 * @param {Message} message
 */
export async function jumpTo(room, { seq, thread: root }) {
  room.target = seq;
  if (root) {
    openThread(room, root);
    const { view } = /** @type {OpenThread} */ (room.thread);
    while (view.state.status === "loading") await nextState(view);
    if (room.thread?.view !== view || !room.isShown) return;
    const { status, replies } = view.state;
    room.thread.viewport.moveTo(seq);
    drawNow();
    if (status === "ready" && replies.some((reply) => reply.seq === seq)) return reveal(seq, root);
    // The thread is trimmed, or the reply is beyond the thread's first page.
    room.closeThread();
  }
  await showInChannel(room, seq);
}

/**
 * @param {Room} room
 * @param {number} seq
 */
export function showInChannel(room, seq) {
  return room.session.attempt(async () => {
    await room.locate(seq);
    if (room.target !== seq || !room.isShown) return;
    uncoverChannel(room);
    room.viewport.moveTo(seq);
    drawNow();
    reveal(seq);
  });
}

/**
 * @param {Room} room
 * @param {number} [thread]
 */
export function showNewest(room, thread) {
  if (!thread) room.closeExcerpt();
  room.viewportOf(thread)?.moveTo(undefined);
  drawNow();
  scrollToEnd(thread);
}

/**
 * Closes the side panel if it covers the channel, as it does on a narrow screen.
 * @param {Room} room
 */
export function uncoverChannel(room) {
  if (document.querySelector(".conversation")?.checkVisibility({ visibilityProperty: true })) return;
  room.closeThread();
  room.panel = undefined;
}

/** @param {{on(event: "state", listener: () => void): () => void}} view A channel or a thread. */
export function nextState(view) {
  return new Promise((resolve) => {
    const remove = view.on("state", () => resolve(remove()));
  });
}

function rememberOpener() {
  if (!document.activeElement?.closest(".panel")) opener = document.activeElement;
}
