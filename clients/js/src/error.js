const DATA_DEPTH_MAX = 32;
export const RUNTIME_FAILED = "/problems/unsupported-runtime";
export const BLOCKED = "/problems/blocked";

/** A refusal by the cluster, or by the client on its behalf. */
export class AccordError extends Error {
  /**
   * @param {string} message
   * @param {number} [status]
   * @param {string} [problem]
   */
  constructor(message, status = 0, problem = "about:blank") {
    super(message);
    this.name = "AccordError";
    /** The HTTP status, or 0 without an answer from a node. */
    this.status = status;
    /** The problem's type, such as `/problems/forbidden`. */
    this.problem = problem;
    /** @type {string | undefined} The key or nonce of a write that may have taken effect all the same. */
    this.key = undefined;
    /** @type {number | undefined} With 410: the `seq` of the oldest retained message. */
    this.oldest = undefined;
    /** @type {number | undefined} With 412: the channel's head. */
    this.head = undefined;
    /** @type {number | undefined} The index that the next append must have. */
    this.expected = undefined;
    /** @type {Record<string, string | null> | undefined} With 412: the current version of each key in `if`. */
    this.versions = undefined;
    /** @type {string[] | undefined} With 409: the receipts of a subscription that have expired. */
    this.receipts = undefined;
  }
}

/** @param {import("./frames.js").Problem} frame */
export function errorOf({ message, status, problem, oldest, head, expected, versions, receipts }) {
  const fields = { oldest, head, expected, versions, receipts };
  return Object.assign(new AccordError(message, status, problem), fields);
}

/** An older node would silently ignore fields such as `data`, `thread` and `private`. */
export function unsupported() {
  return new AccordError(
    "This node is too old for that. Upgrade the cluster.",
    501,
    "/problems/not-finalized",
  );
}

/**
 * Reports a missing API of the runtime as a permanent error.
 * @param {string[]} names Of globals.
 */
export function requireGlobals(...names) {
  const missing = names.find((name) => !(/** @type {any} */ (globalThis)[name]));
  const advice = missing === "WebSocket" ? " Node.js 20 needs --experimental-websocket." : "";
  if (missing) throw new AccordError(`This runtime has no ${missing}.${advice}`, 0, RUNTIME_FAILED);
}

/** @param {unknown} thrown Any other exception comes from the runtime, and would recur in each attempt. */
export function asAccordError(thrown) {
  return thrown instanceof AccordError ? thrown : new AccordError(String(thrown), 0, RUNTIME_FAILED);
}

/**
 * @param {unknown} condition
 * @param {string} message
 * @returns {asserts condition}
 */
export function checkArgument(condition, message) {
  if (!condition) throw new TypeError(message);
}

/**
 * @param {Record<string, number | undefined>} values By the names of the options.
 * @param {number} min
 */
export function checkIntegers(values, min, max = Number.MAX_SAFE_INTEGER) {
  for (const [name, value = min] of Object.entries(values)) {
    const fits = Number.isInteger(value) && value >= min && value <= max;
    checkArgument(fits, `${name} must be an integer from ${min} to ${max}.`);
  }
}

/** @param {unknown} text */
export function checkText(text) {
  checkArgument(
    typeof text === "string" && !/\p{Surrogate}/u.test(text),
    "A message or key must be well-formed text.",
  );
}

/** @param {readonly string[]} users */
export function checkUsers(users) {
  const isName = (/** @type {unknown} */ user) =>
    typeof user === "string" && /^\P{Surrogate}{1,255}$/u.test(user);
  checkArgument(Array.isArray(users) && users.every(isName), "Expected user names of 1 to 255 characters.");
}

/** @param {number} seq */
export function parseSeq(seq) {
  checkIntegers({ seq: seq ?? 0 }, 1);
  return seq;
}

/**
 * @param {import("./types.js").Data | null | undefined} data
 * @returns {import("./types.js").Data | undefined}
 */
export function parseData(data) {
  if (data === undefined || data === null) return undefined;
  const copy = copyJson(data);
  checkArgument(copy && typeof copy === "object" && !Array.isArray(copy), "data must be a JSON object.");
  return copy;
}

/**
 * Copies a value as JSON, so that every attempt sends the same.
 * @param {unknown} original
 */
export function copyJson(original) {
  // A node cannot parse a frame with half a surrogate pair, or one that nests very deeply. Its error would then
  // lack the nonce, and the write would never be answered.
  /** @type {(value: unknown, depth: number) => void} */
  const check = (value, depth) => {
    if (typeof value === "string") checkText(value);
    if (typeof value !== "object" || !value) return;
    checkArgument(depth <= DATA_DEPTH_MAX, `A value nests at most ${DATA_DEPTH_MAX} levels deep.`);
    for (const part of Object.entries(value).flat()) check(part, depth + 1);
  };
  const json = JSON.stringify(original);
  checkArgument(json, "Expected a JSON value, such as an object, a number or null.");
  const copy = JSON.parse(json);
  check(copy, 1);
  return copy;
}

/**
 * The id as nodes write it.
 * @param {string} id
 */
export function parseId(id) {
  checkArgument(/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(id), `"${id}" is not an id (a UUID).`);
  return id.toLowerCase();
}

/**
 * A copy that reports an unknown outcome: one error can end several writes.
 * @param {AccordError} error
 * @param {string} key
 */
export function withKey(error, key) {
  return Object.assign(errorOf(error), { key });
}
