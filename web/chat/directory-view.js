// The lists in the sidebar, and what stands in place of a channel while there is none.

import { html, nothing } from "../ui/draw.js";
import { number } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { avatar, failure, focusMain, iconButton, navLink } from "../ui/parts.js";
import { prompt } from "../ui/prompt.js";
import { LISTED_MAX } from "./directory.js";
import { openServerSettings } from "./settings.js";

/** @import { App } from "../app.js" */

/** @param {App} app */
export function directoryView(app) {
  const { servers = [], channels = [], server, serverInfo, isServerGone } = app.directory;
  const settings = serverInfo && iconButton("settings", "Server settings", () => openServerSettings(app, serverInfo));
  const serverLinks = servers.map(
    ({ id, name, topic }) => html`
    <li><a class="server" href="#/chat/${id}" title=${topic ?? nothing} aria-current=${id === server ? "true" : nothing}>
      ${avatar(name)}<span class="grow clip">${name}</span>${id === server ? icon("check") : nothing}
    </a></li>`,
  );
  const channelLinks = channels.map(({ id, name }) => {
    const room = app.rooms.get(id);
    const unread = html`<span class="badge good">${room?.unread}<span class="unseen"> unread</span></span>`;
    const label = html`${icon("hash")}<span class="grow clip">${name}</span>${room?.unread ? unread : nothing}`;
    return navLink(`#/chat/${server}/${id}`, room?.isShown ?? false, label);
  });
  return [
    list(app, "Servers", serverLinks, [settings, iconButton("plus", "New server", () => newServer(app))]),
    server && !isServerGone
      ? list(
          app,
          "Channels",
          channelLinks,
          iconButton("plus", "New channel", () => newChannel(app, server)),
        )
      : nothing,
  ];
}

/** @param {App} app */
export function welcomeView(app) {
  return html`<div class="scroll"><div class="welcome stack">${firstStep(app)}</div></div>`;
}

/**
 * Replaces a deleted channel. It shows the user's unsent text, which is stored nowhere else.
 * @param {App} app
 * @param {import("./room.js").Room} room
 */
export function goneView(app, { info, unsent }) {
  const texts = [...unsent.refused.map(({ pending }) => pending.message), ...unsent.drafts.values()];
  const title = info ? html`#<bdi>${info.name}</bdi> was deleted` : "No such channel";
  const kept = html`<div class="unsent stack"><h3 class="caption">Your unsent text</h3>${texts.map((text) => html`<pre>${text}</pre>`)}</div>`;
  return html`
    <div class="scroll"><div class="welcome stack">
      ${gone(app, title, info ? "Its messages were deleted with it." : "It was deleted, or the link is wrong.")}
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
  if (directory.isServerGone) return gone(app, "No such server", "It was deleted, or the link is wrong.");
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
      go(`${server_id}/${id}`);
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
    <small>“Start chatting” creates the server Playground with the channel #general.</small>`;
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
      <ul class=${title.toLowerCase()}>${links}</ul>
      ${links.length < LISTED_MAX ? nothing : html`<p class="caption">The first ${number(LISTED_MAX)}</p>`}
    </section>`;
}

/** @param {App} app */
function newServer({ session, directory }) {
  const hint = "A server groups channels: a team, a customer, an app.";
  prompt({ title: "New server", hint, label: "Name", verb: "Create" }, async (name) => {
    const { id } = await session.client.createServer(name);
    await directory.refresh("linearizable");
    go(id);
  });
}

/**
 * @param {App} app
 * @param {string} server
 */
function newChannel({ session, directory }, server) {
  const hint = `In ${directory.serverInfo?.name ?? "this server"}.`;
  prompt({ title: "New channel", hint, label: "Name", verb: "Create" }, async (name) => {
    const { id } = await session.client.createChannel(server, name);
    await directory.refresh("linearizable");
    go(`${server}/${id}`);
  });
}

/** @param {string} ids */
function go(ids) {
  location.hash = `#/chat/${ids}`;
  focusMain();
}
