// Validates the arguments of a channel's writes, and converts them to the fields of frames.

import {
  checkArgument,
  checkIntegers,
  checkText,
  checkUsers,
  copyJson,
  parseData,
  parseId,
} from "./error.js";
import { dictionary } from "./values.js";

/** @import { MessageOptions, Part, Transaction } from "./types.js" */

const SIGNAL_BYTES_MAX = 2_048;
const PART_BYTES_MAX = 65_536;
const PARTS = ["if", "set", "add", "delete", "message"];

/** @param {MessageOptions} options */
export function fieldsOf({ replyTo, data, thread, mentions = [] }) {
  checkIntegers({ thread }, 1);
  checkUsers(mentions);
  return {
    reply_to: replyTo ? parseId(replyTo) : undefined,
    data: parseData(data),
    thread,
    mentions: mentions.length > 0 ? [...mentions] : undefined,
  };
}

/** @param {NonNullable<Transaction["message"]>} post */
function postOf(post) {
  const { message = "", reply_to, ...options } = typeof post === "string" ? { message: post } : post;
  checkText(message);
  return { message, ...fieldsOf({ replyTo: reply_to, ...options }) };
}

/** @param {unknown} key */
export function checkKey(key) {
  checkArgument(
    key === undefined || (typeof key === "string" && /^[!-~]{1,255}$/.test(key)),
    "A key has 1 to 255 visible ASCII characters.",
  );
}

/** @param {unknown} data */
export function parseSignal(data) {
  const copy = copyJson(data);
  checkArgument(
    byteLength(JSON.stringify(copy)) <= SIGNAL_BYTES_MAX,
    "A signal holds at most 2 KiB of JSON.",
  );
  return copy;
}

/** @param {Part} part */
export function parsePart(part) {
  const { text_offset, ...copy } = parseData(part) ?? {};
  const isNamed = [copy.id, copy.type].every((name) => name && typeof name === "string");
  checkArgument(isNamed, "A part needs an id and a type.");
  checkArgument(byteLength(JSON.stringify(copy)) <= PART_BYTES_MAX, "A part holds at most 64 KiB of JSON.");
  return /** @type {Part} */ (copy);
}

/** @param {string} text */
export function byteLength(text) {
  return new TextEncoder().encode(text).length;
}

/**
 * Validates and copies a transaction. JSON would silently drop an `undefined`, and with it a condition or a write.
 * @param {Transaction} transaction
 */
export function parseTransaction(transaction) {
  for (const [part] of entriesOf("A transaction", transaction))
    checkArgument(PARTS.includes(part), `A transaction has no "${part}". Its parts are ${PARTS.join(", ")}.`);
  const { if: conditions, set, add, delete: keys, message } = transaction;
  checkArgument(keys === undefined || Array.isArray(keys), "delete must be an array of keys.");
  for (const key of keys ?? []) checkText(key);
  return {
    if: mapPart("if", conditions, (version = null) => {
      checkArgument(version === null || typeof version === "string", "A version must be a string or null.");
      return version;
    }),
    set: mapPart("set", set, copyJson),
    add: mapPart("add", add, (amount) => {
      checkArgument(Number.isSafeInteger(amount), "add takes integers.");
      return amount;
    }),
    delete: keys && [...keys],
    message: message === undefined ? undefined : postOf(message),
  };
}

/**
 * @param {string} name
 * @param {Record<string, unknown> | undefined} part
 * @param {(value: unknown) => unknown} parse
 */
function mapPart(name, part, parse) {
  if (part === undefined) return undefined;
  const copy = dictionary();
  for (const [key, value] of entriesOf(name, part)) {
    checkText(key);
    copy[key] = parse(value);
  }
  return copy;
}

/**
 * A `Map` would appear to be empty.
 * @param {string} name
 * @param {object} object
 */
function entriesOf(name, object) {
  checkArgument({}.toString.call(object) === "[object Object]", `${name} must be a plain object.`);
  return Object.entries(object);
}
