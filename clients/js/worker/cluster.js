// A worker's requests. They fail over as the client's do, and need no socket.

import { AccordError } from "../accord.js";
import { checkIntegers, errorOf, AccordError as SourceError } from "../src/error.js";
import { Nodes } from "../src/nodes.js";
import { Reachability } from "../src/reachability.js";
import { exchange } from "../src/rest.js";
import { abortable, backoffMs, isTransient } from "../src/retry.js";
import { Tokens } from "../src/tokens.js";

/** @import { Options, RequestOptions } from "../accord.js" */

export const LEASE_MS_MIN = 100;
export const LEASE_MS_MAX = 3_600_000;
const TIMEOUT_MS_MAX = 3_600_000;
/** Below the idle timeout of common proxies. A frozen node delays a poll by this and the request's timeout. */
const POLL_WAIT_MS = 20_000;

export class Cluster {
  #settings;

  /**
   * @param {string | readonly string[]} urls
   * @param {Pick<Options, "token" | "shuffle" | "timeoutMs">} options
   */
  constructor(urls, { token, shuffle = true, timeoutMs = 5_000 }) {
    checkIntegers({ timeoutMs }, 1, TIMEOUT_MS_MAX);
    const nodes = new Nodes(shuffle);
    nodes.set(urls);
    const tokens = new Tokens(typeof token === "function" ? () => callToken(token) : token);
    this.#settings = { nodes, tokens, timeoutMs, reachability: new Reachability() };
  }

  /**
   * @param {string} path
   * @param {RequestOptions & {waitMs?: number, isAnonymous?: boolean}} options `waitMs` extends the timeout.
   * @param {import("../src/rest.js").Expected} [isExpected]
   */
  async request(path, options, isExpected) {
    return (await this.exchange(path, options, isExpected)).body;
  }

  /**
   * Like `request`, and returns the response's headers too.
   * @param {string} path
   * @param {RequestOptions & {waitMs?: number, isAnonymous?: boolean}} options
   * @param {import("../src/rest.js").Expected} [isExpected]
   */
  async exchange(path, { waitMs = 0, isAnonymous, ...options }, isExpected) {
    const { tokens, timeoutMs } = this.#settings;
    const settings = {
      ...this.#settings,
      tokens: isAnonymous ? new Tokens(undefined) : tokens,
      timeoutMs: timeoutMs + waitMs,
    };
    try {
      return await exchange(settings, path, options, isExpected);
    } catch (error) {
      // accord.js is a bundle with its own copy of the class, and applications test against that one.
      throw error instanceof SourceError ? Object.setPrototypeOf(error, AccordError.prototype) : error;
    }
  }

  /**
   * Waits for work, through any outage. Ends once `signal` is aborted.
   * @param {string} path
   * @param {object} fields
   * @param {object} options
   * @param {AbortSignal} options.signal
   * @param {AbortSignal} [options.requestSignal] Ends the request in flight, instead of `signal`.
   * @param {number} [options.waitMs]
   * @param {import("../src/rest.js").Expected} options.isExpected
   * @param {(error: AccordError, isFirst: boolean) => void} options.onRetry
   */
  async poll(path, fields, { signal, requestSignal = signal, waitMs = POLL_WAIT_MS, isExpected, onRetry }) {
    const options = { body: { wait_ms: waitMs, ...fields }, waitMs, signal: requestSignal };
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        return await this.request(path, options, isExpected);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof AccordError && isTransient(error))) throw error;
        onRetry(error, failures === 0);
        await pause(backoffMs(failures), signal).catch(() => {});
      }
    }
  }
}

/**
 * @param {number} ms
 * @param {AbortSignal} signal Ends the pause with a rejection.
 */
export function pause(ms, signal) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  const elapsed = new Promise((resolve) => {
    timer = setTimeout(resolve, ms);
  });
  return abortable(elapsed, signal).finally(() => clearTimeout(timer));
}

/** @param {Extract<Options["token"], Function>} token */
async function callToken(token) {
  try {
    return await token();
  } catch (error) {
    throw error instanceof AccordError ? errorOf(error) : error;
  }
}
