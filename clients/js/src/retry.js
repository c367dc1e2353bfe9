// What is tried again, when, and under which key.

import { BLOCKED, RUNTIME_FAILED } from "./error.js";

const BACKOFF_MS = 250;
const BACKOFF_MS_MAX = 15_000;
/** After so many failures in a row the node is suspected rather than the cluster. */
export const FAILURES_PER_NODE = 2;

/**
 * Full jitter: the clients of a dead node must not all arrive at the next one together.
 * @param {number} failures
 */
export function backoffMs(failures) {
  return Math.random() * Math.min(BACKOFF_MS * 2 ** failures, BACKOFF_MS_MAX);
}

/** @param {import("./error.js").AccordError} error */
export function isTransient({ status, problem }) {
  // These last until a user cancels something, or until midnight. `/cancel` would wait behind the retries.
  if (/(too-many-(jobs|scheduled|streams)|daily-limit)$/.test(problem)) return false;
  if (problem === BLOCKED || problem === RUNTIME_FAILED) return false;
  return [0, 408, 429, 500, 502, 503, 504, 507].includes(status);
}

/**
 * Whether a frame may succeed later. The connection replaces an expired token, and a lost subscription is
 * joined again.
 * @param {import("./error.js").AccordError} error
 */
export function mayPass(error) {
  return isTransient(error) || /(invalid-token|not-joined)$/.test(error.problem);
}

/**
 * Whether a newer token may carry the missing right.
 * @param {import("./error.js").AccordError} error
 */
export function mayLackRight({ status, problem }) {
  return status === 403 && problem !== "/problems/banned";
}

/** @param {import("./error.js").AccordError} error */
export function mayHaveApplied({ status, problem }) {
  return [0, 500, 502, 504].includes(status) || problem === "/problems/outcome-unknown";
}

/**
 * Returns 128 random bits. Pages served over plain HTTP lack `crypto.randomUUID`, and React Native lacks `crypto`.
 * A key must be unique, but need not be secret.
 */
export function randomKey() {
  const words = new Uint32Array(4);
  const random = globalThis.crypto?.getRandomValues?.(words) ?? words.map(() => Math.random() * 2 ** 32);
  return Array.from(random, (word) => word.toString(36)).join("-");
}

/** At most one timeout: setting it replaces the one before. */
export class Timer {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #handle;

  /**
   * @param {number} delayMs
   * @param {() => void} action
   */
  set(delayMs, action) {
    this.clear();
    this.#handle = setTimeout(action, delayMs);
  }

  clear() {
    clearTimeout(this.#handle);
  }
}

/**
 * Waits for the promise, but rejects with the signal's reason once that is aborted.
 * @template T
 * @param {T | Promise<T>} promise
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export function abortable(promise, signal) {
  return new Promise((resolve, reject) => {
    const abort = () => reject(reasonOf(signal));
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    Promise.resolve(promise)
      .then(resolve, reject)
      .finally(() => signal.removeEventListener("abort", abort));
  });
}

// React Native and Safari before 17.4 lack parts of `AbortSignal`. The functions below need only its basics.

/** @param {AbortSignal} [signal] */
export function throwIfAborted(signal) {
  if (signal?.aborted) throw reasonOf(signal);
}

/**
 * Runs an action with a signal that aborts after `ms`, or when `parent` does.
 * @template T
 * @param {number} ms
 * @param {(signal: AbortSignal) => Promise<T>} action
 * @param {AbortSignal} [parent]
 */
export async function withDeadline(ms, action, parent) {
  const controller = new AbortController();
  const abort = () => controller.abort(parent?.reason ?? new Error("The operation timed out."));
  const handle = backgroundTimeout(ms, abort);
  if (parent?.aborted) abort();
  parent?.addEventListener("abort", abort);
  try {
    return await action(controller.signal);
  } finally {
    clearTimeout(handle);
    parent?.removeEventListener("abort", abort);
  }
}

/**
 * Sets a timeout that does not keep a process alive.
 * @param {number} ms
 * @param {() => void} action
 */
export function backgroundTimeout(ms, action) {
  /** @type {any} */
  const handle = setTimeout(action, ms);
  handle.unref?.();
  return handle;
}

/** @param {AbortSignal} signal */
function reasonOf(signal) {
  return signal.reason ?? Object.assign(new Error("The operation was aborted."), { name: "AbortError" });
}
