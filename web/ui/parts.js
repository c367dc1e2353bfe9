// Small pieces of view that several views use.

import { html, nothing } from "./draw.js";
import { icon } from "./icons.js";

/** The classes `hue-…` of controls.css. */
const HUES = 7;
const UNREAD_SHOWN_MAX = 99;

/**
 * @param {import("./icons.js").IconName} name
 * @param {string} label
 * @param {() => unknown} action
 */
export function iconButton(name, label, action) {
  return html`
    <button type="button" class="quiet square" aria-label=${label} title=${label} @click=${action}>
      ${icon(name)}
    </button>`;
}

/**
 * @param {string} name
 * @param {string} id Selects the colour, which is the same in every window.
 */
export function avatar(name, id = name) {
  const hue = [...id].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % HUES, 0);
  return html`<span class="avatar hue-${hue}" aria-hidden="true">${[...name][0]?.toUpperCase()}</span>`;
}

export function agentBadge() {
  return html`<span class="badge info">agent</span>`;
}

/** @param {number} count Nothing is shown for 0. */
export function unreadBadge(count) {
  if (!count) return nothing;
  return html`<span class="badge unread">${unreadText(count)}<span class="unseen"> unread</span></span>`;
}

/** @param {number} count */
export function unreadText(count) {
  return count > UNREAD_SHOWN_MAX ? `${UNREAD_SHOWN_MAX}+` : String(count);
}

/** @param {string} text Nothing is shown for an empty one. */
export function failure(text) {
  if (!text) return nothing;
  return html`<p class="notice bad" role="alert">${icon("alert")}<span class="grow">${text}</span></p>`;
}

/**
 * The sidebar and the sheet.
 * @param {string} tag Beside the logo.
 * @param {unknown} sidebar
 * @param {unknown} main
 */
export function shell(tag, sidebar, main) {
  return html`
    <div class="shell">
      <nav id="sidebar" class="sidebar drawer" popover aria-label="Main" @click=${closeAfterLink}>
        <button class="skip" @click=${focusMain}>Skip to content</button>
        <div class="brand row">
          <img src="/web/icon.svg" alt="" width="26" height="26">
          <strong>Accord</strong><small class="clip">${tag}</small>
        </div>
        ${closeDrawer("sidebar")}
        ${sidebar}
      </nav>
      <main tabindex="-1">${main}</main>
    </div>`;
}

/**
 * The top of the sheet.
 * @param {unknown} title
 * @param {unknown} [tools]
 * @param {boolean} [hasUnread] Whether the sidebar, which a phone hides, has unread channels.
 */
export function bar(title, tools, hasUnread = false) {
  return html`
    <header class="bar">
      <button class="quiet square opens-sidebar ${hasUnread ? "has-unread" : ""}" popovertarget="sidebar"
        aria-label="Menu" title=${hasUnread ? "Unread messages" : nothing}>${icon("menu")}</button>
      <h1 class="grow clip">${title}</h1>
      ${tools}
    </header>`;
}

/**
 * @param {string} href
 * @param {boolean} isCurrent
 * @param {unknown} content
 */
export function navLink(href, isCurrent, content) {
  return html`<li><a href=${href} aria-current=${isCurrent ? "page" : nothing}>${content}</a></li>`;
}

/** @param {string} id */
export function closeDrawer(id) {
  return html`<button class="quiet square closes-drawer" popovertarget=${id} aria-label="Close">${icon("close")}</button>`;
}

/** On a touch screen, focusing a field opens a keyboard that covers the messages. */
export function isTouch() {
  return matchMedia("(pointer: coarse)").matches;
}

/**
 * Whether the key submits a text. Shift+Enter breaks the line instead. A touch keyboard has no Shift+Enter, so there
 * Enter breaks the line, and an attached keyboard submits with Ctrl+Enter or Cmd+Enter.
 * @param {KeyboardEvent} event
 */
export function isSubmitKey(event) {
  // An input method confirms a word with Enter; Safari reports that only by the key code 229.
  if (event.key !== "Enter" || event.isComposing || event.keyCode === 229) return false;
  return isTouch() ? event.ctrlKey || event.metaKey : !event.shiftKey;
}

export function focusMain() {
  document.getElementById("sidebar")?.togglePopover(false);
  document.querySelector("main")?.focus();
}

/** @param {Event} event */
function closeAfterLink({ target }) {
  if (target instanceof Element && target.closest("a")) focusMain();
}
