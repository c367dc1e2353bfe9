// Numbered messages in a channel of their own, so that a failover can be watched in the charts.

import { CHANNEL_OPTIONS } from "../chat/room.js";

const PAUSE_MS = 150;
/** Messages are kept forever by default, so a forgotten tab must not write for ever. */
const MESSAGES_MAX = 2_000;

export class Traffic {
  /** @type {object | undefined} Identifies the run, so that a stopped one does not go on beside the next. */
  #run;

  /**
   * @param {import("../session.js").Session} session
   * @param {import("../chat/directory.js").Directory} directory
   * @param {import("./monitor.js").Monitor} monitor
   */
  constructor(session, directory, monitor) {
    this.session = session;
    this.directory = directory;
    this.history = monitor.history;
  }

  get isRunning() {
    return this.#run !== undefined;
  }

  async toggle() {
    const run = this.isRunning ? undefined : {};
    this.#run = run;
    try {
      if (run) await this.#send(run);
    } finally {
      if (this.#run === run) this.#run = undefined;
    }
  }

  /** @param {object} run */
  async #send(run) {
    const { server_id, id } = await this.directory.playground("sample-traffic");
    // With history, because the chat shares this channel if the user opens it meanwhile.
    const channel = this.session.client.channel(server_id, id, CHANNEL_OPTIONS);
    try {
      for (let count = 1; count <= MESSAGES_MAX && this.#run === run; count++) {
        const began = performance.now();
        await channel.send(`Sample message ${count}`);
        this.history.acknowledged(performance.now() - began);
        await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      }
    } finally {
      channel.leave();
    }
  }
}
