// The dialogs that set and delete a key of a channel's state.
//
// Invariant: each write is a compare-and-set on the version that the user last saw, so it overwrites nothing unseen.

import { html, nothing } from "../ui/draw.js";
import { formDialog } from "../ui/prompt.js";

/** @import { AccordError } from "../../accord.js" */
/** @import { Room } from "./room.js" */
/** @typedef {{value?: unknown, version: string | null, era: string | undefined}} Entry A missing key has no version. */

/** A longer value is folded. */
const PREVIEW_CHARS = 120;

/** @param {unknown} value */
export function valueView(value) {
  const json = JSON.stringify(value);
  if (json.length <= PREVIEW_CHARS) return html`<p class="value" dir="ltr">${json}</p>`;
  return html`
    <details class="data">
      <summary class="clip">${json.slice(0, PREVIEW_CHARS)}</summary>
      <pre tabindex="0">${JSON.stringify(value, null, 2)}</pre>
    </details>`;
}

/** @param {Room} room */
export function askToAdd(room) {
  const body = () => html`
    <label>Key<input name="key" class="value" required autocomplete="off" autocapitalize="off" spellcheck="false"></label>
    ${valueField("")}`;
  formDialog({ title: "Add a key", verb: "Add", body }, async (fields, signal) => {
    const key = String(fields.get("key"));
    const { era } = room.channel.state;
    const isStored = await write(room, key, { version: null, era }, { set: { [key]: parseValue(fields) } }, signal);
    if (!isStored) throw new Error("This key already exists. Choose another name, or edit that key.");
  });
}

/**
 * @param {Room} room
 * @param {string} key
 * @param {Entry} entry
 */
export function askToEdit(room, key, entry) {
  let seen = entry;
  const field = valueField(JSON.stringify(entry.value, null, 2));
  const body = () => [current(key, seen, seen !== entry), field];
  const dialog = formDialog({ title: "Edit a value", verb: "Save", body }, async (fields, signal) => {
    if (await write(room, key, seen, { set: { [key]: parseValue(fields) } }, signal)) return;
    seen = await read(room, key, signal);
    const [change, effect] = seen.version ? ["changed", "replace the value above"] : ["deleted", "create it"];
    throw new Error(`Not saved: the key was ${change} in the meantime. Save again to ${effect}.`);
  });
  dialog.querySelector("textarea")?.focus();
}

/**
 * @param {Room} room
 * @param {string} key
 * @param {Entry} entry
 */
export function askToDelete(room, key, entry) {
  let seen = entry;
  const body = () => current(key, seen, true);
  // The dialog returns the focus to the list, because the row's button is removed with the key.
  /** @type {HTMLElement | null} */ (document.querySelector(".keys"))?.focus();
  formDialog({ title: "Delete this key?", verb: "Delete", tone: "danger", body }, async (_, signal) => {
    if (await write(room, key, seen, { delete: [key] }, signal)) return;
    seen = await read(room, key, signal);
    if (seen.version) throw new Error("Not deleted: the key was changed in the meantime. Its new value is above.");
  });
}

/**
 * @param {string} key
 * @param {Entry} entry
 * @param {boolean} showsValue
 */
function current(key, { value, version }, showsValue) {
  return html`
    <div>
      <p><strong class="key" dir="ltr">${key}</strong> <small>${version ? `version ${version}` : "deleted"}</small></p>
      ${version && showsValue ? valueView(value) : nothing}
    </div>`;
}

/** @param {string} json */
function valueField(json) {
  return html`
    <label>Value as JSON
      <textarea name="value" class="value" rows="6" required autocapitalize="off" spellcheck="false"
        .defaultValue=${json}></textarea>
    </label>`;
}

/** @param {FormData} fields */
function parseValue(fields) {
  try {
    return JSON.parse(String(fields.get("value")), (_, value) => {
      if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
      throw new RangeError("A browser would round a number this large. Put it in quotes, or set it through the API.");
    });
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    throw new Error(`The value is not valid JSON. Text needs double quotes. (${error.message})`);
  }
}

/**
 * @param {Room} room
 * @param {string} key
 * @param {Entry} seen
 * @param {import("../../accord.js").Transaction} change
 * @param {AbortSignal} closing
 * @returns {Promise<boolean>} False if the key has another version.
 */
async function write(room, key, { version, era }, change, closing) {
  // A recovery may have reused the version for another value.
  if (era !== room.channel.state.era) return false;
  try {
    await room.channel.transact({ if: { [key]: version }, ...change });
    return true;
  } catch (error) {
    // The transaction stays queued when its dialog closes.
    if (closing.aborted) room.session.showError(error);
    if (/** @type {AccordError} */ (error).status === 412) return false;
    throw error;
  }
}

/**
 * @param {Room} room
 * @param {string} key
 * @param {AbortSignal} signal
 * @returns {Promise<Entry>}
 */
async function read({ channel }, key, signal) {
  const { era } = channel.state;
  const { values } = await channel.readState({ prefix: key, signal });
  return { ...(values[key] ?? { version: null }), era };
}
