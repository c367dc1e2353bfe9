// Each list of messages stays at its end, or else on the message that the user reads.

import { redraw } from "../ui/draw.js";
import { partitionPoint } from "./viewport.js";

/** Closer to the end than this counts as at the end. */
const END_PX = 40;
/** A message counts as seen once this much of it is in view. */
const SEEN_PX = 24;
/** The space for earlier messages above the "New messages" line. */
const CONTEXT_PX = 60;

/** @type {WeakSet<Element>} The lists that stay at their end when their size changes, as under a phone's keyboard. */
const following = new WeakSet();
const resizes = new ResizeObserver((entries) => {
  for (const { target } of entries) if (following.has(target)) follow(target);
});

/** @param {() => void} update Changes the document. */
export function keepScroll(update) {
  const anchors = new Map([...document.querySelectorAll(".log")].map((log) => [log, findAnchor(log)]));
  update();
  for (const log of anchors.keys()) if (!log.isConnected) resizes.unobserve(log);
  for (const log of document.querySelectorAll(".log")) {
    if (!anchors.has(log)) resizes.observe(log);
    const anchor = anchors.get(log);
    if (!anchor) {
      follow(log);
      continue;
    }
    following.delete(log);
    const moved = anchor.text?.isConnected ? top(anchor.text) - anchor.top : 0;
    // Setting the position without need would stop a smooth scroll.
    if (moved) log.scrollTop += moved;
  }
}

/**
 * Finds an element in the channel's pane, or in the pane of the open thread.
 * @param {number | undefined} thread
 * @param {string} selector
 * @returns {HTMLElement | null}
 */
export function findIn(thread, selector) {
  return document.querySelector(`${thread ? ".panel" : ".conversation"} ${selector}`);
}

/** @param {number} [thread] */
export function scrollToEnd(thread) {
  const log = findIn(thread, ".log");
  if (log) follow(log);
}

/**
 * Scrolls to a message and focuses it.
 * @param {number} seq
 * @param {number} [thread]
 */
export function reveal(seq, thread) {
  const log = findIn(thread, ".log");
  const message = findIn(thread, `[data-seq="${seq}"]`);
  if (!log || !message) return;
  following.delete(log);
  log.scrollTop += top(message) - top(log) - Math.max(log.clientHeight - message.offsetHeight, 0) / 2;
  message.focus({ preventScroll: true });
}

/** Scrolls up to the "New messages" line, if it is above the visible messages. */
export function revealNewLine() {
  const [log, line] = [findIn(undefined, ".log"), findIn(undefined, ".new-line")];
  if (!log || !line || top(line) >= top(log)) return;
  following.delete(log);
  log.scrollTop += top(line) - top(log) - CONTEXT_PX;
}

/** Whether the user can see the channel's messages. On a phone, a panel or a drawer covers them. */
export function isLogVisible() {
  if (document.hidden || document.querySelector(".drawer:popover-open")) return false;
  return Boolean(findIn(undefined, ".log")?.checkVisibility({ visibilityProperty: true }));
}

/** Returns the `seq` of the channel's last message that is in view or above it. */
export function findLastSeen() {
  const log = findIn(undefined, ".log");
  if (!log) return undefined;
  const edge = isAtEnd(log) ? Infinity : log.getBoundingClientRect().bottom - SEEN_PX;
  const messages = log.querySelectorAll("[data-seq]");
  const last = messages[countAbove(messages, edge) - 1];
  return last && Number(last.getAttribute("data-seq"));
}

/**
 * Moves the drawn part of a list to the place that the user has scrolled to.
 * @param {Element} log
 * @param {import("./viewport.js").Viewport} viewport
 */
export function trackScroll(log, viewport) {
  const messages = log.querySelectorAll("[data-seq]");
  const middle = messages[Math.max(countAbove(messages, top(log) + log.clientHeight / 2) - 1, 0)];
  const seq = middle && !isAtEnd(log) ? Number(middle.getAttribute("data-seq")) : undefined;
  if (viewport.moveTo(seq)) redraw();
}

/** @param {Element} log */
export function isAtEnd(log) {
  if (log.hasAttribute("data-hides-newer")) return false;
  return log.scrollHeight - log.scrollTop - log.clientHeight < END_PX;
}

/** @param {Element} log */
function follow(log) {
  following.add(log);
  log.scrollTop = log.scrollHeight;
}

/**
 * Returns the text that the user reads, or nothing if the list is at its end.
 * @param {Element} log
 */
function findAnchor(log) {
  if (isAtEnd(log)) return undefined;
  const texts = log.querySelectorAll(".text");
  const text = texts[Math.min(countAbove(texts, 0), texts.length - 1)];
  return { text, top: text ? top(text) : 0 };
}

/**
 * Counts the elements that begin above `edge`.
 * @param {NodeListOf<Element>} elements From top to bottom.
 * @param {number} edge
 */
function countAbove(elements, edge) {
  return partitionPoint(elements, (element) => top(element) < edge);
}

/** @param {Element} element */
function top(element) {
  return element.getBoundingClientRect().top;
}
