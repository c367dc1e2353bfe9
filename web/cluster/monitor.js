// Polls `/api/cluster` at every usable address. An answer is filed under the node that it names, so behind a
// load balancer the figures of different nodes do not mix.

import { AccordError } from "../../accord.js";
import { redraw } from "../ui/draw.js";
import { History } from "./history.js";

/**
 * @typedef {object} Member
 * @property {number} id
 * @property {string | null} api
 * @property {string | null} zone
 * @property {boolean} up
 * @property {"joining" | "active" | "draining" | "leaving"} [state]
 * @property {boolean} [voter]
 * @property {"blocked" | "moving" | "done" | null} [replacement]
 * @property {number} [replicas]
 * @property {Record<`${"files" | "replicas"}_${"damaged" | "repaired"}`, number> | null} [scrub]
 */
/** @typedef {{name: string, from: number[], to: number[], bytes_left: number | null, stuck: string | null}} Move */
/** @typedef {{timestamp: number, group: number, channel: {name: string} | null, leader: number}} LeaderChange */
/**
 * @typedef {object} Report
 * @property {number} node
 * @property {string} version
 * @property {number} timestamp
 * @property {Member[]} nodes
 * @property {{open: number, leading: number}} groups
 * @property {{leader: number | null}} directory
 * @property {number} replication
 * @property {number} replicas_missing
 * @property {number} [moves_pending]
 * @property {number | null} [last_backup]
 * @property {number | null} [last_scrub]
 * @property {number} [scrubs_pending]
 * @property {number} [replicas_damaged]
 * @property {string[]} problems
 * @property {{ action: string }[]} [problem_details]
 * @property {Record<"sockets" | "disk_bytes" | "free_bytes" | "messages_in" | "fsyncs" | "fsync_seconds", number>} usage
 * @property {LeaderChange[]} leader_changes
 */

const POLL_MS = 2_000;
/** A balancer may not pick a node for several polls. */
const REPORT_AGE_MS_MAX = 20_000;
/** While a node is being killed or started it is watched more closely, for so long at most. */
const ORDER_POLL_MS = 250;
const ORDER_MS_MAX = 20_000;

/**
 * Returns the nodes that count toward a majority.
 * @param {Member[]} nodes
 */
export function voters(nodes) {
  return nodes.filter(({ voter, state }) => voter ?? state !== "joining");
}

/** @param {Member[]} nodes */
export function hasMajority(nodes) {
  return 2 * voters(nodes).filter(({ up }) => up).length > voters(nodes).length;
}

export class Monitor {
  history = new History();
  /** @type {Member[]} As last reported. */
  nodes = [];
  /** @type {Map<number, "kill" | "start">} Orders whose effect is not seen yet. */
  orders = new Map();
  /** @type {{waiting: string | null, moves: Move[]} | undefined} Known while moves are pending. */
  moves;
  isAdding = false;
  /** Why the user may not see the cluster. */
  refusal = "";
  /** @type {Map<number, {report: Report, url: string, at: number}>} */
  #answers = new Map();
  /** @type {Set<string>} */
  #asking = new Set();
  #isStarted = false;

  /** @param {import("../session.js").Session} session */
  constructor(session) {
    this.session = session;
  }

  /** The current reports, by the nodes' ids. */
  get reports() {
    return [...this.#answers.values()].map(({ report }) => report).sort((a, b) => a.node - b.node);
  }

  /** The cluster as the node of this window's socket sees it, or else another one. */
  get overview() {
    const { reports } = this;
    return reports.find(({ node }) => node === this.session.client.state.node?.id) ?? reports.at(0);
  }

  /** Whether no node that answers reaches a majority. */
  get lacksMajority() {
    const isMinority = (/** @type {Report} */ { nodes }) => !hasMajority(nodes);
    return this.reports.length > 0 && this.reports.every(isMinority);
  }

  /**
   * The address of a node that answers, other than this one.
   * @param {number} [id]
   */
  urlBeside(id) {
    const isOther = (/** @type {number} */ other) => other !== id && !this.orders.has(other);
    return [...this.session.site.urls].find(([other]) => isOther(other) && this.#answers.has(other))?.[1];
  }

  start() {
    if (this.#isStarted) return;
    this.#isStarted = true;
    this.poll();
    this.session.every(POLL_MS, () => {
      this.history.sample(this.reports, Date.now());
      this.poll();
    });
  }

  poll() {
    if (!this.#isStarted || this.refusal) return;
    for (const url of this.session.site.urls.values()) if (!this.#asking.has(url)) this.#ask(url);
  }

  /**
   * Goes through another node, which is then also the way back.
   * @param {number} id
   * @param {"kill" | "start"} verb
   */
  async order(id, verb) {
    if (this.orders.has(id)) return;
    const url = this.urlBeside(id);
    if (!url) throw new Error(`This page reaches no other node, so it could not start node ${id} again.`);
    this.orders.set(id, verb);
    try {
      await this.session.fetch(`${url}/api/dev/nodes/${id}/${verb}`, "POST");
      const deadline = Date.now() + ORDER_MS_MAX;
      while (this.nodes.find((node) => node.id === id)?.up !== (verb === "start")) {
        if (Date.now() > deadline) throw new Error(`Node ${id} has not reacted. See the terminal of accord dev.`);
        this.poll();
        await new Promise((resolve) => setTimeout(resolve, ORDER_POLL_MS));
      }
    } finally {
      this.orders.delete(id);
    }
  }

  /** Has `accord dev` start one more node. */
  async add() {
    if (this.isAdding) return;
    this.isAdding = true;
    try {
      await this.session.fetch(`${this.session.url}/api/dev/nodes`, "POST");
      this.poll();
    } finally {
      this.isAdding = false;
    }
  }

  /**
   * Goes through another node, which tells `accord dev` when this one is gone.
   * @param {number} id
   */
  async remove(id) {
    await this.session.fetch(`${this.urlBeside(id) ?? this.session.url}/api/dev/nodes/${id}`, "DELETE");
    if (id === this.session.site.settings.node) this.#leaveOrigin();
    else this.poll();
  }

  /** Loads the page from a node that stays. The nodes do not admit a page at the address of a removed one. */
  #leaveOrigin() {
    const { urls, settings } = this.session.site;
    const stays = this.nodes.find(
      ({ id, up, state }) => id !== settings.node && up && state === "active" && urls.has(id),
    );
    if (stays) location.replace(`${urls.get(stays.id)}/${location.hash}`);
  }

  /**
   * Follows the nodes and the moves in the report that the page shows.
   * @param {Report} report
   * @param {string} url
   */
  async #follow({ nodes, moves_pending }, url) {
    const { site } = this.session;
    if (nodes.some(({ id, state }) => id === site.settings.node && state === "leaving")) this.#leaveOrigin();
    await site.update(
      nodes.map(({ id }) => id),
      url,
    );
    const fetchMoves = async () => (await this.session.fetch(`${url}/api/cluster/moves`)).json();
    this.moves = moves_pending ? await fetchMoves().catch(() => undefined) : undefined;
    redraw();
  }

  /** @param {string} url */
  async #ask(url) {
    this.#asking.add(url);
    /** @type {Report | undefined} */
    let report;
    try {
      report = await (await this.session.fetch(`${url}/api/cluster`)).json();
    } catch (error) {
      if (error instanceof AccordError && [401, 403].includes(error.status)) this.refusal = error.message;
    }
    // During an upgrade, a node of the version before answers without `usage`.
    if (report?.usage) this.#answers.set(report.node, { report, url, at: Date.now() });
    const used = [...this.session.site.urls.values()];
    for (const [id, answer] of this.#answers) {
      const isLost = (!report && answer.url === url) || !used.includes(answer.url);
      if (isLost || Date.now() - answer.at > REPORT_AGE_MS_MAX) this.#answers.delete(id);
    }
    this.nodes = this.overview?.nodes ?? this.nodes.map((node) => ({ ...node, up: false }));
    redraw();
    if (report && report === this.overview) await this.#follow(report, url);
    this.#asking.delete(url);
  }
}
