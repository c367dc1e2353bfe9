// Views are functions of the state. Code that changes the state calls `redraw`.

import { noChange, render } from "../vendor/lit-html/lit-html.js";

export { guard } from "../vendor/lit-html/directives/guard.js";
export { repeat } from "../vendor/lit-html/directives/repeat.js";
export { html, nothing, render, svg } from "../vendor/lit-html/lit-html.js";

let draw = () => {};
let isDue = false;
let isKeystroke = false;

/**
 * Makes `view` the content of the page.
 * @param {() => unknown} view
 * @param {(update: () => void) => void} [around] Wraps each update of the document.
 */
export function mount(view, around = (update) => update()) {
  draw = () => around(() => render(view(), document.body));
  draw();
}

/** Draws once for all changes before the next frame. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}

/** Draws at once, for a caller that goes on to use the elements. */
export function drawNow() {
  draw();
}

/** Draws at once after a change to a draft, and skips the views inside `unlessTyping`. */
export function drawKeystroke() {
  isKeystroke = true;
  try {
    draw();
  } finally {
    isKeystroke = false;
  }
}

/** @param {() => unknown} view A long list that does not depend on a draft. */
export function unlessTyping(view) {
  return isKeystroke ? noChange : view();
}

/**
 * The text in the field that an event comes from.
 * @param {Event} event
 */
export function typed(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}

/**
 * A listener for `submit` that stays on the page.
 * @param {(fields: FormData) => unknown} action
 */
export function submitted(action) {
  return (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    action(new FormData(/** @type {HTMLFormElement} */ (event.target)));
  };
}
