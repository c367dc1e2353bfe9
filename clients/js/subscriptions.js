// Manages durable subscriptions, and pulls their batches.

import { AccordError } from "./accord.js";
import { Emitter } from "./src/emitter.js";
import { checkArgument, checkIntegers, parseId } from "./src/error.js";
import { Receipts } from "./subscriptions/receipts.js";
import { Renewal } from "./subscriptions/renewal.js";
import { Cluster, LEASE_MS_MAX, LEASE_MS_MIN } from "./worker/cluster.js";

export * from "./subscriptions/types.js";

/** @import { Accord, Options, RequestOptions } from "./accord.js" */
/** @import { Batch, PulledBatch, SubscriptionDefinition } from "./subscriptions/types.js" */
/** @import { SubscriptionInfo, SubscriptionLag } from "./subscriptions/types.js" */

/** @typedef {Pick<Accord, "request">} Client An `Accord`, a `Worker` or a `Consumer`. */
/** @typedef {Pick<RequestOptions, "signal">} SubscriptionOptions */

/**
 * @typedef {object} PullOptions
 * @property {string} subscription The name of the subscription.
 * @property {string} [server] Leave it out for a subscription of the cluster.
 * @property {number} [leaseMs] How long the batches of a dead consumer wait. Default: 30,000.
 * @property {number} [eventsMax] The most events in one pull. Default: 1,000.
 */

/** @typedef {PullOptions & Pick<Options, "token" | "shuffle" | "timeoutMs">} ConsumerOptions */

const DELAY_MS_MAX = 3_600_000;
const EVENTS_MAX = 10_000;

/**
 * Lists the subscriptions of a server or of the cluster, by name.
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {SubscriptionOptions} [options]
 * @returns {Promise<(SubscriptionInfo & SubscriptionLag)[]>}
 */
export async function listSubscriptions(client, server, { signal } = {}) {
  return client.request(listPath(server), { signal });
}

/**
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {string} name
 * @param {SubscriptionOptions} [options]
 * @returns {Promise<SubscriptionInfo & SubscriptionLag>}
 */
export async function getSubscription(client, server, name, { signal } = {}) {
  return client.request(pathOf(server, name), { signal });
}

/**
 * Creates a subscription, or replaces its definition and keeps its progress.
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {string} name
 * @param {SubscriptionDefinition} [definition]
 * @param {SubscriptionOptions} [options]
 * @returns {Promise<SubscriptionInfo>}
 */
export async function putSubscription(client, server, name, definition = {}, { signal } = {}) {
  return client.request(pathOf(server, name), { method: "PUT", body: definition, signal });
}

/**
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {string} name
 * @param {SubscriptionOptions} [options]
 */
export async function deleteSubscription(client, server, name, { signal } = {}) {
  await client.request(pathOf(server, name), { method: "DELETE", signal });
}

/**
 * Halves a pushed batch that keeps failing, until the failing event is alone.
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {string} name
 * @param {string} receipt From the subscription's `failing`.
 * @param {SubscriptionOptions} [options]
 */
export async function isolateBatch(client, server, name, receipt, { signal } = {}) {
  await client.request(`${pathOf(server, name)}/isolate`, { body: { receipts: [receipt] }, signal });
}

/**
 * Drops a batch that keeps failing, so that its channel continues.
 * @param {Client} client
 * @param {string | undefined} server Undefined for the cluster.
 * @param {string} name
 * @param {string} receipt From the subscription's `failing`.
 * @param {SubscriptionOptions} [options]
 */
export async function skipBatch(client, server, name, receipt, { signal } = {}) {
  await client.request(`${pathOf(server, name)}/skip`, { body: { receipts: [receipt] }, signal });
}

/**
 * Iterates over the batches of a subscription. A batch is acknowledged when the loop asks for the next one, and is
 * given back if the loop ends before that. Its lease is renewed meanwhile.
 * @extends {Emitter<{warning: AccordError}>}
 */
export class Consumer extends Emitter {
  #cluster;
  #path;
  #leaseMs;
  #eventsMax;
  #stopping = new AbortController();

  /**
   * Sends no request until a loop starts.
   * @param {string | readonly string[]} urls The nodes.
   * @param {ConsumerOptions} options
   */
  constructor(urls, options) {
    super();
    const { server, subscription, leaseMs = 30_000, eventsMax } = options;
    checkIntegers({ leaseMs }, LEASE_MS_MIN, LEASE_MS_MAX);
    checkIntegers({ eventsMax }, 1, EVENTS_MAX);
    this.#cluster = new Cluster(urls, options);
    this.#path = pathOf(server, subscription);
    this.#leaseMs = leaseMs;
    this.#eventsMax = eventsMax;
  }

  /**
   * Waits through outages. Throws if a pull is refused for good, such as for an unknown subscription.
   * @returns {AsyncGenerator<Batch, void, undefined>}
   */
  async *[Symbol.asyncIterator]() {
    const receipts = new Receipts(this.#cluster, this.#path, this.#stopping.signal);
    try {
      while (!this.#stopping.signal.aborted) {
        yield* this.#deliver(await this.#pull(), receipts);
        // A channel's next batch follows the acknowledgement of this one.
        await receipts.flush();
      }
    } finally {
      await receipts.close();
    }
  }

  /** Ends each loop after its current batch, which is acknowledged as usual. */
  stop() {
    this.#stopping.abort(new AccordError("The consumer has stopped.", 0, "/problems/closed"));
  }

  /**
   * Any REST request, with the token, as `accord.request`.
   * @template [T=any]
   * @param {string} path
   * @param {RequestOptions} [options]
   * @returns {Promise<T>}
   */
  request(path, options = {}) {
    return this.#cluster.request(path, options);
  }

  /** @returns {Promise<PulledBatch[]>} */
  async #pull() {
    const fields = { lease_ms: this.#leaseMs, events_max: this.#eventsMax };
    const answer = await this.#cluster.poll(`${this.#path}/pull`, fields, {
      signal: this.#stopping.signal,
      isExpected: (body) => Array.isArray(body?.batches),
      onRetry: (error, isFirst) => {
        if (isFirst || this.hasListener("warning")) this.#warn("cannot pull, and retries", error);
      },
    });
    return answer?.batches ?? [];
  }

  /**
   * @param {PulledBatch[]} waiting
   * @param {Receipts} receipts
   */
  async *#deliver(waiting, receipts) {
    const expiresAt = performance.now() + this.#leaseMs;
    // Only the current batch is renewed, so that other consumers can take those that wait behind a slow one.
    const startBy = expiresAt - this.#leaseMs / 2;
    const renewal = new Renewal(this.#cluster, this.#path, this.#leaseMs);
    try {
      while (!this.#stopping.signal.aborted && performance.now() < startBy) {
        const pulled = waiting.shift();
        if (!pulled) return;
        yield* this.#lend(pulled, renewal, receipts);
      }
    } finally {
      renewal.stop();
      // If this fails, the leases run out.
      for (const { receipt } of waiting) receipts.send(receipt, { action: "nack", delayMs: 0, expiresAt });
    }
  }

  /**
   * @param {PulledBatch} pulled
   * @param {Renewal} renewal
   * @param {Receipts} receipts
   * @returns {Generator<Batch, void, undefined>}
   */
  *#lend(pulled, renewal, receipts) {
    /** @type {{action: "ack" | "nack", result: Promise<AccordError | undefined>} | undefined} */
    let verdict;
    /** @type {(action: "ack" | "nack", delayMs?: number) => NonNullable<typeof verdict>} */
    const decide = (action, delayMs) => {
      if (!verdict) renewal.hold(undefined);
      const expiresAt = performance.now() + this.#leaseMs;
      verdict ??= { action, result: receipts.send(pulled.receipt, { action, delayMs, expiresAt }) };
      return verdict;
    };
    /** @type {(action: "ack" | "nack", delayMs?: number) => Promise<AccordError | undefined>} */
    const request = (action, delayMs) => {
      const first = decide(action, delayMs);
      checkArgument(first.action === action, `The batch has had its ${first.action} already.`);
      return first.result;
    };
    const methods = {
      async ack() {
        const error = await request("ack");
        if (error) throw error;
      },
      async nack({ delayMs = /** @type {number | undefined} */ (undefined) } = {}) {
        checkIntegers({ delayMs }, 0, DELAY_MS_MAX);
        await request("nack", delayMs);
      },
    };
    try {
      renewal.hold(pulled.receipt);
      yield { ...pulled, ...methods };
      if (!verdict)
        decide("ack").result.then((error) => error && this.#warn("could not acknowledge a batch", error));
    } finally {
      // An iterator cannot tell `break` from an exception.
      decide("nack");
    }
  }

  /**
   * @param {string} what
   * @param {AccordError} error
   */
  #warn(what, error) {
    if (this.hasListener("warning")) this.emit("warning", error);
    else console.error(`Accord ${what}. ${error.message}`);
  }
}

/** @param {string | undefined} server */
function listPath(server) {
  return `/api${server === undefined ? "" : `/servers/${parseId(server)}`}/subscriptions`;
}

/**
 * @param {string | undefined} server
 * @param {string} name
 */
function pathOf(server, name) {
  checkArgument(
    typeof name === "string" && /^[a-z\d][a-z\d_-]{0,63}$/.test(name),
    "A subscription's name has 1 to 64 characters from a-z, 0-9, - and _, and starts with a letter or digit.",
  );
  return `${listPath(server)}/${name}`;
}
