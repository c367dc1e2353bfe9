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
  }
}

/** @param {import("./frames.js").Problem} frame */
export function errorOf({ message, status, problem }) {
  return new AccordError(message, status, problem);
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
export function withKey({ message, status, problem }, key) {
  return Object.assign(new AccordError(message, status, problem), { key });
}
