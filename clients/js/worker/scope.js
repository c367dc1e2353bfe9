// The calls of a handler, or of one running step: their keys, and the failures that it has received.
//
// Invariant: a failure is saved only once its scope goes on to further work. If that is another step or a question, the
// failure is *handled*, and only a `RetryLater` deletes it: that work may have undone or replaced earlier steps.

import { hasKnownClass, withCauses } from "./errors.js";
import { RetryLater } from "./job.js";
import { parseCall, stepKeyOf, subkey } from "./journal.js";
import { Output } from "./output.js";

/** @import { Entry, Journal } from "./journal.js" */

export class Scope {
  /** Includes that of its steps. */
  output = new Output();
  /** The key of the newest step that it has run, or of its newest wait. */
  lastCall = "";
  /** Whether some of its output was not sent. An earlier run can have sent it only if the step has a wait. */
  hasUnsentOutput = false;
  hasWaited = false;
  /** Lets a wait begin although this step has not ended. */
  release = () => {};
  /** @type {Promise<void> | undefined} The last upload of its failures. */
  saving;
  /** @type {Set<string>} */
  #used = new Set();
  /** @type {Map<string, {stepKey: string, error: unknown, entry: Entry, isHandled?: boolean}>} By the key of the try. */
  #failures = new Map();
  /** @type {string[]} The calls that followed the failures whose class a replay has lost. */
  #expected = [];
  /** @type {Set<unknown>} The errors that have ended it. Its concurrent branches can still go on. */
  #uncaught = new Set();
  #journal;

  /**
   * @param {Journal} journal
   * @param {string} key The keys of its steps and waits begin with this.
   * @param {Scope} [parent]
   */
  constructor(journal, key, parent) {
    this.#journal = journal;
    this.key = key;
    /** @type {Scope[]} This scope, and those around it. */
    this.lineage = [this, ...(parent?.lineage ?? [])];
  }

  /**
   * Returns the key of a call. Calls with the same name are numbered, as in a loop.
   * @param {string[]} name
   * @param {Set<string | undefined>} [reserved]
   */
  takeKey(name, reserved) {
    const start = this.key + JSON.stringify(name).slice(0, -1);
    for (let count = 0; ; count++) {
      const key = `${start},${count}]`;
      if (this.#used.has(key) || reserved?.has(key)) continue;
      this.#used.add(key);
      return key;
    }
  }

  /**
   * Returns the keys of a step's result and of this try, and the number of tries that have failed.
   * @param {string} name
   */
  takeStep(name) {
    const key = this.takeKey(["step", name]);
    let failures = 0;
    while (this.#failures.has(subkey(key, "try", failures))) failures++;
    const tryKey = subkey(key, "try", failures);
    this.#used.add(tryKey);
    this.handleFailures(key);
    return { key, tryKey, failures };
  }

  /**
   * @param {{key: string, tryKey: string}} step
   * @param {unknown} error
   * @param {Entry} entry
   */
  addFailure({ key, tryKey }, error, entry) {
    // The next try has the same key, so it finds the inner steps that this one has saved.
    this.#used.delete(key);
    this.#failures.set(tryKey, { stepKey: key, error, entry, isHandled: entry.handled === "yes" });
    if (entry.next && !hasKnownClass(entry.error)) this.#expected.push(entry.next);
  }

  /** @param {string} key Of a step or a question that begins. */
  handleFailures(key) {
    for (const failure of this.#failures.values()) failure.isHandled ||= failure.stepKey !== key;
  }

  /** @param {string} key */
  hasCalled(key) {
    return this.#used.has(key);
  }

  /**
   * Adds the new and the newly handled failures to the journal. Returns whether there are any.
   * @param {string} [next] The key of the call with which the scope goes on.
   */
  keepFailures(next) {
    const unsaved = [...this.#failures].filter(([key, { error, isHandled }]) => {
      const saved = this.#journal.get(key);
      return saved ? isHandled && !saved.handled : !this.#uncaught.has(error);
    });
    const handled = this.#uncaught.size > 0 ? "maybe" : "yes";
    for (const [key, { entry, isHandled }] of unsaved)
      this.#journal.set(key, { next, ...entry, ...this.#journal.get(key), ...(isHandled && { handled }) });
    return unsaved.length > 0;
  }

  /**
   * Ends the scope with an error. Returns the keys of the saved failures behind it: those to run again, and the rest.
   * @param {unknown} thrown
   */
  fail(thrown) {
    this.#uncaught = withCauses(thrown);
    const isRetry = thrown instanceof RetryLater;
    const retriedAfter = isRetry && this.#retriesAll(thrown) ? this.#journal.lastResultOrder : Infinity;
    // A later call with the same name may be a loop's next item, whose result must stay in its place.
    const canRun = (/** @type {string} */ key) => !this.#journal.get(stepKeyOf(key));
    /** @type {{retried: string[], kept: string[]}} */
    const { retried, kept } = { retried: [], kept: [] };
    for (const [key, { error, entry, isHandled }] of this.#failures) {
      const isCause = this.#uncaught.has(error);
      if (isCause)
        for (const inner of entry.kept ?? []) (isRetry && canRun(inner) ? retried : kept).push(inner);
      if (!this.#journal.get(key)) continue;
      const runsAgain = isCause ? isRetry || !isHandled : !(isHandled || entry.handled);
      if (canRun(key) && (runsAgain || entry.order > retriedAfter)) retried.push(key);
      else if (isCause) kept.push(key);
    }
    return { retried, kept };
  }

  /**
   * Returns whether an error names no step, and no step is running that could still succeed.
   * @param {RetryLater} thrown
   */
  #retriesAll(thrown) {
    const isOfStep = [...this.#failures.values()].some(({ error }) => error === thrown);
    const isBusy = [...this.#used].some((key) => parseCall(key)?.kind === "step" && !this.#journal.get(key));
    return thrown.cause === undefined && !isOfStep && !isBusy;
  }

  /** Whether it has yet to repeat a call that followed a failure. `instanceof` may have led to another path. */
  get isBehind() {
    return this.#expected.some((key) => !this.#used.has(key));
  }
}
