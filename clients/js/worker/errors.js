// Saves the error of a step as JSON, and makes a copy of it for a replay.

import { AccordError } from "../accord.js";
import { copyJson } from "../src/error.js";
import { PermanentError, RetryLater } from "./job.js";
import { wellFormed } from "./text.js";

/**
 * @typedef {object} SavedError
 * @property {string} [type] The name of its class. Absent if the thrown value is no object.
 * @property {any} [value] Its properties, or the thrown value.
 * @property {SavedError} [cause]
 * @property {SavedError[]} [errors] Of an `AggregateError`.
 * @property {string[]} [markers] The keys of its registered symbols, by which the AI SDK recognizes its errors.
 */

/** For each property, and for all. The errors of HTTP clients hold whole requests. */
const PROPERTY_LENGTH_MAX = 4_096;
const PROPERTIES_LENGTH_MAX = 16_384;
const CAUSES_MAX = 3;
const AGGREGATE_LENGTH_MAX = 32_768;

const BUILT_IN = [Object, Error, AggregateError, RangeError, SyntaxError, TypeError, DOMException];
/** @type {Map<string, object>} By class name. Includes each class that a step has thrown in this process. */
const prototypes = new Map(
  [...BUILT_IN, AccordError, PermanentError, RetryLater].map((type) => [type.name, type.prototype]),
);

/**
 * @param {any} error
 * @returns {SavedError}
 */
export function saveError(error, depth = 0) {
  if (typeof error !== "object" || !error) return { value: smallJson(() => error) };
  const type = String(error.constructor?.name);
  prototypes.set(type, Object.getPrototypeOf(error));
  /** @type {Record<string, unknown>} */
  const value = {};
  for (const name of ["name", "message", "code", ...Object.keys(error)]) {
    const property = name === "cause" ? undefined : smallJson(() => error[name]);
    if (property !== undefined) value[name] = property;
    if (JSON.stringify(value).length > PROPERTIES_LENGTH_MAX) delete value[name];
  }
  const hasCause = error.cause !== undefined && depth < CAUSES_MAX;
  const markers = Object.getOwnPropertySymbols(error).flatMap(
    (each) => (error[each] === true && Symbol.keyFor(each)) || [],
  );
  const errors =
    error instanceof AggregateError && depth < CAUSES_MAX ? saveAll(error.errors, depth + 1) : undefined;
  return { type, value, markers, errors, cause: hasCause ? saveError(error.cause, depth + 1) : undefined };
}

/**
 * @param {SavedError} saved
 * @returns {unknown}
 */
export function restoreError({ type, value, cause, errors, markers = [] }) {
  if (type === undefined) return value;
  const error = Object.assign(new Error(), structuredClone(value), cause && { cause: restoreError(cause) });
  for (const marker of markers) error[Symbol.for(marker)] = true;
  if (errors) error.errors = errors.map(restoreError);
  return Object.setPrototypeOf(error, prototypes.get(type) ?? Error.prototype);
}

/**
 * Returns whether a copy of the error has the class of the original.
 * @param {SavedError | undefined} saved
 * @returns {boolean}
 */
export function hasKnownClass(saved) {
  return saved?.type === undefined || (prototypes.has(saved.type) && hasKnownClass(saved.cause));
}

/**
 * Returns an error and all that it wraps.
 * @param {unknown} error
 */
export function withCauses(error) {
  const all = new Set([error]);
  for (const each of all) {
    if (each instanceof Error && each.cause !== undefined) all.add(each.cause);
    if (each instanceof AggregateError) for (const inner of each.errors ?? []) all.add(inner);
  }
  return all;
}

/**
 * Saves as many errors as fit.
 * @param {unknown[] | undefined} errors
 * @param {number} depth
 */
function saveAll(errors = [], depth) {
  let length = 0;
  return errors.flatMap((error) => {
    const saved = saveError(error, depth);
    length += JSON.stringify(saved).length;
    return length <= AGGREGATE_LENGTH_MAX ? saved : [];
  });
}

/** @param {() => unknown} read */
function smallJson(read) {
  try {
    const value = read();
    if (typeof value === "string") return wellFormed(value.slice(0, PROPERTY_LENGTH_MAX));
    return JSON.stringify(value).length <= PROPERTY_LENGTH_MAX ? copyJson(value) : undefined;
  } catch {
    return undefined;
  }
}
