// The lists in the sidebar, and what stands in place of a channel while there is none.

import { html, nothing, repeat, typed } from "../ui/draw.js";
import { number } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { agentBadge, avatar, failure, focusMain, iconButton, navLink, unreadBadge } from "../ui/parts.js";
import { formDialog } from "../ui/prompt.js";
import { openAgentsDialog } from "./agents-dialog.js";
import { LISTED_MAX } from "./directory.js";
import { unreadWeight } from "./inbox.js";
import { unreadSigns } from "./inbox-view.js";
import { peopleField } from "./people-field.js";
import { openMembersDialog } from "./server-members.js";
import { membersOnlyField, openServerSettings } from "./settings.js";
import { unsentTexts } from "./unsent.js";

/** @import { ChannelInfo } from "../../accord.js" */
/** @import { App } from "../app.js" */

/** @param {App} app */
export function directoryView(app) {
  const { session, directory } = app;
  const { servers = [], server, serverInfo, isServerGone } = directory;
  const settings = serverInfo && iconButton("settings", "Server settings", () => openServerSettings(app, serverInfo));
  /** @type {Map<string, number>} */
  const unreadByServer = new Map();
  for (const item of session.memberships.state.channels) {
    unreadByServer.set(item.server_id, (unreadByServer.get(item.server_id) ?? 0) + unreadWeight(item));
  }
  const serverLinks = servers.map(
    ({ id, name, topic }) => html`
    <li><a class="server" href="#/chat/${id}" title=${topic ?? nothing} aria-current=${id === server ? "true" : nothing}>
      ${avatar(name)}<span class="grow clip">${name}</span>
      ${id === server ? icon("check") : unreadBadge(unreadByServer.get(id) ?? 0)}
    </a></li>`,
  );
  const serverList = list(app, "Servers", serverLinks, [
    serverInfo && session.site.settings.tokens
      ? iconButton("people", "Server members", () => openMembersDialog(app, serverInfo))
      : nothing,
    serverInfo && iconButton("agent", "Agents", () => openAgentsDialog(app, serverInfo.id)),
    settings,
    iconButton("plus", "New server", () => newServer(app)),
  ]);
  if (!server || isServerGone) return [serverList];
  /** @param {ChannelInfo[]} channels */
  const links = (channels) => channels.map((channel) => channelLink(app, channel));
  const direct = directory.direct.sort((a, b) => session.nameOf(a).localeCompare(session.nameOf(b)));
  const addChannel = iconButton("plus", "New channel", () => newChannel(app, server));
  const addDirect = iconButton("plus", "New direct message", () => newDirect(app, server));
  return [
    serverList,
    list(app, "Channels", links(directory.named), addChannel),
    session.hasMemberships ? list(app, "Direct messages", links(direct), addDirect) : nothing,
  ];
}

/**
 * @param {App} app
 * @param {ChannelInfo} channel
 */
function channelLink({ session, rooms }, channel) {
  const { id, server_id, users, agent } = channel;
  const room = rooms.get(id);
  const counts = session.memberships.get(id) ?? { unread: room?.missed ?? 0 };
  const name = session.nameOf(channel);
  const others = users?.filter((user) => user !== session.username).join(", ");
  const sign = users ? avatar(name, agent || others || session.username) : icon(channel.private ? "lock" : "hash");
  const draft = html`<span class="row" title="Draft">${icon("edit")}<span class="unseen">draft</span></span>`;
  const label = html`
    ${sign}<span class="grow clip" title=${others || nothing}>${name}</span>
    ${agent ? agentBadge() : nothing}
    ${channel.private && !users ? html`<span class="unseen">private</span>` : nothing}${unreadSigns(counts)}
    ${unsentTexts.hasDraft(id) && !room?.isShown ? draft : nothing}`;
  return navLink(`#/chat/${server_id}/${id}`, room?.isShown ?? false, label);
}

/** @param {App} app */
export function welcomeView(app) {
  return html`<div class="scroll"><div class="welcome stack">${firstStep(app)}</div></div>`;
}

/**
 * Replaces a channel that was deleted, or no longer admits the user. It shows the user's unsent text, which is stored nowhere else.
 * @param {App} app
 * @param {import("./room.js").Room} room
 */
export function goneView(app, room) {
  const { info, unsent } = room;
  const texts = [...unsent.refused.map(({ pending }) => pending.message), ...unsent.drafts.values()];
  /** @type {[unknown, string]} */
  let [title, detail] = ["No such channel", "It was deleted or is private, or the link is wrong."];
  if (info?.private && !info.direct) {
    title = html`You no longer have access to #<bdi>${info.name}</bdi>`;
    detail = "You are no longer a member, or the channel was deleted.";
  } else if (info && app.directory.isServerGone) {
    [title, detail] = ["You no longer have access to this server", "You are no longer a member, or it was deleted."];
  } else if (room.channel.state.error?.status === 403) {
    [title, detail] = ["You have no access to this channel", "Ask one of the server's managers for an invitation."];
  } else if (info?.direct) [title, detail] = ["This conversation was deleted", "Its messages were deleted with it."];
  else if (info) [title, detail] = [html`#<bdi>${info.name}</bdi> was deleted`, "Its messages were deleted with it."];
  const kept = html`<div class="unsent stack"><h3 class="caption">Your unsent text</h3>${texts.map((text) => html`<pre>${text}</pre>`)}</div>`;
  return html`
    <div class="scroll"><div class="welcome stack">
      ${gone(app, title, detail)}
      ${texts.length > 0 ? kept : nothing}
    </div></div>`;
}

/**
 * @param {App} app
 * @param {unknown} title
 * @param {string} detail
 */
function gone(app, title, detail) {
  return html`
    <div role="alert"><h2 class="title">${title}</h2></div>
    <p class="muted">${detail}</p>
    <button class="primary" @click=${() => app.leaveDeleted().then(focusMain)}>Continue</button>`;
}

/** @param {App} app */
function firstStep(app) {
  const { session, directory } = app;
  const { servers, server, channels, error } = directory;
  if (directory.isServerGone)
    return gone(app, "No such server", "It was deleted or you are not a member, or the link is wrong.");
  if (error) return failure(error);
  if (!servers || (server && !channels)) return html`<p class="muted">Loading…</p>`;
  if (session.isReadOnly) return html`<h2 class="title">Nothing to read yet</h2>`;
  if (server) {
    return html`
      <h2 class="title">No channels yet</h2>
      <p class="muted">A channel is an ordered log of messages, with a leader of its own.</p>
      <button class="primary" @click=${() => newChannel(app, server)}>Create a channel</button>`;
  }
  const start = () =>
    session.attempt(async () => {
      const { server_id, id } = await directory.playground("general");
      if (app.view === "chat") go(`${server_id}/${id}`);
    });
  return html`
    <img src="/web/icon.svg" alt="" width="52" height="52">
    <h2 class="title">Welcome to Accord</h2>
    <p class="muted">
      Every message is on a majority of disks before it counts as sent. Open a channel, say something, and see
      the conversation outlive a node.
    </p>
    <div class="row wrap">
      <button class="primary" @click=${start}>Start chatting</button>
      <button @click=${() => newServer(app)}>Name your own server</button>
    </div>
    <small>“Start chatting” creates the server Playground with the channel #general.</small>
    ${session.identity.username ? nothing : html`<small>A channel also appears here as soon as someone adds you to it. To join a server, open its invitation link.</small>`}`;
}

/**
 * @param {App} app
 * @param {string} title
 * @param {unknown[]} links
 * @param {unknown} tools
 */
function list({ session }, title, links, tools) {
  return html`
    <section>
      <div class="row"><h2 class="caption grow">${title}</h2>${session.isReadOnly ? nothing : tools}</div>
      <ul class=${title === "Servers" ? "servers" : nothing} aria-label=${title}>${links}</ul>
      ${links.length < LISTED_MAX ? nothing : html`<p class="caption">The first ${number(LISTED_MAX)}</p>`}
    </section>`;
}

/** @param {App} app */
function newServer({ session, directory }) {
  const body = () => html`
    <p class="muted">A server groups channels: a team, a customer, an app.</p>
    <label>Name<input name="name" required autocomplete="off"></label>
    ${membersOnlyField(session, false)}`;
  formDialog({ title: "New server", verb: "Create", body }, async (fields) => {
    const options = fields.has("members_only") ? { membersOnly: true } : {};
    const { id } = await session.client.createServer(String(fields.get("name")).trim(), options);
    await directory.refresh("linearizable");
    go(id);
  });
}

/**
 * @param {App} app
 * @param {string} server
 */
function newChannel({ session, directory }, server) {
  const members = peopleField(session, "Members");
  let isPrivate = false;
  /** @param {Event} event */
  const onToggle = ({ target }) => {
    isPrivate = /** @type {HTMLInputElement} */ (target).checked;
  };
  const privacy = () => html`
    <label class="check"><input type="checkbox" @input=${onToggle}>Private</label>
    <small>Only members and the server's managers see a private channel. You cannot change this later.</small>
    ${isPrivate ? members.view() : nothing}`;
  const body = () => html`
    <p class="muted">In ${directory.serverInfo?.name ?? "this server"}.</p>
    <label>Name<input name="name" required autocomplete="off"></label>
    ${session.hasMemberships ? privacy() : nothing}`;
  formDialog({ title: "New channel", verb: "Create", body }, async (fields) => {
    const options = isPrivate ? { private: true, members: members.users() } : {};
    const { id } = await session.client.createChannel(server, String(fields.get("name")).trim(), options);
    await directory.refresh("linearizable");
    go(`${server}/${id}`);
  });
}

/**
 * @param {App} app
 * @param {string} server
 */
function newDirect(app, server) {
  const { agents } = app.directory;
  let agent = "";
  const field = peopleField(app.session, "User names", { required: () => !agent });
  /** @param {Event} event */
  const onAgent = (event) => {
    agent = typed(event);
  };
  const agentField = () => {
    const names = (agents.all ?? []).filter(({ triggers }) => triggers?.includes("direct")).map(({ name }) => name);
    if (names.length === 0) return nothing;
    const options = repeat(names, String, (name) => html`<option>${name}</option>`);
    return html`<label>Agent<select @input=${onAgent}><option value="">None</option>${options}</select></label>`;
  };
  const body = () => html`
    <p class="muted">Talk to up to nine users. Other users cannot read along.</p>
    ${field.view()}${agentField()}
    ${agent ? html`<small>Whoever runs the agent can read the conversation. User names are optional.</small>` : nothing}`;
  const dialog = formDialog({ title: "New direct message", verb: "Open", body }, (_, signal) =>
    app.openDirect(server, field.users(), { agent: agent || undefined, signal }),
  );
  agents.refresh().then(dialog.redraw);
}

/** @param {string} ids */
function go(ids) {
  location.hash = `#/chat/${ids}`;
  focusMain();
}
