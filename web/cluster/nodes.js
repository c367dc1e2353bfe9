// The nodes: as a short list beside the chat, and as cards.

import { html, nothing } from "../ui/draw.js";
import { bytes, number } from "../ui/format.js";

/** @import { Member, Monitor, Report } from "./monitor.js" */

/** @param {Monitor} monitor */
export function nodeList(monitor) {
  const rows = monitor.nodes.map(
    (node) => html`
    <li class="row"><span class="grow">Node ${node.id}</span>${status(monitor, node)}${button(monitor, node)}</li>`,
  );
  return html`<ul class="stack">${rows}</ul>`;
}

/**
 * @param {Monitor} monitor
 * @param {Member} node
 */
export function nodeCard(monitor, node) {
  const report = monitor.reports.find((known) => known.node === node.id);
  const facts = [node.api, node.zone && `zone ${node.zone}`, report?.version];
  const silence = node.up ? "No figures: this page has not reached the node." : "The node does not answer.";
  return html`
    <section class="node card stack ${node.up ? "" : "down"}" aria-label="Node ${node.id}">
      <div>
        <div class="row"><h2 class="grow">Node ${node.id}</h2>${status(monitor, node)}${button(monitor, node)}</div>
        <small>${facts.filter(Boolean).join(" · ")}</small>
      </div>
      ${report ? figures(report) : html`<p class="muted">${silence}</p>`}
    </section>`;
}

/** @param {Report} report */
function figures({ groups, usage }) {
  return html`
    <dl class="figures">
      <div><dt>Leads</dt><dd>${number(groups.leading)} <small>of ${number(groups.open)} awake</small></dd></div>
      <div><dt>Sockets</dt><dd>${number(usage.sockets)}</dd></div>
      <div><dt>On disk</dt><dd>${bytes(usage.disk_bytes)}</dd></div>
      <div><dt>Disk free</dt><dd>${bytes(usage.free_bytes)}</dd></div>
    </dl>`;
}

/**
 * @param {Monitor} monitor
 * @param {Member} node
 */
function status({ orders, overview }, { id, up }) {
  if (!overview) return html`<span class="badge">Unknown</span>`;
  if (orders.has(id))
    return html`<span class="badge warn">${orders.get(id) === "kill" ? "Killing…" : "Starting…"}</span>`;
  return up ? html`<span class="badge dot good">Up</span>` : html`<span class="badge bad">Down</span>`;
}

/**
 * One element for both verbs, and never `disabled`, so that it keeps the focus.
 * @param {Monitor} monitor
 * @param {Member} node
 */
function button(monitor, { id, up }) {
  const { session } = monitor;
  if (!session.site.settings.dev) return nothing;
  const label = up ? "Kill" : "Restart";
  const order = () => session.attempt(() => monitor.order(id, up ? "kill" : "start"));
  return html`
    <button class="small order ${up ? "" : "primary"}" aria-label="${label} node ${id}"
      aria-disabled=${monitor.orders.has(id) || !monitor.urlBeside(id)} @click=${order}>${label}</button>`;
}
