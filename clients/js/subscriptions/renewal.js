// Renews the lease of the batch that a loop is handling, for the batches of one pull.

import { isEmpty } from "../src/rest.js";
import { backgroundTimeout } from "../src/retry.js";

/** A handler that hangs loses its batch after this time. */
const RENEWAL_MS_MAX = 3_600_000;

export class Renewal {
  /** @type {string | undefined} */
  #receipt;
  #stopping = new AbortController();
  #timer;

  /**
   * @param {import("../worker/cluster.js").Cluster} cluster
   * @param {string} path The subscription.
   * @param {number} leaseMs
   */
  constructor(cluster, path, leaseMs) {
    const { signal } = this.#stopping;
    const endsAt = performance.now() + RENEWAL_MS_MAX;
    const renew = async () => {
      const body = { receipts: [this.#receipt] };
      // A failure only causes a repeat, and an earlier version lacks the route.
      if (this.#receipt) await cluster.request(`${path}/extend`, { body, signal }, isEmpty).catch(() => {});
      if (!signal.aborted && performance.now() < endsAt) this.#timer = backgroundTimeout(leaseMs / 3, renew);
    };
    this.#timer = backgroundTimeout(leaseMs / 3, renew);
  }

  /** @param {string | undefined} receipt */
  hold(receipt) {
    this.#receipt = receipt;
  }

  stop() {
    clearTimeout(this.#timer);
    this.#stopping.abort();
  }
}
