// One lease: sends its actions, and renews it while there are none.
//
// Invariant: one action is in flight at a time. Appends and checkpoints therefore keep their order, and nothing
// overtakes the retry of a final action.

import { AccordError } from "../accord.js";
import { backoffMs, isTransient, randomKey, Timer, throwIfAborted } from "../src/retry.js";
import { pause } from "./cluster.js";

/** A handler that sends nothing learns of a cancellation from the next heartbeat. */
const HEARTBEAT_MS_MAX = 5_000;
/** Two heartbeats in a row may be late. */
const HEARTBEATS_PER_LEASE = 3;
/** The cluster decides when a lease ends. A worker that gets no response gives up this long after it must have. */
const EXPIRY_GRACE_MS = 5_000;
/** The backoff stops growing after this many failures, at one second, because the lease is running out. */
const BACKOFF_FAILURES_MAX = 2;
const LEASE_LOST = "/problems/lease-lost";

export class Lease {
  #cluster;
  #path;
  #secret;
  #leaseMs;
  #onLost;
  #ended = new AbortController();
  /** @type {Promise<unknown>} */
  #queue = Promise.resolve();
  #heartbeat = new Timer();
  #expiry = new Timer();

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {{path: string, secret: string, leaseMs: number}} grant `path` is the job's.
   * @param {(error: AccordError) => void} onLost
   */
  constructor(cluster, { path, secret, leaseMs }, onLost) {
    this.#cluster = cluster;
    this.#path = path;
    this.#secret = secret;
    this.#leaseMs = leaseMs;
    this.#onLost = onLost;
    this.#renewed();
  }

  /**
   * Sends an action, and retries it for as long as the lease can last.
   * @param {"heartbeat" | "append" | "wait" | "release" | "complete" | "fail"} action
   * @param {object} body
   */
  act(action, body) {
    const response = this.#queue.then(() => this.#send(action, body));
    this.#queue = response.catch(() => {});
    return response;
  }

  /** @param {string} reason */
  abandon(reason) {
    this.#lose(new AccordError(reason, 0, LEASE_LOST));
  }

  /**
   * @param {string} action
   * @param {object} body
   */
  async #send(action, body) {
    const { signal } = this.#ended;
    const headers = { "Accord-Lease": this.#secret };
    const options = { body, headers, key: randomKey(), signal, isAnonymous: true };
    for (let failures = 0; ; failures++) {
      throwIfAborted(signal);
      try {
        await this.#cluster.request(`${this.#path}/${action}`, options);
        if (action === "heartbeat" || action === "append") return this.#renewed();
        return this.#end(new AccordError("The lease has ended.", 0, LEASE_LOST));
      } catch (error) {
        if (!(error instanceof AccordError)) throw error;
        if (error.problem === LEASE_LOST) this.#lose(error);
        if (!isTransient(error)) throw error;
      }
      await pause(backoffMs(Math.min(failures, BACKOFF_FAILURES_MAX)), signal);
    }
  }

  #renewed() {
    if (this.#ended.signal.aborted) return;
    this.#heartbeat.set(Math.min(this.#leaseMs / HEARTBEATS_PER_LEASE, HEARTBEAT_MS_MAX), () =>
      this.act("heartbeat", {}).catch((error) => this.#lose(error)),
    );
    this.#expiry.set(this.#leaseMs + EXPIRY_GRACE_MS, () =>
      this.abandon("The lease has expired, because no node has renewed it."),
    );
  }

  /** @param {AccordError} error */
  #lose(error) {
    if (this.#ended.signal.aborted) return;
    this.#end(error);
    this.#onLost(error);
  }

  /** @param {AccordError} reason */
  #end(reason) {
    this.#heartbeat.clear();
    this.#expiry.clear();
    this.#ended.abort(reason);
  }
}
