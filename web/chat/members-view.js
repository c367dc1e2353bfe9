// The lists of a channel's members and of the users who are present, and the menu of a user.

import { html, nothing, repeat } from "../ui/draw.js";
import { number } from "../ui/format.js";
import { menuItem, openMenu } from "../ui/menu.js";
import { focusMain, iconButton } from "../ui/parts.js";
import { formDialog } from "../ui/prompt.js";
import { MEMBERS_SHOWN_MAX } from "./members.js";
import { peopleField } from "./people-field.js";
import { fullName, personView } from "./person.js";

/** @import { App } from "../app.js" */
/** @import { Room } from "./room.js" */

/**
 * @param {App} app
 * @param {Room} room
 */
export function membersView(app, room) {
  const { users, hasMore } = room.members;
  if (!users || room.channel.state.status === "closed") return nothing;
  const more =
    users.length < MEMBERS_SHOWN_MAX
      ? html`<button class="small" @click=${() => room.members.showMore()}>Show more members</button>`
      : html`<small>The first ${number(MEMBERS_SHOWN_MAX)}</small>`;
  return html`
    <div class="people stack">
      <div class="row">
        <h2 class="caption grow">Members · ${number(users.length)}${hasMore ? "+" : ""}</h2>
        ${room.info?.direct ? nothing : iconButton("plus", "Add members", () => askForMembers(room))}
      </div>
      ${people(app, room, "Members", users)}
      ${hasMore ? more : nothing}
      <div class="row wrap">${ownButtons(app, room)}</div>
    </div>`;
}

/**
 * @param {App} app
 * @param {Room} room
 */
export function presenceView(app, room) {
  const { count, users } = room.channel.state.presence;
  return html`
    <div class="people stack">
      <h2 class="caption">Here now · ${number(count)}</h2>
      ${users ? people(app, room, "Here now", users) : html`<small>Too many to name.</small>`}
    </div>`;
}

/**
 * Replaces the editor while the user blocks the other user of a direct conversation.
 * @param {Room} room
 */
export function blockNotice(room) {
  const { session, members } = room;
  const user = room.info?.users?.length === 2 && room.info.users.find((name) => members.isBlocked(name));
  if (!user) return undefined;
  return html`
    <p class="notice info">
      <span class="grow">You blocked <bdi>${session.names.label(user)}</bdi>.</span>
      <button class="small" @click=${() => session.attempt(() => members.setBlocked(user, false))}>Unblock</button>
    </p>`;
}

/**
 * @param {App} app
 * @param {Room} room
 * @param {string} label
 * @param {readonly string[]} users
 */
function people(app, room, label, users) {
  const { session } = room;
  /** @param {string} user */
  const row = (user) => {
    const [name, isOwn] = [session.names.of(user), user === session.username];
    const status = room.members.isBlocked(user) ? "blocked" : room.members.banned.includes(user) && "banned";
    const content = [personView(session, user), status ? html`<small>${status}</small>` : nothing];
    if (isOwn || !session.hasMemberships) return html`<li class="person" title=${user}>${content}</li>`;
    /** @param {Event} event */
    const open = ({ currentTarget }) => openMenu(/** @type {Element} */ (currentTarget), name, menu(app, room, user));
    return html`<li><button class="quiet person" title=${user} aria-haspopup="dialog" @click=${open}>${content}</button></li>`;
  };
  return html`<ul aria-label=${label}>${repeat(users, (user) => user, row)}</ul>`;
}

/**
 * @param {App} app
 * @param {Room} room
 * @param {string} user
 */
function menu(app, room, user) {
  const { session, members, info, channel } = room;
  const isPair = info?.users?.length === 2 && info.users.includes(user);
  const talk = () => session.attempt(() => app.openDirect(channel.server, [user]));
  const block = members.isBlocked(user)
    ? menuItem("block", "Unblock", () => session.attempt(() => members.setBlocked(user, false)))
    : menuItem("block", "Block…", () => askToBlock(room, user), "bad");
  const needsToken = html`<p class="menu-note"><small>A guest cannot block users.</small></p>`;
  const remove = menuItem("leave", "Remove from channel…", () => askToRemove(room, user), "bad");
  return html`
    <p class="menu-title"><small>User name</small> <bdi>${user}</bdi></p>
    ${isPair ? nothing : menuItem("chat", "Send a direct message", talk)}
    ${isPair && session.identity.username ? needsToken : isPair || session.blocks.users ? block : nothing}
    ${!info?.direct && members.users?.includes(user) ? remove : nothing}`;
}

/**
 * @param {App} app
 * @param {Room} room
 */
function ownButtons(app, room) {
  const { session, members, info, membership } = room;
  /** @type {(label: string, action: () => unknown) => unknown} */
  const button = (label, action) => html`<button class="small" @click=${action}>${label}</button>`;
  if (!info) return nothing;
  if (info.direct)
    return membership ? button("Hide conversation", () => session.attempt(() => depart(app, room))) : nothing;
  // One template for both, so that the button keeps the focus.
  if (!membership) return button("Join channel", () => session.attempt(() => members.join()));
  return button("Leave channel", () => (info.private ? askToLeave(app, room) : session.attempt(() => members.leave())));
}

/**
 * Leaves a private channel or hides a direct conversation, and goes to another channel.
 * @param {App} app
 * @param {Room} room
 */
async function depart(app, room) {
  await room.members.leave();
  if (app.room === room) await app.leaveDeleted();
  focusMain();
}

/**
 * @param {App} app
 * @param {Room} room
 */
function askToLeave(app, room) {
  const body = () => html`
    <p class="muted">
      You lose access to <strong><bdi>${room.title}</bdi></strong> and its messages. Only a manager can add you again.
    </p>`;
  const dialog = formDialog({ title: "Leave this private channel?", verb: "Leave", tone: "danger", body }, async () => {
    await depart(app, room);
    dialog.close();
    focusMain();
  });
}

/** @param {Room} room */
function askForMembers(room) {
  const field = peopleField(room.session, "User names", { required: true, excluded: room.members.users });
  const hint = room.info?.private
    ? "They can read all earlier messages too."
    : "The channel gets a badge in their lists.";
  const body = () => html`<p class="muted">${hint} Only a manager of the channel can add others.</p>${field.view()}`;
  formDialog({ title: "Add members", verb: "Add", body }, (_, signal) =>
    room.members.change("addMember", field.users(), signal),
  );
}

/**
 * @param {Room} room
 * @param {string} user
 */
function askToRemove(room, user) {
  const effect = room.info?.private ? "loses access to this channel" : "can still open this public channel";
  const body = () => html`
    <p class="muted">${fullName(room.session, user)} ${effect}. Only a manager of the channel can remove others.</p>`;
  formDialog({ title: "Remove this member?", verb: "Remove", tone: "danger", body }, (_, signal) =>
    room.members.change("removeMember", [user], signal),
  );
}

/**
 * @param {Room} room
 * @param {string} user
 */
function askToBlock(room, user) {
  const effect = room.session.blocks.users
    ? "can no longer send you direct messages in any server, and this page folds their other messages"
    : "can no longer read or write in this conversation";
  const body = () => html`<p class="muted">${fullName(room.session, user)} ${effect}, until you undo this.</p>`;
  formDialog({ title: "Block this user?", verb: "Block", tone: "danger", body }, (_, signal) =>
    room.members.setBlocked(user, true, signal),
  );
}
