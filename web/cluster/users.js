// The dialog in which an administrator exports or deletes all data of one user.

import { AccordError } from "../../accord.js";
import { pollWhileUsed } from "../polling.js";
import { html, nothing } from "../ui/draw.js";
import { counted, moment } from "../ui/format.js";
import { listDialog } from "../ui/list-dialog.js";
import { confirmDeletion, formDialog } from "../ui/prompt.js";

/** @import { UserDeletion } from "../../users.js" */
/** @import { Session } from "../session.js" */

const REFRESH_MS = 2_000;
/** The attempts at one page of an export last a minute, which outlasts a failover. */
const RETRIES_MAX = 30;
/** A browser reads a download's content after the click has returned. */
const DOWNLOAD_MS = 60_000;

/** @param {Session} session */
export function askForUser(session) {
  const body = () => html`
    <p class="muted">Export or delete what a user has stored. This needs <code>manage</code> and <code>impersonate</code>.</p>
    <label>User name<input name="user" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>`;
  formDialog({ title: "User data", verb: "Continue", body }, async (fields, signal) => {
    // Not trimmed, because a name with a space at its end is another user's.
    const user = String(fields.get("user"));
    if (["", ".", ".."].includes(user)) throw new Error("Enter a user name.");
    const path = `/api/users/${encodeURIComponent(user)}`;
    openUserDialog(session, user, path, await readDeletion(session, path, signal));
  });
}

/**
 * @param {Session} session
 * @param {string} user
 * @param {string} path
 * @param {UserDeletion | undefined} deletion
 */
function openUserDialog(session, user, path, deletion) {
  /** @type {number | undefined} The number of items that the running export has read. */
  let exported;
  const isRunning = () => deletion !== undefined && deletion.state !== "done";
  const dialog = listDialog({
    title: "Data of a user",
    hint: html`The messages, reactions and memberships of ${quoted(user)} in all servers.`,
    body: () => html`
      <p role="status">${deletion ? describe(deletion) : "Nobody has asked to delete this user's data."}</p>
      ${deletion?.unreadable_channels?.map(describeUnreadable)}
      ${exported === undefined ? nothing : html`<p>Exporting: ${counted(exported, "item")} so far.</p>`}`,
    buttons: () => html`<button class="primary" aria-disabled=${exported !== undefined} @click=${save}>Export</button>`,
    aside: () => (isRunning() ? nothing : html`<button class="quiet aside bad" @click=${remove}>Delete data…</button>`),
  });

  function save() {
    if (exported !== undefined) return;
    dialog.attempt(async () => {
      const parts = [];
      exported = 0;
      dialog.draw();
      try {
        for await (const items of exportPages(session, path, dialog.signal)) {
          parts.push(new Blob(items.map((item) => `${JSON.stringify(item)}\n`)));
          exported += items.length;
          dialog.draw();
        }
        download(`${user}.jsonl`, new Blob([...parts, '{"type":"end"}\n']));
      } finally {
        exported = undefined;
      }
    });
  }

  function remove() {
    const consequence = html`
      <p class="muted">
        This permanently deletes the messages, reactions, memberships and display name of
        ${quoted(user)}, in all servers. The user is banned until it ends. Backups keep the data.
      </p>`;
    dialog.focusTitle();
    confirmDeletion("Delete this user's data?", consequence, async (signal) => {
      deletion = await session.client.request(path, { method: "DELETE", signal });
      dialog.draw();
    });
  }

  async function refresh() {
    deletion = await readDeletion(session, path, dialog.signal);
  }

  pollWhileUsed(REFRESH_MS, () => isRunning() && dialog.attempt(refresh), dialog.signal);
}

/**
 * @param {Session} session
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<UserDeletion | undefined>}
 */
function readDeletion({ client }, path, signal) {
  return client.request(`${path}/deletion`, { signal }).catch((error) => {
    if (!(error instanceof AccordError && error.status === 404)) throw error;
  });
}

/**
 * @param {Session} session
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<unknown[]>}
 */
async function* exportPages(session, path, signal) {
  /** @type {string | undefined} */
  let next = `${path}/export`;
  let failures = 0;
  while (next) {
    try {
      /** @type {Response} */
      const response = await session.fetch(new URL(next, session.url).href);
      const items = JSON.parse(await response.text(), keepDigits);
      signal.throwIfAborted();
      next = response.headers.get("Link")?.match(/<([^>]*)>/)?.[1];
      failures = 0;
      yield items;
    } catch (error) {
      const isFinal = error instanceof AccordError && ![429, 502, 503, 504].includes(error.status);
      if (isFinal || signal.aborted || ++failures > RETRIES_MAX) throw error;
      await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    }
  }
}

/**
 * A number in a message's `data` may have more digits than JavaScript keeps.
 * @param {string} _key
 * @param {unknown} value
 * @param {{source?: string}} [context] Absent in older browsers.
 */
function keepDigits(_key, value, context) {
  if (typeof value !== "number" || context?.source === String(value)) return value;
  if (!context) throw new AccordError("This browser cannot export exact numbers. Use accord user export.", 0);
  return Reflect.get(JSON, "rawJSON")(context.source);
}

/**
 * @param {string} name
 * @param {Blob} content
 */
function download(name, content) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/** @param {string} user */
function quoted(user) {
  return html`“<strong><bdi>${user.replaceAll(" ", "\u00a0")}</bdi></strong>”`;
}

/** @param {{id: string, name: string}} channel */
function describeUnreadable({ id, name }) {
  return html`<p>The channel ${quoted(name || id)} cannot be read. The deletion waits for it.</p>`;
}

/** @param {UserDeletion} deletion */
function describe({ state, ahead = 0, channels = 0, channels_scanned, nodes_down = [], ...removed }) {
  if (state === "queued") return `Queued behind ${counted(ahead, "other deletion")}.`;
  if (state === "deleting") return `Deleting: ${channels_scanned} of ${counted(channels, "channel")} scanned.`;
  const counts = `${counted(removed.messages, "message")} and ${counted(removed.reactions, "reaction")}`;
  if (state === "done") return `Deleted and erased ${counts}, as requested at ${moment(removed.requested_at)}.`;
  const waiting = nodes_down.map((node) => ` Node ${node} must return first.`);
  return `Deleted ${counts}. The nodes are erasing them from their files.${waiting.join("")}`;
}
