// The dialog with a server's members. Its managers also add, invite and remove users there.

import { html, nothing, repeat } from "../ui/draw.js";
import { icon } from "../ui/icons.js";
import { listDialog } from "../ui/list-dialog.js";
import { focusMain, iconButton } from "../ui/parts.js";
import { formDialog } from "../ui/prompt.js";
import { askToInvite, invitesView } from "./invites.js";
import { peopleField } from "./people-field.js";
import { fullName, personView } from "./person.js";
import { UserPages } from "./user-pages.js";

/** @import { ServerInfo } from "../../accord.js" */
/** @import { App } from "../app.js" */

/**
 * @param {App} app
 * @param {ServerInfo} server
 */
export function openMembersDialog(app, server) {
  const { session } = app;
  const { client } = session;
  const pages = new UserPages(session.names, async (options) => {
    const { members, next } = await client.serverMembers(server.id, options);
    return { users: members, next };
  });
  /** @type {import("../../accord.js").Invite[] | undefined} Absent unless the user manages the server. */
  let invites;
  const invite = html`
    <button class="primary" @click=${() => askToInvite(session, server, reload)}>${icon("link")}Invite…</button>`;
  const dialog = listDialog({
    title: "Server members",
    hint: server.members_only
      ? html`Only members and managers can open <bdi>${server.name}</bdi>.`
      : html`Users with rights in the whole cluster can open <bdi>${server.name}</bdi> without being members.`,
    body,
    buttons: () => (invites ? invite : nothing),
    aside: () => html`<button class="quiet aside bad" @click=${leave}>Leave server…</button>`,
  });

  function reload() {
    const readInvites = client.invites(server.id).catch((error) => {
      if (![401, 403].includes(error.status)) throw error;
      return undefined;
    });
    return dialog.attempt(async () => {
      [invites] = await Promise.all([readInvites, pages.load()]);
    });
  }

  function add() {
    const field = peopleField(session, "User names", { required: true });
    const body = () => html`<p class="muted">New members can read and write in all public channels.</p>${field.view()}`;
    formDialog({ title: "Add members", verb: "Add", body }, async (_, signal) => {
      try {
        for (const user of field.users()) await client.addServerMember(server.id, user, { signal });
      } finally {
        reload();
      }
    });
  }

  /** @param {string} user */
  function remove(user) {
    const body = () => html`<p class="muted">${fullName(session, user)} loses ${losses(server)}</p>`;
    dialog.focusTitle();
    formDialog({ title: "Remove this member?", verb: "Remove", tone: "danger", body }, async (_, signal) => {
      await client.removeServerMember(server.id, user, { signal });
      await reload();
    });
  }

  function leave() {
    dialog.close();
    askToLeave(app, server);
  }

  /** @param {string} id */
  function revoke(id) {
    dialog.focusTitle();
    return dialog.attempt(() => client.deleteInvite(server.id, id).then(reload));
  }

  /** @param {string} user */
  function talk(user) {
    return dialog.attempt(async () => {
      await app.openDirect(server.id, [user], { signal: dialog.signal });
      dialog.close();
      focusMain();
    });
  }

  /** @param {import("../../accord.js").Member} member */
  function row({ username, allow, banned }) {
    const label = session.names.label(username);
    const buttons = [
      iconButton("chat", `Send a direct message to ${label}`, () => talk(username)),
      invites ? iconButton("close", `Remove ${label}`, () => remove(username)) : nothing,
    ];
    return html`
      <li class="row">
        <div class="person grow">
          ${personView(session, username)}
          ${allow?.includes("manage") ? html`<span class="badge">manager</span>` : nothing}
          ${banned ? html`<span class="badge bad">banned</span>` : nothing}
        </div>
        ${username === session.username ? nothing : buttons}
      </li>`;
  }

  function body() {
    const { users } = pages;
    if (!users) return undefined;
    return html`
      <div class="people">
        <div class="row"><h3 class="caption grow">Members</h3>${invites ? iconButton("plus", "Add members", add) : nothing}</div>
        <ul aria-label="Server members">${repeat(users, ({ username }) => username, row)}</ul>
        ${users.length === 0 ? html`<small>None.</small>` : nothing}
      </div>
      ${pages.pagerView(dialog.attempt)}
      ${invites?.length ? invitesView(session, invites, revoke) : nothing}`;
  }

  reload();
}

/**
 * @param {App} app
 * @param {ServerInfo} server
 */
function askToLeave(app, server) {
  const body = () => html`<p class="muted">You lose ${losses(server)}</p>`;
  const dialog = formDialog({ title: "Leave this server?", verb: "Leave", tone: "danger", body }, async (_, signal) => {
    await app.session.client.leaveServer(server.id, { signal });
    await app.leaveDeleted();
    dialog.close();
    focusMain();
  });
}

/** @param {ServerInfo} server */
function losses({ name }) {
  return html`all rights granted in <strong><bdi>${name}</bdi></strong>, including private channels and direct
    conversations. Joining again does not bring those back. The messages are kept.`;
}
