// One run of a handler, under one lease. A run replays the handler from the top, with the results in the checkpoint.
//
// Invariants: a step returns only after its result is in the checkpoint. Each piece of text is in an attempt's answer
// once: a run that continues an attempt sends nothing until it has passed the wait that it continues from, and a new
// attempt sends the text of the steps that it skips.

import { AsyncLocalStorage } from "node:async_hooks";
import { AccordError } from "../accord.js";
import { checkArgument, checkText, copyJson, parseData, parseId } from "../src/error.js";
import { parseTransaction } from "../src/fields.js";
import { abortable, throwIfAborted } from "../src/retry.js";
import { Appends, wellFormed } from "./appends.js";
import { Job, PermanentError } from "./job.js";
import { Lease } from "./lease.js";

/** @import { Handler, HandlerResult, JobEnd, JobHost, JobRequest } from "./job.js" */

/** @typedef {{value?: unknown, text?: string}} Saved The result of a step or a wait, and the text that it streamed. */

/**
 * @typedef {object} Checkpoint
 * @property {Record<string, Saved>} saved By key.
 * @property {{key: string, attempt: number}} [waiting] Only in the checkpoint of a `wait`.
 */

/**
 * @typedef {object} Scope The handler, or a step that is running.
 * @property {string} key The keys of its steps and waits begin with this.
 * @property {Set<string>} used The keys that its steps and waits have taken.
 * @property {string} text
 * @property {Scope} [parent]
 * @property {() => void} [release] Lets a wait begin although this step has not ended.
 */

const ERROR_LENGTH_MAX = 1_000;
/** A further attempt would send the same, and be refused again. */
const PERMANENT_STATUSES = [400, 413, 422];
const RESULT_FIELDS = ["message", "data", "state", "usage"];

/** @type {AsyncLocalStorage<{run: Run, scope: Scope}>} Finds the step of a call, also among concurrent steps. */
const current = new AsyncLocalStorage();

export class Run {
  /** @type {Promise<unknown>} Resolves when the handler has returned, which can be after the run's end. */
  handled = Promise.resolve();
  #controller = new AbortController();
  #lease;
  #appends;
  #attempt;
  #saved;
  /** Orders the checkpoints. A request that has timed out can still arrive after a later one. */
  #revision = 0;
  /** @type {Scope} */
  #root = { key: "", used: new Set(), text: "" };
  /** Whether the answer has the text of an earlier run. */
  #isContinued;
  /** @type {string | undefined} The key of the wait up to which the answer has the text. */
  #mutedUntil;
  #isWaitStarted = false;
  /** @type {JobEnd | undefined} Set if the lease has ended before the handler. */
  #end;
  #isPermanent = false;
  /** @type {Set<Promise<unknown>>} Running steps. Their results are saved before the lease ends. */
  #steps = new Set();
  /** @type {Set<Promise<unknown>>} Calls that have not returned, in case the handler does not await them. */
  #calls = new Set();

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {JobRequest} request
   * @param {{secret: string, leaseMs: number}} grant
   */
  constructor(cluster, request, grant) {
    const [server, channel, job] = [request.server, request.channel, request.job].map(parseId);
    const { saved, waiting } = /** @type {Partial<Checkpoint>} */ (request.checkpoint ?? {});
    this.#attempt = request.attempt;
    this.#saved = new Map(Object.entries(saved ?? {}));
    if (waiting) this.#saved.set(waiting.key, { value: request.input });
    this.#isContinued = waiting?.attempt === request.attempt;
    if (this.#isContinued) this.#mutedUntil = waiting?.key;
    const path = `/api/servers/${server}/channels/${channel}/jobs/${job}`;
    this.#lease = new Lease(cluster, { path, ...grant }, (error) => {
      this.#end ??= { outcome: "lost", error };
      this.abort(error);
    });
    this.#appends = new Appends(this.#lease, (error) => this.#refused(error));
    this.job = new Job(request, {
      signal: this.#controller.signal,
      stream: (source) => this.#track(this.#stream(source)),
      step: (name, action) => this.#track(this.#step(name, action)),
      wait: (wait) => this.#track(this.#wait(wait)),
    });
  }

  /**
   * Runs the handler, and ends the lease. Never rejects.
   * @param {Handler} handler
   * @returns {Promise<JobEnd>}
   */
  async execute(handler) {
    const { signal } = this.#controller;
    const handling = (async () => handler(this.job))();
    this.handled = handling.catch(() => {});
    try {
      const result = await abortable(handling, signal);
      await abortable(Promise.all(this.#calls), signal);
      await abortable(this.#appends.flush(), signal);
      await this.#complete(result).catch((error) => {
        this.#refused(error);
        throw error;
      });
      this.abort(new AccordError("The job is complete.", 0, "/problems/closed"));
      return { outcome: "completed" };
    } catch (error) {
      return this.#fail(signal.aborted ? signal.reason : error);
    }
  }

  /**
   * Interrupts the handler. The attempt fails, unless the lease has ended.
   * @param {unknown} reason
   */
  abort(reason) {
    this.#appends.discard();
    this.#controller.abort(reason);
  }

  /** @param {string} reason */
  abandon(reason) {
    this.#lease.abandon(reason);
  }

  /** @param {HandlerResult} result */
  async #complete(result) {
    const fields = typeof result === "string" ? { message: result } : (result ?? {});
    checkArgument(
      typeof fields === "object" && Object.keys(fields).every((name) => RESULT_FIELDS.includes(name)),
      `A handler returns a string, nothing, or an object with ${RESULT_FIELDS.join(", ")}.`,
    );
    // The handler took another path than before the wait, so the text of this run was not sent.
    const unsent = (this.#mutedUntil && wellFormed(this.#root.text)) || undefined;
    const { message = unsent, data, state, usage } = fields;
    if (message !== undefined) checkText(message);
    const body = { message, data: parseData(data), state: state && parseTransaction(state), usage };
    await this.#lease.act("complete", body);
  }

  /**
   * @param {unknown} error
   * @returns {Promise<JobEnd>}
   */
  async #fail(error) {
    await this.#stepsSaved().catch(() => {});
    this.abort(error);
    if (this.#end) return this.#end;
    const text = String(error instanceof Error ? error.message : error) || "The handler failed.";
    const retry = !(this.#isPermanent || error instanceof PermanentError);
    // If this fails too, the lease expires.
    await this.#lease
      .act("fail", { error: wellFormed(text.slice(0, ERROR_LENGTH_MAX)), retry })
      .catch(() => this.abandon("The failure could not be reported."));
    return { outcome: "failed", error };
  }

  /** @type {JobHost["stream"]} */
  async #stream(source) {
    const { signal } = this.#controller;
    const scope = this.#scope;
    const read = async () => {
      for await (const text of source) {
        checkArgument(typeof text === "string", "stream takes a string, or an iterable of strings.");
        this.#write(scope, text, !this.#mutedUntil);
        await this.#appends.ready();
      }
    };
    throwIfAborted(signal);
    await abortable(read(), signal);
  }

  /**
   * @param {Scope} scope
   * @param {string} text
   * @param {boolean} isNew Whether the answer lacks it.
   */
  #write(scope, text, isNew) {
    throwIfAborted(this.#controller.signal);
    for (const each of lineage(scope)) each.text += text;
    if (isNew && text) this.#appends.write(text);
  }

  /** @type {JobHost["step"]} */
  async #step(name, action) {
    const parent = this.#scope;
    const key = takeKey(parent, ["step", name]);
    const saved = this.#saved.get(key);
    this.#write(parent, saved?.text ?? "", !this.#isContinued);
    if (saved) return structuredClone(saved.value);
    /** @type {Scope} */
    const scope = { key, used: new Set(), text: "", parent };
    const running = new Promise((resolve) => {
      scope.release = () => resolve(this.#steps.delete(running));
    });
    this.#steps.add(running);
    try {
      return await this.#save(scope, await current.run({ run: this, scope }, action));
    } catch (error) {
      // If the handler tries the step again, a replay must find that result at its first try.
      parent.used.delete(key);
      throw error;
    } finally {
      scope.release?.();
    }
  }

  /**
   * @param {Scope} scope
   * @param {unknown} result
   */
  async #save({ key, text }, result) {
    try {
      // An action that was interrupted may return a partial result.
      throwIfAborted(this.#controller.signal);
      const value = result === undefined ? undefined : copyJson(result);
      for (const inner of this.#saved.keys()) if (inner.startsWith(key)) this.#saved.delete(inner);
      this.#saved.set(key, { value, text: wellFormed(text) || undefined });
      const checkpoint = { saved: Object.fromEntries(this.#saved) };
      await this.#lease.act("heartbeat", { checkpoint, revision: ++this.#revision });
      return structuredClone(value);
    } catch (error) {
      this.#refused(error);
      throw error;
    }
  }

  /** @type {JobHost["wait"]} */
  async #wait(request) {
    const { signal } = this.#controller;
    const scope = this.#scope;
    // The text is part of the key, so that a reply is never taken for the answer to another question.
    const key = takeKey(scope, request.message ? ["ask", request.message] : ["sleep"]);
    // Calls that the handler makes together with this one come first, as they did before the wait.
    await Promise.resolve();
    throwIfAborted(signal);
    const saved = this.#saved.get(key);
    if (saved) {
      if (key === this.#mutedUntil) this.#mutedUntil = undefined;
      return structuredClone(saved.value);
    }
    for (const each of lineage(scope)) each.release?.();
    if (!this.#isWaitStarted) {
      this.#isWaitStarted = true;
      await this.#suspend(key, request).catch((error) => this.#refused(error));
    }
    return abortable(new Promise(() => {}), signal);
  }

  /**
   * @param {string} key
   * @param {object} request
   */
  async #suspend(key, request) {
    await this.#stepsSaved();
    await this.#appends.flush();
    throwIfAborted(this.#controller.signal);
    /** @type {Checkpoint} */
    const checkpoint = { saved: Object.fromEntries(this.#saved), waiting: { key, attempt: this.#attempt } };
    await this.#lease.act("wait", { ...request, checkpoint });
    this.#end = { outcome: "waiting" };
    this.abort(new AccordError("The job waits. Its handler will run again.", 0, "/problems/job-waits"));
  }

  async #stepsSaved() {
    while (this.#steps.size > 0) await abortable(Promise.all(this.#steps), this.#controller.signal);
  }

  /**
   * Ends the run, because a handler that continued would leave a gap in the answer or the checkpoint.
   * @param {unknown} error
   */
  #refused(error) {
    if (this.#controller.signal.aborted) return;
    this.#isPermanent = !(error instanceof AccordError) || PERMANENT_STATUSES.includes(error.status);
    this.abort(error);
  }

  /**
   * @template T
   * @param {Promise<T>} call
   */
  #track(call) {
    const forget = () => this.#calls.delete(call);
    this.#calls.add(call);
    call.then(forget, forget);
    return call;
  }

  get #scope() {
    const store = current.getStore();
    return store?.run === this ? store.scope : this.#root;
  }
}

/**
 * Returns the key of a call. Calls with the same name are numbered, as in a loop.
 * @param {Scope} scope
 * @param {string[]} name
 */
function takeKey({ key: prefix, used }, name) {
  for (let count = 0; ; count++) {
    const key = prefix + JSON.stringify([...name, count]);
    if (used.has(key)) continue;
    used.add(key);
    return key;
  }
}

/**
 * @param {Scope | undefined} scope
 * @returns {Scope[]} The scope, and those around it.
 */
function lineage(scope) {
  return scope ? [scope, ...lineage(scope.parent)] : [];
}
