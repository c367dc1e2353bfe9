// A retention policy as a sentence, and as the fields of a form.

import { counted } from "../ui/format.js";

/** @typedef {{max_age_ms?: number, max_messages?: number}} Policy */
/**
 * @typedef {object} PolicyFields
 * @property {string} mode `default` (no policy of its own), `forever` or `limit`.
 * @property {string} age Empty for no limit, like `count`.
 * @property {string} unit A key of `UNITS_MS`.
 * @property {string} count
 */

export const UNITS_MS = new Map([
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
  ["second", 1_000],
]);

/** @param {Policy} [policy] */
export function describe({ max_age_ms, max_messages } = {}) {
  const { age, unit } = toFields({ max_age_ms });
  const period = max_age_ms ? ` for ${age} ${unit}${age === "1" ? "" : "s"}` : "";
  if (!max_messages) return `Messages are kept${period || " forever"}.`;
  if (max_messages === 1) return `The newest message is kept${period}.`;
  return `The newest ${counted(max_messages, "message")} are kept${period}.`;
}

/**
 * @param {Policy | undefined} policy
 * @returns {PolicyFields}
 */
export function toFields(policy) {
  const { max_age_ms = 0, max_messages } = policy ?? {};
  const [unit, unitMs] = [...UNITS_MS].find(([, ms]) => max_age_ms % ms === 0) ?? ["second", 1_000];
  let mode = policy ? "forever" : "default";
  if (max_age_ms || max_messages) mode = "limit";
  return { mode, age: max_age_ms ? String(max_age_ms / unitMs) : "", unit, count: String(max_messages ?? "") };
}

/**
 * @param {PolicyFields} fields
 * @returns {Policy | null}
 */
export function toPolicy({ mode, age, unit, count }) {
  if (mode !== "limit") return mode === "forever" ? {} : null;
  if (!age && !count) throw new Error("Enter a maximum age, a maximum number of messages, or both.");
  return {
    max_age_ms: age ? Math.round(Number(age) * Number(UNITS_MS.get(unit))) : undefined,
    max_messages: count ? Number(count) : undefined,
  };
}
