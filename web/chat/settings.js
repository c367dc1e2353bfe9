// The settings dialog of a channel or a server: name, topic, retention, admission, quota, and deletion.

import { openSubscriptionsDialog } from "../cluster/subscriptions.js";
import { html, nothing, typed } from "../ui/draw.js";
import { counted } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { focusMain } from "../ui/parts.js";
import { confirmDeletion, formDialog } from "../ui/prompt.js";
import { quotaView, toQuota, toQuotaFields } from "./quota.js";
import { describe, toFields, toPolicy, UNITS_MS } from "./retention.js";

/** @import { Quota, Usage } from "../../accord.js" */
/** @import { App } from "../app.js" */
/** @import { Policy, PolicyFields } from "./retention.js" */
/** @typedef {{name?: string, topic?: string | null, retention?: Policy | null, quota?: Quota, members_only?: boolean}} Changes */
/** @typedef {PolicyFields & {name: string, topic: string}} Fields */
/**
 * @typedef {object} Subject
 * @property {"channel" | "server"} kind
 * @property {{name: string, topic?: string, retention?: Policy, quota?: Quota, members_only?: boolean}} current
 * @property {Policy} [inherited]
 * @property {Promise<Usage>} [usage]
 * @property {unknown} [tools] Shown once the usage has loaded, which proves that the user is a manager.
 * @property {(changes: Changes, signal: AbortSignal) => Promise<unknown>} update
 * @property {(policy: Policy | null, signal: AbortSignal) => Promise<{messages_removed: number}>} preview
 * @property {(signal: AbortSignal) => Promise<unknown>} remove
 */

/**
 * @param {App} app
 * @param {import("../../accord.js").ChannelInfo} current
 */
export function openChannelSettings(app, current) {
  const { client } = app.session;
  const { server_id, id } = current;
  openSettings(app, {
    kind: "channel",
    current,
    inherited: app.directory.serverInfo?.retention,
    update: (changes, signal) => client.updateChannel(server_id, id, changes, { signal }),
    preview: (policy, signal) => client.previewRetention(server_id, id, policy, { signal }),
    remove: (signal) => client.deleteChannel(server_id, id, { signal }),
  });
}

/**
 * @param {App} app
 * @param {import("../../accord.js").ServerInfo} current
 */
export function openServerSettings(app, current) {
  const { client } = app.session;
  openSettings(app, {
    kind: "server",
    current,
    usage: client.getUsage(current.id),
    tools: html`
      <p><button type="button" class="small" @click=${() => openSubscriptionsDialog(client, current)}>Subscriptions…</button></p>`,
    update: (changes, signal) => client.updateServer(current.id, changes, { signal }),
    preview: (policy, signal) => client.previewRetention(current.id, undefined, policy, { signal }),
    remove: (signal) => client.deleteServer(current.id, { signal }),
  });
}

/**
 * Renders the checkbox `members_only` of a server. Without tokens, a cluster cannot tell its users apart.
 * @param {import("../session.js").Session} session
 * @param {boolean} isChecked
 */
export function membersOnlyField({ site }, isChecked) {
  if (!site.settings.tokens && !isChecked) return nothing;
  return html`
    <label class="check"><input type="checkbox" name="members_only" ?checked=${isChecked}>Members only</label>
    <small>Only members and managers can open the server. Users join through an invitation link.</small>`;
}

/**
 * @param {App} app
 * @param {Subject} subject
 */
function openSettings(app, subject) {
  const { kind, current } = subject;
  const initial = { name: current.name, topic: current.topic ?? "", ...toFields(current.retention) };
  const fields = { ...initial };
  const initialQuota = toQuotaFields(current.quota);
  const quota = { ...initialQuota };
  const wasMembersOnly = Boolean(current.members_only);
  /** @type {Usage | undefined} */
  let usage;
  const remove = () => {
    dialog.close();
    askToDelete(app, subject);
  };
  const form = {
    title: kind === "channel" ? "Channel settings" : "Server settings",
    verb: "Save",
    body: () => [
      fieldsView(subject, fields, initial),
      kind === "server" ? [membersOnlyField(app.session, wasMembersOnly), quotaView(quota, usage)] : nothing,
      usage && subject.tools,
    ],
    aside: html`<button type="button" class="quiet aside bad" @click=${remove}>Delete ${kind}…</button>`,
  };
  const dialog = formDialog(form, async (entries, signal) => {
    // Only the changed fields are sent, so that a concurrent change of another field is not reverted.
    /** @type {Changes} */
    const changes = {};
    if (fields.name !== initial.name) changes.name = fields.name.trim();
    if (fields.topic !== initial.topic) changes.topic = fields.topic.trim() || null;
    if (isPolicyChanged(fields, initial)) changes.retention = toPolicy(fields);
    if (JSON.stringify(quota) !== JSON.stringify(initialQuota)) changes.quota = toQuota(quota);
    if (entries.has("members_only") !== wasMembersOnly) changes.members_only = !wasMembersOnly;
    if (Object.keys(changes).length === 0) return;
    if (changes.retention !== undefined) await confirmRetention(subject, changes.retention, signal);
    await subject.update(changes, signal);
    await app.directory.refresh("linearizable");
  });
  dialog.className = "settings";
  subject.usage?.then(
    (found) => {
      usage = found;
      dialog.redraw();
    },
    // The dialog works without the usage, which only managers may read.
    () => {},
  );
}

/**
 * Shows how many messages a policy would delete now, and asks unless there are none. Throws if the user declines.
 * @param {Subject} subject
 * @param {Policy | null} policy
 * @param {AbortSignal} signal
 */
async function confirmRetention({ preview, inherited }, policy, signal) {
  const effective = policy ?? inherited;
  const count = await preview(policy, signal).then(
    (found) => found.messages_removed,
    (error) => {
      // A cluster cannot count until its upgrade is finalized.
      if (error.status !== 501) throw error;
      return effective?.max_age_ms || effective?.max_messages ? undefined : 0;
    },
  );
  if (count === 0) return;
  const what = count ? counted(count, "message") : "all older messages";
  const consequence = html`<p class="muted">${describe(effective)} This deletes ${what} now. You cannot undo this.</p>`;
  await new Promise((resolve, reject) => {
    const dialog = confirmDeletion(`Delete ${what}?`, consequence, resolve);
    dialog.addEventListener("close", () => reject(new Error("Nothing was changed.")));
  });
}

/**
 * @param {Subject} subject
 * @param {Fields} fields
 * @param {Fields} initial
 */
function fieldsView({ kind, inherited }, fields, initial) {
  /** @param {keyof Fields} name */
  const bind = (name) => (/** @type {Event} */ event) => {
    fields[name] = typed(event);
  };
  /**
   * @param {string} value
   * @param {string} label
   */
  const option = (value, label) =>
    html`<option value=${value} ?selected=${value === fields.mode || value === fields.unit}>${label}</option>`;
  const modes =
    kind === "channel"
      ? [option("default", "Same as the server"), option("forever", "Keep forever")]
      : [option("default", "Keep forever")];
  const limits = html`
    <div class="limits">
      <label>Maximum age
        <input type="number" min="0.001" step="any" placeholder="No limit" value=${fields.age} @input=${bind("age")}>
      </label>
      <select aria-label="Unit" @input=${bind("unit")}>
        ${[...UNITS_MS.keys()].map((unit) => option(unit, `${unit}s`))}
      </select>
      <label>Maximum messages
        <input type="number" min="1" placeholder="No limit" value=${fields.count} @input=${bind("count")}>
      </label>
    </div>`;
  const isInherited = kind === "channel" && fields.mode === "default";
  const mayTrim = isPolicyChanged(fields, initial) && (fields.mode === "limit" || (isInherited && inherited));
  const warning = html`
    <p class="notice warn">${icon("alert")}<span class="grow">Messages beyond the limits are deleted permanently.</span></p>`;
  return html`
    <label>Name<input required autocomplete="off" dir="auto" value=${initial.name} @input=${bind("name")}></label>
    <label>Topic<textarea rows="2" dir="auto" .value=${initial.topic} @input=${bind("topic")}></textarea></label>
    <label>Retention<select @input=${bind("mode")}>${modes}${option("limit", "Delete old messages")}</select></label>
    ${fields.mode === "limit" ? limits : nothing}
    ${isInherited ? html`<small>${describe(inherited)}</small>` : nothing}
    ${kind === "server" ? html`<small>Applies to each channel that has no retention of its own.</small>` : nothing}
    ${mayTrim ? warning : nothing}`;
}

/**
 * @param {PolicyFields} fields
 * @param {PolicyFields} initial
 */
function isPolicyChanged({ mode, age, unit, count }, initial) {
  return mode !== initial.mode || age !== initial.age || unit !== initial.unit || count !== initial.count;
}

/**
 * @param {App} app
 * @param {Subject} subject
 */
function askToDelete(app, { kind, current, remove }) {
  const contents = kind === "channel" ? "all its messages" : "all its channels and their messages";
  const consequence = html`
    <p class="muted">
      This deletes <strong><bdi>${kind === "channel" ? "#" : ""}${current.name}</bdi></strong> with ${contents}, for
      everyone. You cannot undo this.
    </p>`;
  const dialog = confirmDeletion(`Delete this ${kind}?`, consequence, async (signal) => {
    await remove(signal);
    await app.leaveDeleted();
    dialog.close();
    focusMain();
  });
}
