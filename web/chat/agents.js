// The agents that can be called in a server. No frame announces a change, so they are read again before each use.

import { redraw } from "../ui/draw.js";

/** @typedef {"command" | "reply" | "direct"} Trigger */
/**
 * @typedef {object} Agent An entry of `GET …/agents`. A node of an earlier version gives only the first four fields.
 * @property {string} name
 * @property {string} kind
 * @property {string} description
 * @property {string[]} commands
 * @property {"cluster" | "server"} [scope]
 * @property {"stream" | "message"} [reply]
 * @property {Trigger[]} [triggers]
 * @property {boolean} [shared]
 */

export class Agents {
  /** @type {Agent[] | undefined} */
  all;
  /** Whether only the cluster's agents are available. Each refusal is a line in the audit log, so it is not retried. */
  #isRefused = false;
  #latest = 0;
  #client;
  #server;

  /**
   * @param {import("../../accord.js").Accord} client
   * @param {string | undefined} server
   */
  constructor(client, server) {
    this.#client = client;
    this.#server = server;
  }

  get commands() {
    return (this.all ?? []).flatMap(({ commands, description }) => commands.map((name) => ({ name, description })));
  }

  /** A failure keeps the old list. */
  async refresh() {
    const turn = ++this.#latest;
    const all = await this.#read().catch(() => this.all);
    if (turn === this.#latest) this.all = all;
    redraw();
  }

  /** @returns {Promise<Agent[] | undefined>} */
  async #read() {
    if (!this.#server) return undefined;
    if (this.#isRefused) return this.#client.request("/api/agents");
    return this.#client.request(`/api/servers/${this.#server}/agents`).catch((error) => {
      if (![403, 404, 501].includes(error.status)) throw error;
      this.#isRefused = error.status === 403;
      return this.#client.request("/api/agents");
    });
  }
}
