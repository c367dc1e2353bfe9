// Converts a handler's result or error to the fields of `complete` or `fail`.

import { checkArgument, checkText, parseData } from "../src/error.js";
import { parseTransaction } from "../src/fields.js";
import { PermanentError, RetryLater } from "./job.js";
import { parseCall, stepKeyOf } from "./journal.js";
import { byteLength, cutToBytes, wellFormed, wellFormedJson } from "./text.js";

/** @import { HandlerResult } from "./job.js" */
/** @import { Journal } from "./journal.js" */

const ERROR_BYTES_MAX = 1_000;
const STEP_NAME_BYTES_MAX = 100;
const RESULT_FIELDS = ["message", "data", "state", "usage", "truncated"];
export const EDITED = "The command was edited after work on it had begun. Send it again.";

/** @param {HandlerResult} result */
export function parseResult(result) {
  const fields = typeof result === "string" ? { message: result } : (result ?? {});
  checkArgument(
    typeof fields === "object" && Object.keys(fields).every((name) => RESULT_FIELDS.includes(name)),
    `A handler returns a string, nothing, or an object with ${RESULT_FIELDS.join(", ")}.`,
  );
  const { state, usage, truncated } = fields;
  const [message, data] = [wellFormedJson(fields.message), wellFormedJson(fields.data)];
  if (message !== undefined) checkText(message);
  return { message, data: parseData(data), state: state && parseTransaction(state), usage, truncated };
}

/**
 * Returns the fields of `fail`. Those in `details` need feature level 12.
 * @param {unknown} error
 * @param {{isPublic: boolean, retry: boolean}} options
 * @param {Journal} journal
 */
export function describeFailure(error, { isPublic, retry }, journal) {
  const advice = isPublic || error instanceof PermanentError ? "" : adviceOn(journal);
  const message = wellFormed(String(error instanceof Error ? error.message : error));
  const detail = cutToBytes(message, ERROR_BYTES_MAX - byteLength(advice)) + advice;
  const reason = isPublic && message === EDITED ? "edited" : undefined;
  const retry_after_ms = retry && error instanceof RetryLater ? error.afterMs : undefined;
  return {
    body: { error: (isPublic && detail) || "The handler failed.", retry },
    details: { detail, reason, retry_after_ms },
  };
}

/**
 * Explains the newest saved failure, if there is one.
 * @param {Journal} journal
 */
function adviceOn(journal) {
  const [key = ""] =
    journal
      .entries()
      .filter(([, { error }]) => error)
      .at(-1) ?? [];
  const name = parseCall(stepKeyOf(key))?.name;
  if (name === undefined) return "";
  const step = cutToBytes(name, STEP_NAME_BYTES_MAX);
  const remedy = journal.get(stepKeyOf(key))
    ? "give each step its own name"
    : "throw a RetryLater with its error as the cause";
  return ` (The failure of step "${step}" is saved. To run it again, ${remedy}.)`;
}
