// The dialog in which an administrator exports or deletes all data of one user.

import { AccordError } from "../../accord.js";
import { pollWhileUsed } from "../polling.js";
import { html, nothing } from "../ui/draw.js";
import { counted, moment } from "../ui/format.js";
import { listDialog } from "../ui/list-dialog.js";
import { confirmDeletion, prompt } from "../ui/prompt.js";

/** @import { UserDeletion } from "../../users.js" */
/** @import { Session } from "../session.js" */

const REFRESH_MS = 2_000;
/** A browser reads a download's content after the click has returned. */
const DOWNLOAD_MS = 60_000;

/** @param {Session} session */
export function askForUser(session) {
  const hint = "Export or delete what one user has stored in all servers. This needs the rights manage and impersonate.";
  prompt({ title: "User data", hint, label: "User name", verb: "Continue" }, async (user, signal) => {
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
    hint: html`The messages, reactions and memberships of <strong><bdi>${user}</bdi></strong> in all servers.`,
    body: () => html`
      <p role="status">${deletion ? describe(deletion) : "Nobody has asked to delete this user's data."}</p>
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
        for await (const items of exportPages(session, path)) {
          if (dialog.signal.aborted) return;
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
        <strong><bdi>${user}</bdi></strong>, in all servers. The user is banned until it ends. Backups keep the data.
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
 * @returns {AsyncGenerator<unknown[]>}
 */
async function* exportPages(session, path) {
  /** @type {string | undefined} */
  let next = `${path}/export`;
  while (next) {
    /** @type {Response} */
    const response = await session.fetch(new URL(next, session.url).href);
    yield await response.json();
    next = response.headers.get("Link")?.match(/<([^>]*)>/)?.[1];
  }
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

/** @param {UserDeletion} deletion */
function describe({ state, ahead = 0, channels = 0, channels_scanned, nodes_down = [], ...removed }) {
  if (state === "queued") return `Queued behind ${counted(ahead, "other deletion")}.`;
  if (state === "deleting") return `Deleting: ${channels_scanned} of ${counted(channels, "channel")} scanned.`;
  const counts = `${counted(removed.messages, "message")} and ${counted(removed.reactions, "reaction")}`;
  if (state === "done") return `Deleted and erased ${counts}, as requested at ${moment(removed.requested_at)}.`;
  const waiting = nodes_down.map((node) => ` Node ${node} must return first.`);
  return `Deleted ${counts}. The nodes are erasing them from their files.${waiting.join("")}`;
}
