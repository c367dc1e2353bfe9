// Requests that fail over. Each can be repeated: a write carries the same key in every attempt.

import {
  AccordError,
  BLOCKED,
  checkArgument,
  checkIntegers,
  errorOf,
  requireGlobals,
  withKey,
} from "./error.js";
import { checkRestrictions } from "./restrictions.js";
import {
  abortable,
  backoffMs,
  isTransient,
  mayHaveApplied,
  mayLackRight,
  randomKey,
  throwIfAborted,
  withDeadline,
} from "./retry.js";

/** @import { Settings } from "./connection.js" */
/** @typedef {Pick<Settings, "nodes" | "tokens" | "reachability" | "timeoutMs" | "cookie">} Access */
/** @typedef {Record<string, string | number | boolean | undefined>} Query */
/** @typedef {(body: any) => unknown} Expected Whether a successful response has the shape that a node gives it. */

/** The most items that a page of a list has. */
const LIST_MAX = 1_000;
/** How often each node is tried. */
const ROUNDS = 3;
/** A node waits about this long for a leader before it answers 503. */
const LEADER_WAIT_MS = 5_000;
/** A longer `Retry-After` is the application's to wait for. */
const RETRY_AFTER_MS_MAX = 10_000;

/**
 * @param {Access} settings
 * @param {string} path
 * @param {import("./types.js").RequestOptions} options
 * @param {Expected} [isExpected]
 */
export async function request(settings, path, options, isExpected) {
  return (await exchange(settings, path, options, isExpected)).body;
}

/** @type {Expected} */
export const hasId = (body) => body?.id;
/** @type {Expected} */
export const isEmpty = (body) => body === undefined;

/**
 * @param {string} path
 * @param {Query} query Undefined values are left out.
 */
export function withQuery(path, query) {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value === undefined ? [] : `${name}=${encodeURIComponent(value)}`,
  );
  return pairs.length > 0 ? `${path}?${pairs.join("&")}` : path;
}

/** @param {string} name */
export function pathSegment(name) {
  // A URL parser removes these segments, so a DELETE would reach the parent, such as the channel.
  checkArgument(!/^\.{0,2}$/.test(name), `The name "${name}" cannot be part of a URL.`);
  return encodeURIComponent(name);
}

/**
 * Names the user whose memberships a request concerns. A guest or a backend has no other way to do so.
 * @param {Settings} settings
 * @param {string} path
 * @param {Query} [query]
 */
export function asUser({ username }, path, query) {
  return withQuery(path, { ...query, username });
}

/**
 * Reads one page of a list that concerns the user.
 * @param {Settings} settings
 * @param {string} path
 * @param {import("./types.js").PageOptions} options
 * @param {Query} [query]
 * @returns {Promise<{items: any[], next?: string}>} `next` is the cursor of the following page.
 */
export async function listPage(settings, path, { limit = LIST_MAX, cursor, signal }, query) {
  checkIntegers({ limit }, 1, LIST_MAX);
  const { body, headers } = await exchange(
    settings,
    asUser(settings, path, { ...query, limit, cursor }),
    { signal },
    Array.isArray,
  );
  const next = headers.get("Link")?.match(/[?&]cursor=([^&>]*)/)?.[1];
  return { items: body, next: next && decodeURIComponent(next) };
}

/**
 * Like `request`, and returns the response's headers too.
 * @param {Access} settings
 * @param {string} path
 * @param {import("./types.js").RequestOptions} options
 * @param {Expected} [isExpected]
 */
export async function exchange(settings, path, options, isExpected = () => true) {
  // Anything else could extend the host's name, and send the token there.
  checkArgument(path[0] === "/", 'A path must begin with "/".');
  requireGlobals("fetch", "Headers");
  const { signal = new AbortController().signal } = options;
  const init = prepare(options, settings.cookie);
  const key = init.headers.get("Idempotency-Key");
  let isInDoubt = false;
  try {
    return await tryNodes(settings, { path, init, isExpected }, signal, (error) => {
      isInDoubt ||= mayHaveApplied(error);
    });
  } catch (error) {
    throw key && isInDoubt && error instanceof AccordError ? withKey(error, key) : error;
  }
}

/**
 * @param {Access} settings
 * @param {{path: string, init: RequestInit & {headers: Headers}, isExpected: Expected}} call
 * @param {AbortSignal} signal
 * @param {(error: AccordError) => void} onFailure
 */
async function tryNodes(settings, { path, init, isExpected }, signal, onFailure) {
  const { nodes, tokens, reachability, timeoutMs } = settings;
  const isGenuine = (/** @type {Response} */ response, /** @type {unknown} */ body) =>
    hasApiType(path, response) && isExpected(body);
  let mayRenew = tokens.isRenewable;
  for (let attempts = 1; ; attempts++) {
    const token = await abortable(tokens.get(), signal);
    if (token) init.headers.set("Authorization", `Bearer ${token}`);
    const [url] = nodes.urls;
    const send = async (/** @type {AbortSignal} */ deadline) => {
      const result = await attempt(url + path, { ...init, signal: deadline }, isGenuine);
      if (!signal.aborted) reachability.onAttempt(result.error?.status === 0 && !deadline.aborted);
      return result;
    };
    const {
      body,
      headers,
      error,
      retryAfterMs = 0,
    } = await withDeadline(timeoutMs + LEADER_WAIT_MS, send, signal);
    if (!error) return { body, headers };
    onFailure(error);
    throwIfAborted(signal);
    if ((error.status === 401 || mayLackRight(error)) && mayRenew) {
      mayRenew = false;
      tokens.discard(token);
      // If the token function fails or has nothing newer, the 403 stands.
      if (
        error.status === 401 ||
        token !==
          (await abortable(
            tokens.get().catch(() => token),
            signal,
          ))
      )
        continue;
    }
    const rounds = attempts / nodes.urls.length;
    if (rounds >= ROUNDS && reachability.isBlocked) throw blocked();
    if (!isTransient(error) || rounds >= ROUNDS || retryAfterMs > RETRY_AFTER_MS_MAX) throw error;
    const isLimited = error.status === 429;
    if (!isLimited) nodes.demote(url);
    if (isLimited || Number.isInteger(rounds)) {
      await abortable(
        new Promise((resolve) => setTimeout(resolve, retryAfterMs + backoffMs(rounds))),
        signal,
      );
    }
  }
}

function blocked() {
  const message =
    "The WebSocket works, but no HTTP request reaches a node. " +
    "Check the CORS headers and routes of the proxy, and the page's Content-Security-Policy.";
  return new AccordError(message, 0, BLOCKED);
}

/**
 * A maintenance page or a captive portal answers with status 200 too.
 * @param {string} path
 * @param {Response} response A successful one.
 */
function hasApiType(path, { status, headers }) {
  const type = headers.get("Content-Type") ?? "";
  if (!path.startsWith("/api")) return true;
  return status > 201 ? !type.includes("html") : /json|octet-stream|event-stream/.test(type);
}

/**
 * @param {import("./types.js").RequestOptions} options
 * @param {boolean} [cookie]
 * @returns {RequestInit & {headers: Headers}}
 */
function prepare(options, cookie) {
  const body = JSON.stringify(options.body);
  const method = options.method?.toUpperCase() ?? (body ? "POST" : "GET");
  checkArgument(!body || method !== "GET", "A GET has no body.");
  if (!/GET|HEAD/.test(method)) checkRestrictions(options);
  const headers = new Headers(options.headers);
  if (body) headers.set("Content-Type", "application/json");
  if (!/GET|HEAD/.test(method) && !headers.has("Idempotency-Key"))
    headers.set("Idempotency-Key", options.key ?? randomKey());
  return { method, headers, body, credentials: cookie ? "include" : "same-origin" };
}

/**
 * @param {string} url
 * @param {RequestInit} init
 * @param {(response: Response, body: unknown) => unknown} isGenuine Whether a node sent a successful response.
 * @returns {Promise<
 *   | {body: any, headers: Headers, error?: undefined, retryAfterMs?: undefined}
 *   | {body?: undefined, headers?: undefined, error: AccordError, retryAfterMs?: number}
 * >}
 */
async function attempt(url, init, isGenuine) {
  try {
    const response = await fetch(url, init);
    const { ok, status, headers } = response;
    const text = await response.text();
    const body = text && headers.get("Content-Type")?.includes("json") ? JSON.parse(text) : text || undefined;
    if (ok && isGenuine(response, body)) return { body, headers };
    if (ok)
      return {
        error: new AccordError("The response is not from an Accord node.", 0, "/problems/unreachable"),
      };
    const message = body?.message ?? `The node answered ${status}.`;
    return {
      error: errorOf({ ...body, message, status, problem: body?.type }),
      retryAfterMs: Number(headers.get("Retry-After")) * 1000 || 0,
    };
  } catch {
    // A browser does not tell a refused origin from a dead host.
    return {
      error: new AccordError("No node answers, or this origin is not allowed.", 0, "/problems/unreachable"),
    };
  }
}

/**
 * Only 503 counts: a proxy may keep this path to itself, and pings find a dead node.
 * @param {string} url
 * @param {number} timeoutMs
 */
export async function isUnready(url, timeoutMs) {
  const { error } = await withDeadline(timeoutMs + LEADER_WAIT_MS, (signal) =>
    attempt(`${url}/readyz`, { signal }, () => true),
  );
  return error?.status === 503;
}
