// Runs an agent's jobs: those that a worker claims, or the one in a webhook's request.

import { AccordError } from "./accord.js";
import { agentPath } from "./agents/path.js";
import { Emitter } from "./src/emitter.js";
import { checkArgument, checkIntegers } from "./src/error.js";
import { abortable, withDeadline } from "./src/retry.js";
import { CLAIM_WAIT_MS, nextClaim } from "./worker/claims.js";
import { Cluster, LEASE_MS_MAX, LEASE_MS_MIN, pause } from "./worker/cluster.js";
import { Run } from "./worker/run.js";

export * from "./worker/job.js";

/** @import { Options, RequestOptions } from "./accord.js" */
/** @import { Handler, Job, JobEnd, JobRequest } from "./worker/job.js" */

/**
 * @typedef {object} ClaimOptions
 * @property {string} agent
 * @property {string} [server] The server that defines the agent. Leave it out for an agent in `cluster.toml`.
 * @property {number} [concurrency] The most handlers that run at once. Default: 8.
 * @property {number} [leaseMs] How long a job waits for a worker that has died. Default: the agent's, or 30,000.
 * @property {boolean} [allowEdits] Continues a job whose command was edited after a step or a wait, instead of failing it.
 */

/** @typedef {ClaimOptions & Pick<Options, "token" | "shuffle" | "timeoutMs">} WorkerOptions */

/**
 * @typedef {object} WorkerEvents
 * @property {JobEnd & {job: Job}} end A run of the handler has ended.
 * @property {AccordError} warning A claim has failed and will be retried, a handler hangs, or parts are left out.
 */

/** The default `lease_ms` of a webhook. */
const WEBHOOK_LEASE_MS = 300_000;
/** Well below the delay at which timers overflow. */
const GRACE_MS_MAX = 86_400_000;
/** How long a stopping worker tries to return its interrupted jobs. */
const RETURN_MS = 5_000;
/** How long a handler keeps its slot after its run has ended. */
const HUNG_MS = 10_000;

/**
 * Claims the jobs of one agent, and runs a handler for each.
 * @extends {Emitter<WorkerEvents>}
 */
export class Worker extends Emitter {
  #cluster;
  #stopping = new AbortController();
  #lastClaim = new AbortController();
  /** @type {Map<Run, Promise<unknown>>} The runs that hold a lease, and their ends. */
  #runs = new Map();
  /** Includes handlers that have not returned although their run has ended. */
  #handlers = 0;
  /** @type {Set<AbortController>} Each ends the wait for such a handler. */
  #lingering = new Set();
  #onFreeSlot = () => {};
  #claiming;

  /**
   * Starts at once.
   * @param {string | readonly string[]} urls The nodes.
   * @param {WorkerOptions} options
   * @param {Handler} handler
   */
  constructor(urls, options, handler) {
    super();
    const { server, agent, concurrency = 8, leaseMs, allowEdits } = options;
    checkIntegers({ concurrency }, 1);
    checkIntegers({ leaseMs }, LEASE_MS_MIN, LEASE_MS_MAX);
    checkHandler(handler);
    this.#cluster = new Cluster(urls, options);
    this.#claiming = this.#claim(
      `${agentPath(server, agent)}/claim`,
      { concurrency, leaseMs, allowEdits },
      handler,
    );
    /**
     * Resolves when the worker has stopped. Rejects if a claim is refused for good, such as for an unknown agent.
     * @readonly
     * @type {Promise<void>}
     */
    this.done = this.#claiming.finally(() => Promise.all(this.#runs.values()));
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

  /**
   * Stops claiming, and lets running jobs finish. After `graceMs`, it releases them to other workers.
   * @param {{graceMs?: number}} [options] Default: 30,000.
   */
  async stop({ graceMs = 30_000 } = {}) {
    checkIntegers({ graceMs }, 0, GRACE_MS_MAX);
    const reason = new AccordError("The worker has stopped.", 0, "/problems/closed");
    this.#stopping.abort(reason);
    for (const waiting of this.#lingering) waiting.abort();
    const claimed = waitFor(this.#claiming, CLAIM_WAIT_MS + RETURN_MS).then(() =>
      this.#lastClaim.abort(reason),
    );
    const ended = this.#claiming.catch(() => {}).then(() => Promise.all(this.#runs.values()));
    // A job that was released earlier could go to this worker's last claim.
    const interrupt = () => {
      for (const run of this.#runs.keys()) run.stop(reason, claimed);
    };
    await waitFor(ended, graceMs);
    interrupt();
    await claimed;
    interrupt();
    await waitFor(ended, RETURN_MS);
    for (const run of this.#runs.keys()) run.abandon(reason.message);
    await ended;
  }

  /**
   * @param {string} path
   * @param {{concurrency: number, leaseMs?: number, allowEdits?: boolean}} options
   * @param {Handler} handler
   */
  async #claim(path, { concurrency, leaseMs, allowEdits }, handler) {
    const { signal } = this.#stopping;
    /** @type {(error: AccordError, isFirst: boolean) => void} */
    const onRetry = (error, isFirst) => {
      if (this.hasListener("warning")) this.emit("warning", error);
      else if (isFirst) console.error(`Accord cannot claim jobs, and retries. ${error.message}`);
    };
    const options = { signal, requestSignal: this.#lastClaim.signal, onRetry };
    while (!signal.aborted) {
      if (this.#handlers >= concurrency) await abortable(this.#freeSlot(), signal).catch(() => {});
      const claim = await nextClaim(this.#cluster, path, { lease_ms: leaseMs, steps: true }, options);
      if (!claim) continue;
      const run = new Run(this.#cluster, claim, {
        ...grantOf(claim),
        allowEdits,
        warn: (error) => this.#warn(error),
      });
      if (signal.aborted && run.canRelease) this.#runs.set(run, run.decline());
      else this.#run(run, handler);
    }
  }

  /** @returns {Promise<void>} */
  #freeSlot() {
    return new Promise((resolve) => {
      this.#onFreeSlot = resolve;
    });
  }

  /**
   * @param {Run} run
   * @param {Handler} handler
   */
  async #run(run, handler) {
    this.#handlers++;
    const ending = run.execute(handler);
    this.#runs.set(run, ending);
    const end = await ending;
    this.#runs.delete(run);
    if (this.hasListener("end")) this.emit("end", { ...end, job: run.job });
    else if (end.outcome === "failed") console.error(`Accord job ${run.job.id} failed.`, end.error);
    await this.#awaitHandler(run);
    this.#handlers--;
    this.#onFreeSlot();
  }

  /** @param {Run} run One that has ended. */
  async #awaitHandler({ handled, job }) {
    // Unlike a deadline, this timer keeps the process alive while all slots are taken.
    const waiting = new AbortController();
    this.#lingering.add(waiting);
    handled.then(() => waiting.abort());
    if (this.#stopping.signal.aborted) waiting.abort();
    await pause(HUNG_MS, waiting.signal).catch(() => {});
    this.#lingering.delete(waiting);
    if (waiting.signal.aborted) return;
    const message = `The handler of job ${job.id} ignores job.signal, and no longer counts toward concurrency.`;
    this.#warn(new AccordError(message, 0, "/problems/handler-hung"));
  }

  /** @param {AccordError} error */
  #warn(error) {
    if (this.hasListener("warning")) this.emit("warning", error);
    else console.error(error.message);
  }
}

/**
 * Runs a handler for a webhook's request. Verify the signature first, and respond 202 without awaiting the result.
 * @param {string | readonly string[]} urls The nodes.
 * @param {{body: JobRequest, headers: Headers | Record<string, string | string[] | undefined>}} request
 * @param {Handler} handler
 * @param {Pick<WorkerOptions, "leaseMs" | "allowEdits" | "shuffle" | "timeoutMs">} [options]
 *   `leaseMs` is the agent's `lease_ms`.
 * @returns {Promise<JobEnd>} Never rejects.
 */
export function runJob(urls, { body, headers }, handler, options = {}) {
  const { leaseMs = WEBHOOK_LEASE_MS, allowEdits } = options;
  checkIntegers({ leaseMs }, LEASE_MS_MIN, LEASE_MS_MAX);
  checkHandler(handler);
  const fields = new Headers(/** @type {HeadersInit} */ (headers));
  const secret = fields.get("Accord-Lease");
  // The body's `attempt` is always 1.
  const attempt = Number(fields.get("Accord-Attempt"));
  checkArgument(secret && attempt >= 1, "The request lacks the header Accord-Lease or Accord-Attempt.");
  checkArgument(body?.job, "body must be the request's parsed JSON.");
  const terms = { secret, leaseMs, allowEdits, warn: console.error };
  return new Run(new Cluster(urls, options), { ...body, attempt }, terms).execute(handler);
}

/** @param {{lease: string, lease_ms: number, expires_at: number}} claim */
function grantOf({ lease, lease_ms, expires_at }) {
  return { secret: lease, leaseMs: lease_ms, claimedAt: expires_at - lease_ms };
}

/**
 * Waits until a promise settles, or the time is up.
 * @param {Promise<unknown>} promise
 * @param {number} ms
 */
function waitFor(promise, ms) {
  return withDeadline(ms, (signal) => abortable(promise, signal)).catch(() => {});
}

/** @param {unknown} handler */
function checkHandler(handler) {
  checkArgument(typeof handler === "function", "The handler must be a function.");
}
