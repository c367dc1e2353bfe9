// The cluster: whether all is well and if not why, the nodes, the charts, and a node's log of leaders.

import { html, nothing, redraw, repeat, typed } from "../ui/draw.js";
import { counted, moment } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { chartView } from "./chart.js";
import { mapView } from "./map.js";
import { hasMajority, voters } from "./monitor.js";
import { movesView } from "./moves.js";
import { nodeCard } from "./nodes.js";
import { openSubscriptionsDialog } from "./subscriptions.js";
import { askForUser } from "./users.js";

/** @import { App } from "../app.js" */
/** @import { Monitor, Report } from "./monitor.js" */

const FIGURES = /** @type {const} */ ([
  { key: "rate", title: "Message rate", unit: "per second", about: "Sent to the nodes that this page reaches" },
  { key: "latencyMs", title: "Message latency", unit: "ms", about: "The slowest of this window's own messages" },
  { key: "flushMs", title: "Disk flush", unit: "ms", about: "Mean of the slowest node" },
]);

/** @type {number | undefined} The node whose log the user has chosen. */
let logNode;

/** @param {App} app */
export function clusterView(app) {
  const { monitor } = app;
  const { overview, refusal } = monitor;
  if (refusal || !overview) {
    return html`
      <div class="welcome stack">
        <h2 class="title">${refusal ? "For operators only" : "Waiting for a node"}</h2>
        <p class="muted">${refusal || "This view fills as soon as one answers."}</p>
      </div>`;
  }
  return html`
    <div class="scroll" tabindex="0" role="region" aria-label="Cluster"><div class="sheet stack">
      ${health(app, overview)}
      <div class="cards">${repeat(
        monitor.nodes,
        ({ id }) => id,
        (node) => nodeCard(monitor, node),
      )}</div>
      ${movesView(monitor)}
      ${notices(monitor, overview)}
      <div class="cards">${FIGURES.map((figure) => chartView(monitor.history.samples, figure))}</div>
      ${leaderLog(monitor.reports, overview)}
    </div></div>`;
}

/**
 * @param {App} app
 * @param {Report} overview
 */
function health({ monitor, session, traffic }, overview) {
  const { nodes, replication, directory } = overview;
  const up = nodes.filter((node) => node.up).length;
  const hasLeader = nodes.some((node) => node.up && node.id === directory.leader) && hasMajority(nodes);
  const devButtons = html`
    <button class="small" @click=${() => session.attempt(() => traffic.toggle())}>
      ${traffic.isRunning ? "Stop" : "Send"} sample traffic
    </button>
    <button class="small" aria-disabled=${monitor.isAdding} @click=${() => session.attempt(() => monitor.add())}>
      Add node
    </button>`;
  return html`
    <div class="health">
      <div class="stack">
        <h2 class="title" aria-live="polite">${verdict(monitor.reports, overview)}</h2>
        <p class="muted">
          ${up} of ${counted(nodes.length, "node")} up · ${counted(replication, "replica")} of each channel ·
          ${hasLeader ? `node ${directory.leader}` : "no node"} leads the directory
        </p>
        ${lastBackup(overview)}
        ${lastScrub(overview)}
        <div class="row wrap">
          ${session.site.settings.dev ? devButtons : nothing}
          <button class="small" @click=${() => openSubscriptionsDialog(session.client)}>Subscriptions</button>
          <button class="small" @click=${() => askForUser(session)}>User data</button>
        </div>
      </div>
      ${mapView(monitor)}
    </div>`;
}

/** @param {Report} overview */
function lastBackup({ last_backup }) {
  // An older node does not report it.
  if (last_backup === undefined) return nothing;
  if (last_backup === null) return html`<p class="muted">No backup yet</p>`;
  return html`<p class="muted">Last backup: <time>${moment(last_backup)}</time></p>`;
}

/** @param {Report} overview */
function lastScrub({ last_scrub, scrubs_pending }) {
  if (last_scrub === undefined) return nothing;
  const last = last_scrub === null ? "No scrub yet" : html`Last scrub: <time>${moment(last_scrub)}</time>`;
  return html`<p class="muted">${last}${scrubs_pending ? ` · scrubbing on ${counted(scrubs_pending, "node")}` : ""}</p>`;
}

/**
 * @param {Report[]} reports
 * @param {Report} overview
 */
function verdict(reports, { node, nodes, replication, replicas_missing, replicas_damaged, moves_pending }) {
  const down = voters(nodes).filter(({ up }) => !up).length;
  if (!hasMajority(nodes)) return `Node ${node} reaches no majority`;
  if (2 * down >= replication) return "Some channels may lack a majority";
  if (down > 0 || replicas_missing > 0) return "Serving, with less redundancy";
  if (replicas_damaged) return "Serving, with damaged data";
  if (moves_pending) return "Moving replicas";
  if (nodes.some(({ state }) => state === "joining")) return "A node is joining";
  return reports.some(({ problems }) => problems.length > 0) ? "Something needs attention" : "All is well";
}

/**
 * @param {Monitor} monitor
 * @param {Report} overview
 */
function notices({ reports, session }, overview) {
  // Nodes word one outage differently, so only one of them is quoted.
  const source = [overview, ...reports].find(({ problems }) => problems.length > 0);
  return [
    source?.problems.map(
      (problem, index) => html`
      <p class="notice warn">
        ${icon("alert")}
        <span class="grow">Node ${source.node} reports: ${problem}. ${source.problem_details?.[index]?.action}</span>
      </p>`,
    ),
    session.failover && html`<p class="notice good">${icon("swap")}This window: ${session.failover}</p>`,
  ];
}

/**
 * @param {Report[]} reports
 * @param {Report} overview
 */
function leaderLog(reports, overview) {
  const shown = reports.find(({ node }) => node === logNode) ?? overview;
  /** @param {Event} event */
  const choose = (event) => {
    logNode = Number(typed(event));
    redraw();
  };
  /** @param {Report} report */
  const option = ({ node }) =>
    html`<option value=${node} .selected=${node === shown.node}>Seen by node ${node}</option>`;
  const rows = shown.leader_changes.toReversed().map(
    ({ timestamp, group, channel, leader }) => html`
    <li>
      <span class="grow">
        <strong>Node ${leader}</strong> leads ${group === 0 ? "the directory" : `#${channel?.name ?? group}`}
      </span>
      <time>${moment(timestamp)}</time>
    </li>`,
  );
  return html`
    <section class="changes card stack" aria-label="Leader changes">
      <div class="row">
        <h2 class="grow">Leader changes</h2>
        <select aria-label="Whose log" @change=${choose}>${repeat(reports, ({ node }) => node, option)}</select>
      </div>
      ${rows.length > 0 ? html`<ol>${rows}</ol>` : html`<p class="muted">None since this node started.</p>`}
    </section>`;
}
