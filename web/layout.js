// What surrounds the chat and the cluster view: navigation, the user, and the state of the connection.

import { VIEW_TITLES } from "./app.js";
import { directoryView, goneView, welcomeView } from "./chat/directory-view.js";
import { unreadWeight } from "./chat/inbox.js";
import { inboxView } from "./chat/inbox-view.js";
import { invitationView } from "./chat/invites.js";
import { openPanel } from "./chat/navigation.js";
import { serverSearchView } from "./chat/server-search.js";
import { openChannelSettings } from "./chat/settings.js";
import { chatView } from "./chat/view.js";
import { clusterView } from "./cluster/view.js";
import { accountView } from "./sign-in.js";
import { html, nothing, repeat } from "./ui/draw.js";
import { icon } from "./ui/icons.js";
import { agentBadge, bar, iconButton, navLink, shell } from "./ui/parts.js";

/** @import { App } from "./app.js" */

/** @param {App} app */
export function appView(app) {
  const { session, view } = app;
  const { serverInfo } = app.directory;
  const { cluster, docs } = session.site.settings;
  const sidebar = html`
    <ul>
      ${navLink("#/chat", view === "chat", [icon("chat"), "Chat"])}
      ${session.hasInbox ? navLink("#/inbox", view === "inbox", [icon("inbox"), "Inbox"]) : nothing}
      ${session.hasInbox && serverInfo ? navLink(`#/search/${serverInfo.id}`, view === "search", [icon("search"), "Search"]) : nothing}
      ${navLink("#/cluster", view === "cluster", [icon("cluster"), "Cluster"])}
      ${docs ? navLink(`${session.url}/docs`, false, [icon("code"), "API"]) : nothing}
    </ul>
    <div class="scroll">${directoryView(app)}</div>
    ${accountView(app)}`;
  const main = html`
    ${top(app)}
    <div class="alerts" role="alert">${outage(app)}${error(app)}</div>
    ${content(app)}
    <p class="unseen" aria-live="polite">${session.announcement}</p>`;
  return shell(cluster, sidebar, main);
}

/** @param {App} app */
function content(app) {
  const { view, directory } = app;
  if (view === "cluster") return clusterView(app);
  if (view === "invitation") return invitationView(app);
  if (view === "inbox") return inboxView(app);
  if (view === "search" && directory.server && !directory.isServerGone) return serverSearchView(app, directory.server);
  if (view === "search" || !app.room) return welcomeView(app);
  if (app.room.isGone) return goneView(app, app.room);
  // Keyed, so that no field or scroll position passes from one channel to the next.
  return repeat(
    [app.room],
    (room) => room,
    (room) => chatView(app, room),
  );
}

/** @param {App} app */
function top(app) {
  const { session, room, directory, view } = app;
  const { node } = session.client.state;
  const connection = node
    ? html`<span class="badge dot good connected"><span>Connected to node ${node.id}</span></span>`
    : html`<span class="badge warn">Connecting…</span>`;
  const hasUnread = session.memberships.state.channels.some(
    (item) => unreadWeight(item) > 0 && !app.rooms.get(item.id)?.isShown,
  );
  if (view === "search" && directory.serverInfo) {
    return bar(html`Search <bdi>${directory.serverInfo.name}</bdi>`, connection, hasUnread);
  }
  if (view !== "chat" || !room || room.isGone) return bar(VIEW_TITLES[view], connection, hasUnread);
  const details = html`
    <button class="quiet square opens-details" popovertarget="details" aria-label="Details">${icon("panel")}</button>`;
  const { info } = room;
  const search = iconButton("search", "Search messages", () => openPanel(room, "search"));
  const state = iconButton("key", "Channel state", () => openPanel(room, "state"));
  const settings =
    info &&
    !info.direct &&
    room.mayWrite &&
    iconButton("settings", "Channel settings", () => openChannelSettings(app, info));
  const sign = info?.private ? html`${icon("lock")}<span class="unseen">Private</span>` : "#";
  const title = html`${info?.direct ? nothing : sign} <bdi>${room.name}</bdi> ${info?.agent ? agentBadge() : nothing} <small><bdi>${info?.topic ?? directory.serverInfo?.name}</bdi></small>`;
  return bar(title, [connection, search, state, settings || nothing, details], hasUnread);
}

/** @param {App} app */
function outage({ session: { client, hasOutage, isUpgradeBlocked } }) {
  const { previous, reason } = client.state;
  if (!hasOutage) return nothing;
  const cause = previous ? `Lost node ${previous.id}` : "No WebSocket yet";
  const text =
    isUpgradeBlocked && !previous
      ? "Requests reach the node, but WebSockets do not. A proxy must use HTTP/1.1, and pass the Upgrade and Connection headers."
      : `${cause}: ${reason}. Your messages wait here until a node answers.`;
  return html`
    <p class="notice warn">
      <span class="grow">${text}</span>
      <button class="small" @click=${() => client.retryNow()}>Try now</button>
    </p>`;
}

/** @param {App} app */
function error({ session }) {
  if (!session.error) return nothing;
  return html`
    <p class="notice bad">
      <span class="grow">${session.error}</span>${iconButton("close", "Dismiss", () => session.showError(""))}
    </p>`;
}
