// The calls of a handler, or of one running step: their keys, and the failures that it has received.
//
// Invariant: a failure is saved only once its scope goes on to further work, and is deleted if it ends the scope after
// all. A caught failure thus replays, and an uncaught one runs again.

import { hasKnownClass, withCauses } from "./errors.js";
import { subkey } from "./journal.js";

/** @import { Entry, Journal } from "./journal.js" */

export class Scope {
  /** The text that it and its steps have streamed. */
  text = "";
  /** Lets a wait begin although this step has not ended. */
  release = () => {};
  /** @type {Promise<void> | undefined} The last upload of its failures. */
  saving;
  /** @type {Set<string>} */
  #used = new Set();
  /** @type {Map<string, {error: unknown, entry: Entry}>} By the key of the try. */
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
    this.#failures.set(tryKey, { error, entry });
    if (entry.next && !hasKnownClass(entry.error)) this.#expected.push(entry.next);
  }

  /**
   * Adds the new failures to the journal. Returns whether there are any.
   * @param {string} [next] The key of the call with which the scope goes on.
   */
  keepFailures(next) {
    const unsaved = [...this.#failures].filter(
      ([key, { error }]) => !this.#journal.get(key) && !this.#uncaught.has(error),
    );
    for (const [key, { entry }] of unsaved) this.#journal.set(key, { ...entry, next });
    return unsaved.length > 0;
  }

  /**
   * Ends the scope with an error. Returns the keys of the saved failures that caused it.
   * @param {unknown} thrown
   */
  fail(thrown) {
    this.#uncaught = withCauses(thrown);
    return [...this.#failures].flatMap(([key, { error }]) =>
      this.#uncaught.has(error) && this.#journal.get(key) ? key : [],
    );
  }

  /** Whether it has yet to repeat a call that followed a failure. `instanceof` may have led to another path. */
  get isBehind() {
    return this.#expected.some((key) => !this.#used.has(key));
  }
}
