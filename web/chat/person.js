// How lists and questions name a user.

import { html, nothing } from "../ui/draw.js";
import { avatar } from "../ui/parts.js";

/** @import { Session } from "../session.js" */

/**
 * Renders the content of a `.person` row.
 * @param {Session} session
 * @param {string} user
 */
export function personView({ names, username }, user) {
  const name = names.of(user);
  return html`
    ${avatar(name, user)}
    <span class="names">
      <bdi class="clip">${name}</bdi> ${name === user ? nothing : html`<small class="clip"><bdi>${user}</bdi></small>`}
    </span>
    ${user === username ? html`<small>you</small>` : nothing}`;
}

/**
 * @param {Session} session
 * @param {string} user
 */
export function fullName({ names }, user) {
  const name = names.of(user);
  return html`<strong><bdi>${name}</bdi></strong>${name === user ? nothing : html` (<bdi>${user}</bdi>)`}`;
}
