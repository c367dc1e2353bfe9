// A channel: the conversation, and beside it the side panel or the details: nodes, who is here, what is scheduled.

import { mapView } from "../cluster/map.js";
import { nodeList } from "../cluster/nodes.js";
import { html, nothing, redraw, repeat, unlessTyping } from "../ui/draw.js";
import { minute } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { closeDrawer, failure, iconButton } from "../ui/parts.js";
import { composerView, focusComposer } from "./composer.js";
import { membersView, presenceView } from "./members-view.js";
import { messagesView } from "./messages.js";
import { showInChannel } from "./navigation.js";
import { panelView } from "./panel.js";
import { describe } from "./retention.js";
import { isAtEnd, trackScroll } from "./scroll.js";

/** @import { App } from "../app.js" */
/** @import { Room } from "./room.js" */

/** Older messages are loaded this far before the user reaches them. */
const AHEAD_PX = 300;

/**
 * @param {App} app
 * @param {Room} room
 */
export function chatView(app, room) {
  const { viewport } = room;
  /** @param {Event} event */
  const onScroll = (event) => {
    const log = /** @type {Element} */ (event.target);
    const wasScrolledUp = room.isScrolledUp;
    room.isScrolledUp = !isAtEnd(log);
    if (room.isScrolledUp !== wasScrolledUp) redraw();
    const mayLoad = room.channel.state.hasOlder && !room.historyError && !room.excerpt && !viewport.hidesOlder;
    trackScroll(log, viewport);
    if (log.scrollTop < AHEAD_PX && mayLoad) room.loadOlder();
    room.reading.advance();
  };
  const skip = html`<button class="skip" @click=${() => focusComposer()}>Skip to writing <kbd aria-hidden="true">Ctrl+/</kbd></button>`;
  const [older, newer] = excerptButtons(room);
  // The log is no live region: it would read out each page of history. The session announces new messages.
  return html`
    <div class="chat">
      <div class="conversation grow">
        ${room.mayWrite ? skip : nothing}
        <div class="log scroll" role="log" aria-label="Messages" aria-live="off" tabindex="0" @scroll=${onScroll}
          ?data-hides-newer=${viewport.hidesNewer}>
          <div class="log-start stack">${room.excerpt ? older : start(app, room)}</div>
          <div>${unlessTyping(() => messagesView(room))}</div>
          ${newer}
        </div>
        ${warning(room)}${composerView(app, room)}
      </div>
      ${panelView(room)}
      <section id="details" class="details drawer" popover aria-label="About this channel" tabindex="0">
        ${closeDrawer("details")}${about(room)}${nodes(app)}
        ${presenceView(app, room)}${unlessTyping(() => membersView(app, room))}${scheduled(room)}
      </section>
    </div>`;
}

/**
 * @param {App} app
 * @param {Room} room
 */
function start({ session, monitor }, room) {
  const { hasOlder, status, messages } = room.channel.state;
  if (room.viewport.hidesOlder) return nothing;
  if (hasOlder) {
    return html`
      ${failure(room.historyError)}
      <button class="small" @click=${() => room.loadOlder()}>Load older messages</button>`;
  }
  if (status === "closed") return nothing;
  if (status === "joining" && messages.length === 0) return html`<p class="muted">Loading…</p>`;
  if ((messages[0]?.seq ?? room.head + 1) > 1) {
    const policy = room.info?.effective_retention;
    return html`
      <h2 class="title">${room.title}</h2>
      <p class="muted">Older messages have expired. ${policy && describe(policy)}</p>`;
  }
  if (room.info?.agent) {
    return html`
      <h2 class="title">${room.title}</h2>
      <p class="muted">
        This is the beginning of your direct conversation with the agent ${room.info.agent}. Whoever runs the agent can
        read it.
      </p>`;
  }
  if (room.info?.direct) {
    return html`
      <h2 class="title">${room.title}</h2>
      <p class="muted">This is the beginning of your direct conversation. Other users cannot read it.</p>`;
  }
  const plain = room.info?.private
    ? "This channel is private. Its members and the server's managers can read it."
    : "This is the beginning of the channel.";
  const other = monitor.urlBeside(session.client.state.node?.id) ?? session.url;
  const tour = html`
    Open a <a href="${other}/${location.hash}" target="_blank" rel="noopener">second window</a> and talk to
    yourself. Then kill a node, and keep talking.`;
  return html`
    <h2 class="title">Welcome to ${room.title}</h2>
    <p class="muted">
      ${session.site.settings.dev && !room.info?.private ? tour : plain}
      ${room.agents.commands.length > 0 ? html`Type <code>/</code> to ask an agent.` : nothing}
    </p>`;
}

/**
 * Returns the buttons above and below an excerpt, which move it through the history.
 * @param {Room} room
 */
function excerptButtons(room) {
  const messages = room.excerpt?.messages ?? [];
  const [first, last] = [messages[0]?.seq, messages[messages.length - 1]?.seq];
  /**
   * @param {number} seq
   * @param {string} label
   */
  const button = (seq, label) => html`<button class="small" @click=${() => showInChannel(room, seq)}>${label}</button>`;
  return [
    room.excerpt?.hasOlder ? button(first, "Show older messages") : nothing,
    last < room.head ? html`<p class="log-end">${button(last + 1, "Show newer messages")}</p>` : nothing,
  ];
}

/** @param {Room} room */
function about({ info }) {
  if (!info?.topic && !info?.effective_retention) return nothing;
  return html`
    <div class="stack">
      <h2 class="caption">About</h2>
      ${info.topic && html`<p class="topic" dir="auto">${info.topic}</p>`}
      ${info.effective_retention && html`<small>${describe(info.effective_retention)}</small>`}
    </div>`;
}

/** @param {Room} room */
function warning(room) {
  if (!room.warning) return nothing;
  const dismiss = () => {
    room.warning = "";
    redraw();
  };
  return html`
    <p class="notice warn">
      ${icon("alert")}<span class="grow">${room.warning}</span>${iconButton("close", "Dismiss warning", dismiss)}
    </p>`;
}

/** @param {App} app */
function nodes({ monitor }) {
  if (monitor.nodes.length === 0) return nothing;
  return html`<div class="stack"><h2 class="caption">Nodes</h2>${mapView(monitor)}${nodeList(monitor)}</div>`;
}

/** @param {Room} room */
function scheduled(room) {
  if (room.scheduled.length === 0) return nothing;
  /** @param {import("../../accord.js").Scheduled} entry */
  const row = ({ id, username, message, deliver_at }) => html`
    <li class="row">
      <div class="grow">
        <p class="clip" title=${message}>${message}</p>
        <small><bdi>${room.session.names.label(username)}</bdi> · ${minute(deliver_at)}</small>
      </div>
      ${iconButton("close", "Cancel scheduled message", () => room.session.attempt(() => room.unschedule(id)))}
    </li>`;
  return html`
    <div class="stack">
      <h2 class="caption">Scheduled</h2>
      <ul class="stack" aria-label="Scheduled">${repeat(room.scheduled, ({ id }) => id, row)}</ul>
    </div>`;
}
