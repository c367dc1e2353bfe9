// Numbers, times and errors as people read them.

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: "full" });
const MINUTE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const MOMENT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
/** @type {[string, number][]} */
const AGE_UNITS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
];
const NOT_FINALIZED =
  "This is not available until the cluster's upgrade is finalized. An operator can do that with POST /api/cluster/upgrade.";

export const time = TIME.format;
export const minute = MINUTE.format;
export const moment = MOMENT.format;

/**
 * @param {number} one
 * @param {number} other
 */
export function isSameDay(one, other) {
  return new Date(one).toDateString() === new Date(other).toDateString();
}

/** @param {number} timestamp */
export function day(timestamp) {
  return isSameDay(timestamp, Date.now()) ? "Today" : DAY.format(timestamp);
}

/** @param {number} value */
export function number(value) {
  return Number(value < 10 ? value.toPrecision(2) : value.toFixed()).toLocaleString();
}

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(Math.floor(Math.log2(count || 1) / 10), BYTE_UNITS.length - 1);
  return `${number(count / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  return ms < 1000 ? `${number(ms)}\u00a0ms` : `${number(ms / 1000)}\u00a0s`;
}

/**
 * Rounds down to the largest unit that fits.
 * @param {number} ms
 */
export function age(ms) {
  const [unit, size] = AGE_UNITS.find(([, size]) => ms >= size) ?? ["s", 1000];
  return `${Math.floor(ms / size)}\u00a0${unit}`;
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function counted(count, noun, plural = `${noun}s`) {
  return `${number(count)} ${count === 1 ? noun : plural}`;
}

/** @param {unknown} error */
export function reason(error) {
  if (!(error instanceof Error)) return String(error);
  // The node's own text is for developers: it names a feature level.
  return "problem" in error && error.problem === "/problems/not-finalized" ? NOT_FINALIZED : error.message;
}
