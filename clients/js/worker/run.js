// One run of a handler, under one lease. A run replays the handler from the top, with the results in the journal.
//
// Invariants: a step returns only after its result is saved. Each piece of text is in an attempt's answer once: a run
// that continues a wait sends nothing until it has passed that wait, and any other run sends the text of the steps that
// it skips.

import { AsyncLocalStorage } from "node:async_hooks";
import { AccordError } from "../accord.js";
import { checkArgument, copyJson, parseId } from "../src/error.js";
import { abortable, Timer, throwIfAborted } from "../src/retry.js";
import { ANSWER_BYTES_MAX, Answer } from "./answer.js";
import { isNotStreamed } from "./appends.js";
import { pause } from "./cluster.js";
import { describeFailure, EDITED, parseResult } from "./ending.js";
import { restoreError, saveError } from "./errors.js";
import { Job, PermanentError } from "./job.js";
import { Journal } from "./journal.js";
import { Lease } from "./lease.js";
import { itemsOf } from "./output.js";
import { Questions } from "./questions.js";
import { Scope } from "./scope.js";
import { wellFormedJson } from "./text.js";
import { Turns } from "./turns.js";

/** @import { Handler, JobEnd, JobHost, JobRequest, Wait } from "./job.js" */
/** @import { Entry } from "./journal.js" */

/** A further attempt would send the same, and be refused again. */
const PERMANENT_STATUSES = [400, 413, 422];
/** How long new work waits for a concurrent branch to replay, and how often it checks. */
const CATCH_UP_MS = 5_000;
const CATCH_UP_POLL_MS = 10;
/** How long a failed handler's other steps may go on. One of them may be waiting for the step that has failed. */
const FAILING_MS_MAX = 300_000;
/** A question that differs in each run would be asked forever. This many runs in a row may miss the newest wait. */
const MISSES_MAX = 3;
/** How many messages before a reply are searched for its question. */
const QUESTION_DISTANCE_MAX = 100;

const NO_PARTS = "The cluster is too old to store parts, so they are left out. Upgrade it.";
const AMBIGUOUS = "Two open questions cannot be told apart. Give each its own key.";
const UNSTABLE = "A question differs in each run. Give it a constant key, and its steps constant names.";
const DIVERGED = "The handler took another path after a step's saved failure. Test errors by name or code.";

/** @type {AsyncLocalStorage<{run: Run, scope: Scope}>} Finds the step of a call, also among concurrent steps. */
const current = new AsyncLocalStorage();

export class Run {
  /** @type {Promise<unknown>} Resolves when the handler has returned, which can be after the run's end. */
  handled = Promise.resolve();
  #controller = new AbortController();
  #lease;
  #journal;
  #answer;
  #questions;
  #bindOlderReplies;
  /** @type {((error: AccordError) => void) | undefined} Unset after its first call. */
  #warn;
  /** @type {[string, Entry] | undefined} The newest finished wait, until this run reaches it. */
  #missedWait;
  #turns = new Turns();
  #root;
  /** @type {Set<Scope>} The root, and the steps that have not ended. */
  #scopes = new Set();
  /** @type {"running" | "suspending" | "waiting" | "ending"} While it is suspending, steps can still start. */
  #phase = "running";
  /** @type {JobEnd | undefined} Set if the lease has ended before the handler. */
  #end;
  #isPermanent = false;
  /** @type {Promise<unknown> | undefined} Set if the worker has stopped the run. Resolves when the lease may end. */
  #stopped;
  /** @type {Set<Promise<unknown>>} Running steps. Their results are saved before the lease ends. */
  #steps = new Set();
  /** @type {Map<Promise<unknown>, {isSleep: boolean}>} Calls that have not returned. The handler may not await them. */
  #calls = new Map();
  #attempt;
  #isLevel12;
  /** The node's time at which `performance.now()` was 0. */
  #timeOrigin;

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {JobRequest} request
   * @param {{secret: string, leaseMs: number, claimedAt?: number, allowEdits?: boolean, warn(error: AccordError): void}} terms
   */
  constructor(cluster, request, { claimedAt = Date.now(), allowEdits, warn, ...grant }) {
    const [server, channel, job] = [request.server, request.channel, request.job].map(parseId);
    this.#warn = warn;
    this.#attempt = request.attempt;
    this.#isLevel12 = request.command_revision !== undefined;
    this.#timeOrigin = claimedAt - performance.now();
    const channelPath = `/api/servers/${server}/channels/${channel}`;
    const path = `${channelPath}/jobs/${job}`;
    // A worker may lack the right `read`.
    const readBefore = (/** @type {number} */ seq) =>
      cluster
        .request(`${channelPath}/messages?before=${seq}&limit=${QUESTION_DISTANCE_MAX}`, {
          signal: this.#signal,
        })
        .catch(() => []);
    this.#lease = new Lease(cluster, { path, ...grant }, (error) => {
      this.#end ??= { outcome: "lost", error };
      this.#abort(error);
    });
    this.#journal = new Journal(request, this.#lease);
    this.#answer = new Answer(
      request,
      this.#lease,
      this.#journal.waiting,
      (error) => void this.#refuse(error),
    );
    this.#questions = new Questions(this.#journal);
    this.#bindOlderReplies = () => this.#questions.bindOlderReplies(request, readBefore);
    this.#missedWait = this.#journal
      .entries()
      .filter(([, { misses }]) => misses !== undefined)
      .at(-1);
    this.#root = new Scope(this.#journal, "");
    this.#scopes.add(this.#root);
    this.job = new Job(request, {
      signal: this.#signal,
      stream: (source) => this.#track(this.#stream(source)),
      part: (part) => this.#track(this.#part(part)),
      step: (name, action) => this.#track(this.#step(name, action)),
      wait: (wait) => this.#track(this.#wait(wait), !wait.message),
    });
    if (this.#journal.isEdited && !allowEdits) this.#refuse(new PermanentError(EDITED));
  }

  get canRelease() {
    return this.#isLevel12;
  }

  /**
   * Runs the handler, and ends the lease. Never rejects.
   * @param {Handler} handler
   * @returns {Promise<JobEnd>}
   */
  async execute(handler) {
    const signal = this.#signal;
    try {
      throwIfAborted(signal);
      const handling = this.#bindOlderReplies().then(() => {
        throwIfAborted(signal);
        return handler(this.job);
      });
      this.handled = handling.catch(() => {});
      const result = await abortable(handling, signal);
      // A sleep that has lost a race need not begin.
      const onlySleeps = [...this.#calls.values()].every(({ isSleep }) => isSleep);
      if (this.#phase === "suspending" && onlySleeps) this.#phase = "ending";
      else await abortable(Promise.all(this.#calls.keys()), signal);
      this.#checkPath(this.#root);
      await abortable(this.#answer.appends.flush(), signal);
      await this.#require(() => this.#answer.complete(parseResult(result), this.#root.output));
      this.#abort(new AccordError("The job is complete.", 0, "/problems/closed"));
      return { outcome: "completed" };
    } catch (error) {
      if (!signal.aborted) return this.#handlerFailed(error);
      await this.#stopped;
      return this.#stopped && this.canRelease ? this.#release() : this.#fail(signal.reason, true);
    }
  }

  /** Gives the job back unchanged, instead of `execute`. Never rejects. */
  async decline() {
    await this.#lease.act("release", {}).catch(() => this.#fail("The worker has stopped.", true));
  }

  /**
   * Interrupts the handler, and gives the job back.
   * @param {unknown} reason
   * @param {Promise<unknown>} ready The lease lasts until this resolves.
   */
  stop(reason, ready) {
    if (this.#signal.aborted) return;
    this.#stopped = ready;
    this.#abort(reason);
  }

  /** @param {string} reason */
  abandon(reason) {
    this.#lease.abandon(reason);
  }

  /** @returns {Promise<JobEnd>} */
  async #release() {
    try {
      for (const scope of this.#scopes) scope.keepFailures();
      await this.#journal.save("release");
      return { outcome: "released" };
    } catch {
      return this.#fail(this.#signal.reason, true);
    }
  }

  /** @param {unknown} error */
  async #handlerFailed(error) {
    this.#phase = "ending";
    try {
      // A further attempt would replay the failure that has ended this one.
      this.#isPermanent = this.#forgetCauses(this.#root, error).length > 0;
    } catch (divergence) {
      return this.#fail(divergence, true);
    }
    const timer = new Timer();
    timer.set(FAILING_MS_MAX, () => this.#abort(error));
    await this.#stepsSaved().catch(() => {});
    timer.clear();
    this.#abort(error);
    await this.#journal.save().catch(() => {});
    return this.#fail(error, false);
  }

  /**
   * @param {unknown} error
   * @param {boolean} isPublic Whether the channel's readers may see its text. A handler's error can hold secrets.
   * @returns {Promise<JobEnd>}
   */
  async #fail(error, isPublic) {
    await this.#journal.idle;
    if (this.#end) return this.#end;
    const retry = !(this.#isPermanent || error instanceof PermanentError);
    const { body, details } = describeFailure(error, { isPublic, retry }, this.#journal);
    // If this fails too, the lease expires.
    await this.#lease
      .act("fail", this.#isLevel12 ? { ...body, ...details } : body)
      .catch(() => this.abandon("The failure could not be reported."));
    return { outcome: "failed", error };
  }

  /** @type {JobHost["stream"]} */
  async #stream(source) {
    const scope = this.#scope;
    const read = async () => {
      for await (const text of source) {
        checkArgument(typeof text === "string", "stream takes a string, or an iterable of strings.");
        this.#write(scope, text, !this.#answer.mutedUntil);
        await this.#answer.appends.ready();
        if (this.#root.output.text.length > ANSWER_BYTES_MAX) return;
      }
    };
    throwIfAborted(this.#signal);
    await abortable(read(), this.#signal);
  }

  /** @type {JobHost["part"]} */
  async #part(part) {
    throwIfAborted(this.#signal);
    if (this.#isLevel12) {
      this.#write(this.#scope, part, !this.#answer.mutedUntil);
      return abortable(this.#answer.appends.ready(), this.#signal);
    }
    this.#warn?.(new AccordError(NO_PARTS, 501, "/problems/not-finalized"));
    this.#warn = undefined;
  }

  /**
   * @param {Scope} scope
   * @param {string | import("../accord.js").Part} item
   * @param {boolean} isNew Whether the answer lacks it.
   */
  #write(scope, item, isNew) {
    throwIfAborted(this.#signal);
    // One character beyond the limit is enough to cut the answer, in a replay too.
    const kept =
      typeof item === "string" ? item.slice(0, ANSWER_BYTES_MAX + 1 - this.#root.output.text.length) : item;
    // Parts that the answer has no room for must not fill the job's steps.
    if (typeof item !== "string" && isNew && this.#answer.appends.cut) return;
    for (const each of scope.lineage) each.output.add(kept);
    scope.hasUnsentOutput ||= !isNew && Boolean(kept);
    if (isNew && kept) this.#answer.appends.write(kept);
  }

  /** @type {JobHost["step"]} */
  async #step(name, action) {
    throwIfAborted(this.#signal);
    const parent = this.#scope;
    const step = parent.takeStep(name);
    const result = this.#journal.get(step.key);
    // An older worker runs a failed step again, and its result then replaces the failures.
    const hasFailed = this.#journal.get(step.tryKey) && (!result || step.failures < (result.failures ?? 0));
    const key = hasFailed ? step.tryKey : step.key;
    const saved = this.#journal.get(key);
    const output = this.#journal.outputOf(key);
    for (const item of itemsOf(output)) this.#write(parent, item, !this.#journal.waiting);
    this.#turns.wake();
    const { entry, error } = saved
      ? { entry: saved, error: saved.error && restoreError(saved.error) }
      : await this.#runStep(parent, step, action);
    await this.#takeStepTurn(parent, entry);
    if (!entry.error) return structuredClone(entry.value);
    parent.addFailure(step, error, entry);
    throw error;
  }

  /**
   * @param {Scope} parent
   * @param {ReturnType<Scope["takeStep"]>} step
   * @param {() => unknown} action
   * @returns {Promise<{entry: Entry, error?: unknown}>}
   */
  async #runStep(parent, { key, tryKey, failures }, action) {
    // The lease would end before the result is saved.
    if (this.#phase === "waiting" || (this.#phase === "ending" && parent === this.#root))
      await this.#aborted();
    const scope = new Scope(this.#journal, key, parent);
    const running = new Promise((resolve) => {
      scope.release = () => resolve(this.#steps.delete(running));
    });
    this.#steps.add(running);
    this.#scopes.add(scope);
    parent.lastCall = tryKey;
    const startedAt = performance.now();
    const outcome = () => {
      const { text, parts } = scope.output;
      const after = { key: parent.lastCall, ms: Math.ceil(performance.now() - startedAt) };
      return { text, parts, after: after.key === tryKey ? undefined : after };
    };
    try {
      if (parent.isBehind) await this.#catchUp(() => parent.isBehind);
      this.#checkPath(parent);
      // After a crash within a fallback, the step that it replaces must not run again.
      if (parent.keepFailures(tryKey)) parent.saving = this.#require(() => this.#journal.save());
      if (parent.saving) await abortable(parent.saving, this.#signal);
      const result = await current.run({ run: this, scope }, action);
      return {
        entry: await this.#require(() =>
          this.#save(scope, result, { ...outcome(), failures: failures || undefined }),
        ),
      };
    } catch (error) {
      if (this.#signal.aborted) throw error;
      const kept = this.#forgetCauses(scope, error);
      const entry = { order: this.#journal.nextOrder(), error: saveError(error), kept, ...outcome() };
      // Results of a lower order are still being saved, and must reach the handler first.
      await this.#journal.idle;
      return { entry, error };
    } finally {
      if (scope.hasUnsentOutput && !scope.hasWaited) this.#answer.invalidate();
      this.#scopes.delete(scope);
      scope.release();
    }
  }

  /**
   * @param {Scope} scope
   * @param {unknown} result
   * @param {Partial<Entry>} fields
   */
  async #save(scope, result, fields) {
    // An action that was interrupted may return a partial result.
    throwIfAborted(this.#signal);
    this.#checkPath(scope);
    const value = result === undefined ? undefined : copyJson(wellFormedJson(result));
    const entry = this.#journal.set(scope.key, { value, ...fields });
    this.#journal.deleteWithin(scope.key);
    await this.#journal.save();
    return entry;
  }

  /**
   * Lets the steps run again whose failures have ended a scope. Returns the keys of the failures that stay.
   * @param {Scope} scope
   * @param {unknown} error
   */
  #forgetCauses(scope, error) {
    const { retried, kept } = scope.fail(error);
    if (retried.length + kept.length > 0) this.#checkPath(scope);
    for (const key of retried) this.#journal.delete(key);
    return kept;
  }

  /** @param {() => boolean} isBehind */
  async #catchUp(isBehind) {
    await this.#takeTurn(Infinity);
    for (let ms = 0; isBehind() && ms < CATCH_UP_MS; ms += CATCH_UP_POLL_MS)
      await pause(CATCH_UP_POLL_MS, this.#signal);
  }

  /** @param {Scope} scope */
  #checkPath(scope) {
    if (scope.isBehind) throw this.#refuse(new PermanentError(DIVERGED));
  }

  /** @type {JobHost["wait"]} */
  async #wait(wait) {
    throwIfAborted(this.#signal);
    const scope = this.#scope;
    const question = wait.message ? this.#questions.open(scope, wait) : undefined;
    if (wait.message && !question) throw this.#refuse(new PermanentError(AMBIGUOUS));
    const key = question?.slot ?? scope.takeKey(["sleep"]);
    scope.lastCall = question?.key ?? key;
    for (const each of scope.lineage) each.hasWaited = true;
    if (question) scope.handleFailures(key);
    this.#turns.wake();
    const saved = this.#journal.get(key);
    if (saved) {
      if (key === this.#missedWait?.[0]) this.#missedWait = undefined;
      // If the branch that posted it arrives meanwhile, the two equal questions end the job.
      if (question && this.#questions.hasMoved(question)) await this.#takeLateTurn(saved.order, CATCH_UP_MS);
      else await this.#takeTurn(saved.order);
      if (key === this.#answer.mutedUntil) this.#answer.unmute(this.#root.output);
      if (!question || this.#questions.accept(question)) return structuredClone(saved.value);
    }
    for (const each of scope.lineage) each.release();
    if (this.#phase === "running") {
      this.#phase = "suspending";
      await this.#require(() => this.#suspend(scope, key, wait, question));
    }
    return this.#aborted();
  }

  /**
   * @param {Scope} scope
   * @param {string} key
   * @param {Wait} wait
   * @param {import("./questions.js").Question} [question]
   */
  async #suspend(scope, key, wait, question) {
    const isStuck = () => this.#misses > MISSES_MAX;
    if (isStuck()) await this.#catchUp(isStuck);
    await this.#stepsSaved();
    if (this.#phase === "ending") return;
    if (isStuck()) throw new PermanentError(UNSTABLE);
    this.#phase = "waiting";
    // The next run assumes that the answer has the output of all saved steps, also of a slow branch.
    if (!this.#journal.waiting && this.#journal.hasUnreadOutput) this.#answer.invalidate();
    const { partsDigest } = this.#root.output;
    await this.#answer.appends.flush();
    throwIfAborted(this.#signal);
    if (this.#phase !== "waiting") return;
    for (const each of this.#scopes) each.keepFailures(each === scope ? (question?.key ?? key) : undefined);
    if (question) this.#questions.bind(question);
    await this.#journal.save("wait", this.#fieldsOf(wait), {
      key,
      attempt: this.#attempt,
      misses: this.#misses,
      partsDigest,
      ...this.#answer.state,
    });
    this.#end = { outcome: "waiting" };
    this.#abort(new AccordError("The job waits. Its handler will run again.", 0, "/problems/job-waits"));
  }

  /** @param {Wait} wait */
  #fieldsOf({ key, forMs, ...fields }) {
    if (this.#isLevel12) return { ...fields, key, for_ms: forMs };
    if (forMs === undefined) return fields;
    return { ...fields, until: Math.ceil(this.#timeOrigin + performance.now() + forMs) };
  }

  /** Resolves when no step runs, and the handler has received all results. */
  async #stepsSaved() {
    do {
      await abortable(Promise.all(this.#steps), this.#signal);
      await this.#takeTurn(Infinity);
    } while (this.#steps.size > 0);
  }

  /**
   * Delays a replayed result until the calls that preceded it are made, so that it loses a race with a timer again.
   * @param {Scope} scope
   * @param {Entry} entry
   */
  async #takeStepTurn(scope, { order, after }) {
    if (!after || scope.hasCalled(after.key)) return this.#takeTurn(order);
    // A deploy may have removed that call.
    return this.#takeLateTurn(order, after.ms + CATCH_UP_MS, () => scope.hasCalled(after.key));
  }

  /**
   * @param {number} order
   * @param {number} delayMs
   * @param {() => boolean} isReady Ends the delay early.
   */
  async #takeLateTurn(order, delayMs, isReady = () => false) {
    const timer = new Timer();
    let isDue = false;
    timer.set(delayMs, () => {
      isDue = true;
      this.#turns.wake();
    });
    const turn = this.#turns.take(order, () => isDue || this.#signal.aborted || isReady());
    await turn.finally(() => timer.clear());
    throwIfAborted(this.#signal);
  }

  /** @param {number} order */
  async #takeTurn(order) {
    await this.#turns.take(order);
    throwIfAborted(this.#signal);
  }

  /**
   * Ends the run if an action fails.
   * @template T
   * @param {() => Promise<T>} action
   */
  async #require(action) {
    try {
      return await action();
    } catch (error) {
      throw this.#refuse(error);
    }
  }

  /**
   * Ends the run, so that the handler cannot catch the error and continue. Returns the error.
   * @param {unknown} error
   */
  #refuse(error) {
    if (this.#signal.aborted) return error;
    this.#isPermanent =
      !(error instanceof AccordError) || PERMANENT_STATUSES.includes(error.status) || isNotStreamed(error);
    this.#abort(error);
    return error;
  }

  /** @param {unknown} reason */
  #abort(reason) {
    this.#answer.appends.discard(reason);
    this.#controller.abort(reason);
    this.#turns.wake();
  }

  /** Rejects when the run ends. */
  #aborted() {
    return abortable(new Promise(() => {}), this.#signal);
  }

  /**
   * @template T
   * @param {Promise<T>} call
   */
  #track(call, isSleep = false) {
    const forget = () => this.#calls.delete(call);
    this.#calls.set(call, { isSleep });
    call.then(forget, forget);
    return call;
  }

  get #misses() {
    return this.#missedWait ? (this.#missedWait[1].misses ?? 0) + 1 : 0;
  }

  get #signal() {
    return this.#controller.signal;
  }

  get #scope() {
    const store = current.getStore();
    return store?.run === this ? store.scope : this.#root;
  }
}
