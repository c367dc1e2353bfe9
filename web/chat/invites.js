// Invitations to a server. The link is `/#invite=CODE`: a browser sends no fragment, so no log gets the code.

import { copyText } from "../ui/clipboard.js";
import { html, nothing, repeat } from "../ui/draw.js";
import { counted, minute, number } from "../ui/format.js";
import { listDialog } from "../ui/list-dialog.js";
import { focusMain, iconButton } from "../ui/parts.js";
import { formDialog } from "../ui/prompt.js";

/** @import { Invite, ServerInfo } from "../../accord.js" */
/** @import { Session } from "../session.js" */

export const INVITE_PREFIX = "#invite=";
const HOUR_MS = 3_600_000;
const DEFAULT_HOURS = 7 * 24;
/** @type {[number, string][]} */
const LIFETIMES = [
  [1, "After 1 hour"],
  [24, "After 1 day"],
  [DEFAULT_HOURS, "After 7 days"],
  [30 * 24, "After 30 days"],
  [0, "Never"],
];

/**
 * Asks the user who opened a link. A link alone joins nobody, because members can see each other.
 * @param {import("../app.js").App} app
 */
export function invitationView(app) {
  const { session } = app;
  const { hash } = location;
  const accept = () =>
    session.attempt(async () => {
      const { id } = await session.client.acceptInvite(hash.slice(INVITE_PREFIX.length));
      await app.directory.refresh("linearizable");
      if (location.hash !== hash) return;
      location.replace(`#/chat/${id}`);
      focusMain();
    });
  const decline = () => {
    session.showError("");
    location.replace("#/chat");
    focusMain();
  };
  const isGuest = session.identity.username && session.site.settings.tokens;
  return html`
    <div class="scroll"><div class="welcome stack">
      <h2 class="title">You are invited to a server</h2>
      <p class="muted">
        You join as <strong><bdi>${session.names.label(session.username)}</bdi></strong>, and its members will see that.
        ${isGuest ? "That is a guest's name. Sign in first to join with your account." : nothing}
      </p>
      <div class="row wrap">
        <button class="primary" @click=${accept}>Accept invitation</button>
        <button @click=${decline}>Not now</button>
      </div>
    </div></div>`;
}

/**
 * @param {Session} session
 * @param {ServerInfo} server
 * @param {() => unknown} onCreated
 */
export function askToInvite({ client }, server, onCreated) {
  const options = LIFETIMES.map(
    ([hours, label]) => html`<option value=${hours} ?selected=${hours === DEFAULT_HOURS}>${label}</option>`,
  );
  const body = () => html`
    <p class="muted">Anyone who has the link and can sign in may join <bdi>${server.name}</bdi>, and read and write there.</p>
    <label>Expires<select name="hours">${options}</select></label>
    <label>Maximum uses<input name="uses" type="number" min="1" placeholder="No limit"></label>`;
  const dialog = formDialog({ title: "Invite people", verb: "Create link", body }, async (fields, signal) => {
    const hours = Number(fields.get("hours"));
    const expiresAt = hours ? Date.now() + hours * HOUR_MS : undefined;
    const usesMax = Number(fields.get("uses")) || undefined;
    const { code } = await client.createInvite(server.id, { expiresAt, usesMax, signal });
    dialog.close();
    showLink(`${location.origin}/${INVITE_PREFIX}${code}`);
    onCreated();
  });
}

/**
 * @param {Session} session
 * @param {Invite[]} invites
 * @param {(id: string) => unknown} revoke
 */
export function invitesView({ names }, invites, revoke) {
  /** @param {Invite} invite */
  const row = ({ id, created_at, created_by, expires_at, uses, uses_max }) => html`
    <li class="row">
      <div class="grow">
        <p>${uses_max ? `${number(uses)} of ${counted(uses_max, "use")}` : counted(uses, "use")} · ${expiry(expires_at)}</p>
        <p class="clip"><small>Created ${minute(created_at)}${created_by && html` by <bdi>${names.label(created_by)}</bdi>`}</small></p>
      </div>
      ${iconButton("trash", "Revoke invitation", () => revoke(id))}
    </li>`;
  return html`
    <h3 class="caption">Invitations</h3>
    <ul class="stack" aria-label="Invitations">${repeat(invites, ({ id }) => id, row)}</ul>`;
}

/** @param {number | undefined} at */
function expiry(at) {
  if (!at) return "never expires";
  return `${at > Date.now() ? "expires" : "expired"} ${minute(at)}`;
}

/** @param {string} link */
function showLink(link) {
  let isCopied = false;
  const copy = () =>
    dialog.attempt(async () => {
      isCopied = await copyText("Link", link);
    });
  /** @param {Event} event */
  const select = ({ target }) => /** @type {HTMLInputElement} */ (target).select();
  const dialog = listDialog({
    title: "Invitation link",
    hint: "Copy the link now. The cluster keeps only a hash of it, and cannot show it again.",
    body: () => html`<label>Link<input readonly autofocus value=${link} @focus=${select}></label>`,
    buttons: () =>
      html`<button class="primary" aria-live="polite" @click=${copy}>${isCopied ? "Copied" : "Copy link"}</button>`,
  });
}
