// The saved results of a job: loads them from a claim, and uploads those that have changed.
//
// Invariant: workers that know only `checkpoint` can share the job. They read `checkpoint.saved`, into which a node
// merges the steps, and they copy entries that they do not know. So all lasting data is in entries.

import { createHash } from "node:crypto";
import { byteLength, wellFormed } from "./text.js";

/** @import { JobRequest } from "./job.js" */

/**
 * @typedef {object} Entry
 * @property {number} order Results reach the handler in this order.
 * @property {any} [value] The result of a step or a wait.
 * @property {import("./errors.js").SavedError} [error] The failure of a step.
 * @property {string} [next] The call that followed the failure.
 * @property {"yes" | "maybe"} [handled] Set once another step or a question has followed the failure. It is `maybe` if
 *   its scope had already failed, because `Promise.all` then hides further errors.
 * @property {number} [failures] The failed tries before the result.
 * @property {string} [text] The text that a step streamed.
 * @property {number} [pieces] The number of further entries that hold the text instead.
 * @property {import("../accord.js").PlacedPart[]} [parts] The parts that a step added.
 * @property {number} [partCount] The number of further entries that hold the parts instead.
 * @property {{key: string, ms: number}} [after] The last call that began beside the step, and the step's duration.
 * @property {string[]} [kept] The keys of the saved failures within a step that caused its own.
 * @property {string} [slot] The key of a question's reply.
 * @property {string} [branch] The branch that asked a question without a key.
 * @property {number} [misses] Of a wait: the runs in a row, up to its own, that did not pass the newest wait.
 */

/** @typedef {{key: string, attempt: number, misses?: number} & import("./answer.js").AnswerState} Waiting */
/** @typedef {{saved?: Record<string, Entry | false>, waiting?: Waiting}} Checkpoint */

// A node's limits on steps.
const STEP_BYTES_MAX = 256 * 1_024;
const NAME_BYTES_MAX = 1_024;
const STEPS_MAX = 10_000;
/** Fits a step even if JSON escapes each character. Splits no surrogate pair. */
const PIECE = /.{1,40000}/gsu;
const CALL = /^(.*)\["(step|ask|sleep)"(?:,("(?:[^"\\]|\\.)*"))?,\d+\]$/s;
const COMMAND = '["command"]';

export class Journal {
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {Set<string>} The keys that are stored as steps. All others are in the checkpoint. */
  #names;
  /** @type {Map<string, Entry | false>} Steps to upload. A node cannot delete a step, so `false` replaces it. */
  #unsent = new Map();
  /** @type {Set<string>} The loaded entries with text or parts that this run has not replayed. */
  #unread = new Set();
  /** The JSON of the last checkpoint that this run has stored. */
  #checkpoint = "";
  /** Orders the checkpoints. A request that has timed out can still arrive after a later one. */
  #revision = 0;
  #order = 0;
  #lease;
  #hasSteps;
  /** @type {Promise<unknown>} Resolves when all uploads so far have ended. */
  idle = Promise.resolve();

  /**
   * @param {JobRequest} request
   * @param {import("./lease.js").Lease} lease
   */
  constructor(request, lease) {
    const { saved, waiting } = /** @type {Checkpoint} */ (request.checkpoint ?? {});
    const steps = /** @type {Record<string, Entry | false>} */ (request.steps ?? {});
    this.#lease = lease;
    this.#hasSteps = request.command_revision !== undefined;
    this.#names = new Set(Object.keys(steps));
    const all = Object.entries({ ...steps, ...saved });
    for (const [, entry] of all) if (entry) this.#order = Math.max(this.#order, entry.order ?? 0);
    for (const [key, entry] of all) {
      if (!entry) continue;
      if (entry.text || entry.pieces || entry.parts || entry.partCount) this.#unread.add(key);
      const isStored = entry === steps[key] || JSON.stringify(entry) === JSON.stringify(steps[key]);
      if (isStored) this.#entries.set(key, entry);
      else this.set(key, entry);
    }
    if (waiting) this.set(waiting.key, { value: request.input, misses: waiting.misses });
    /** The key of the wait that the request's `input` and `question` belong to, if the checkpoint still has it. */
    this.lastWait = waiting?.key;
    /** The wait that this run continues, if its attempt is the same. */
    this.waiting = waiting?.attempt === request.attempt ? waiting : undefined;
    /** Whether the results may belong to another text of the command. */
    this.isEdited = this.#compareCommand(request);
  }

  /** @param {string} key */
  get(key) {
    return this.#entries.get(key);
  }

  /** Returns the keys and entries, oldest first. */
  entries() {
    return [...this.#entries].sort(([, a], [, b]) => a.order - b.order);
  }

  /** @param {string} key */
  outputOf(key) {
    const { text, pieces = 0, parts, partCount = 0 } = this.#read(key) ?? {};
    /** @type {(kind: "text" | "part", length: number) => (Entry | undefined)[]} */
    const read = (kind, length) => Array.from({ length }, (_, index) => this.#read(subkey(key, kind, index)));
    return {
      text:
        text ??
        read("text", pieces)
          .map((entry) => entry?.text)
          .join(""),
      parts: parts ?? read("part", partCount).map((entry) => entry?.value),
    };
  }

  get hasUnreadOutput() {
    return [...this.#unread].some((key) => this.#entries.has(key));
  }

  /** The order of the newest result of a step or a question. */
  get lastResultOrder() {
    const results = this.entries().filter(([key]) => ["step", "ask"].includes(parseCall(key)?.kind ?? ""));
    return results.at(-1)?.[1].order ?? 0;
  }

  nextOrder() {
    return ++this.#order;
  }

  /**
   * @param {string} key
   * @param {Partial<Entry>} fields
   */
  set(key, { order = this.nextOrder(), text, parts, ...fields }) {
    const entry = {
      ...fields,
      order,
      text: text ? wellFormed(text) : undefined,
      parts: parts?.length ? parts : undefined,
    };
    if (entry.parts && byteLength(JSON.stringify(entry)) > STEP_BYTES_MAX) {
      for (const [index, value] of entry.parts.entries()) this.set(subkey(key, "part", index), { value });
      [entry.parts, entry.partCount] = [undefined, entry.parts.length];
    }
    if (entry.text && byteLength(JSON.stringify(entry)) > STEP_BYTES_MAX) {
      const pieces = entry.text.match(PIECE) ?? [];
      for (const [index, text] of pieces.entries()) this.set(subkey(key, "text", index), { text });
      [entry.text, entry.pieces] = [undefined, pieces.length];
    }
    this.#entries.set(key, entry);
    if (this.#hasSteps && this.#names.size < STEPS_MAX && byteLength(key) <= NAME_BYTES_MAX)
      this.#names.add(key);
    if (this.#names.has(key)) this.#unsent.set(key, entry);
    return entry;
  }

  /** @param {string} key */
  delete(key) {
    if (this.#entries.delete(key) && this.#names.has(key)) this.#unsent.set(key, false);
  }

  /** @param {string} key Of a step that has a result, and so never runs its inner calls again. */
  deleteWithin(key) {
    for (const inner of this.#entries.keys()) if (inner !== key && inner.startsWith(key)) this.delete(inner);
  }

  /**
   * Sends an action with all changes.
   * @param {"heartbeat" | "wait" | "release"} action
   * @param {object} [fields]
   * @param {Waiting} [waiting]
   */
  save(action = "heartbeat", fields = {}, waiting = undefined) {
    const saving = this.idle.then(async () => {
      let batch = this.#nextBatch();
      for (; batch.length < this.#unsent.size; batch = this.#nextBatch())
        await this.#send("heartbeat", {}, batch);
      const saved = Object.fromEntries([...this.#entries].filter(([key]) => !this.#names.has(key)));
      const checkpoint = { saved, waiting, steps_in: this.#hasSteps ? "saved" : undefined };
      const json = JSON.stringify(checkpoint);
      if (action !== "heartbeat" || json !== this.#checkpoint)
        await this.#send(action, { ...fields, checkpoint }, batch);
      else if (batch.length > 0) await this.#send(action, fields, batch);
      this.#checkpoint = json;
    });
    this.idle = saving.catch(() => {});
    return saving;
  }

  /** @param {string} key */
  #read(key) {
    this.#unread.delete(key);
    return this.get(key);
  }

  /** Returns the oldest unsent steps that fit one request. */
  #nextBatch() {
    const batch = [];
    let bytes = 0;
    for (const step of this.#unsent) {
      bytes += byteLength(JSON.stringify(step));
      if (bytes > STEP_BYTES_MAX && batch.length > 0) break;
      batch.push(step);
    }
    return batch;
  }

  /**
   * @param {"heartbeat" | "wait" | "release"} action
   * @param {object} fields
   * @param {[string, Entry | false][]} batch
   */
  async #send(action, fields, batch) {
    const steps = batch.length > 0 ? Object.fromEntries(batch) : undefined;
    const revision = action === "heartbeat" ? ++this.#revision : undefined;
    await this.#lease.act(action, { ...fields, steps, revision });
    for (const [key, entry] of batch) if (this.#unsent.get(key) === entry) this.#unsent.delete(key);
  }

  /**
   * Records the command's revision, or its hash if the node has none. Erasure would miss a copy of the text.
   * @param {JobRequest} request
   */
  #compareCommand({ command, command_revision: revision }) {
    const hash = digest([command.message, command.data]);
    const before = this.get(COMMAND)?.value;
    const hasResults = this.#entries.size > (before === undefined ? 0 : 1);
    // An older worker records nothing, so any edit may have followed its steps.
    const isSame = typeof before === "string" ? before === hash : (before ?? 0) === (revision ?? 0);
    if (hasResults && !isSame) return true;
    if (before !== (revision ?? hash)) this.set(COMMAND, { value: revision ?? hash });
    return false;
  }
}

/**
 * Returns the key of an entry that belongs to another, without being within it.
 * @param {string} key
 * @param {"text" | "part" | "try"} kind
 * @param {number} index
 */
export function subkey(key, kind, index) {
  return `${key.slice(0, -1)},"${kind}",${index}]`;
}

/** @param {string} tryKey */
export function stepKeyOf(tryKey) {
  return tryKey.replace(/,"try",\d+\]$/, "]");
}

/**
 * Splits the key of a step's or a wait's result. Returns nothing for any other key.
 * @param {string} key
 * @returns {{scopeKey: string, kind: string, name?: string} | undefined}
 */
export function parseCall(key) {
  const [, scopeKey, kind, name] = CALL.exec(key) ?? [];
  return kind ? { scopeKey, kind, name: name && JSON.parse(name) } : undefined;
}

/**
 * Hashes JSON to 132 bits. The order of an object's members has no effect.
 * @param {unknown} value
 */
export function digest(value) {
  const json = JSON.stringify(value, (_, each) =>
    each && typeof each === "object" && !Array.isArray(each)
      ? Object.fromEntries(Object.entries(each).sort(([a], [b]) => (a < b ? -1 : 1)))
      : each,
  );
  return createHash("sha256").update(json).digest("base64url").slice(0, 22);
}
