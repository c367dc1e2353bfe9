// What is tried again, when, and under which key.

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
  // These last until a user cancels something, and `/cancel` would wait behind the retries.
  if (/too-many-(jobs|scheduled|streams)$/.test(problem)) return false;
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

/** @param {import("./error.js").AccordError} error */
export function mayHaveApplied({ status, problem }) {
  return [0, 500, 502, 504].includes(status) || problem === "/problems/outcome-unknown";
}

/** 128 random bits. `crypto.randomUUID` is missing on pages served over plain HTTP. */
export function randomKey() {
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join("-");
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
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    Promise.resolve(promise)
      .then(resolve, reject)
      .finally(() => signal.removeEventListener("abort", abort));
  });
}
