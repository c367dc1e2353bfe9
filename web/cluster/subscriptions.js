// The dialog in which managers see the durable subscriptions of the cluster or of a server, with their lag.

import { AccordError } from "../../accord.js";
import { pollWhileUsed } from "../polling.js";
import { html, nothing, repeat } from "../ui/draw.js";
import { age, counted, minute } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { listDialog } from "../ui/list-dialog.js";
import { iconButton } from "../ui/parts.js";
import { confirmDeletion, formDialog } from "../ui/prompt.js";

/** @import { Accord } from "../../accord.js" */
/**
 * @typedef {object} Subscription An entry of `GET …/subscriptions`.
 * @property {string} name
 * @property {"now" | "start"} from
 * @property {string[]} [types]
 * @property {boolean} direct
 * @property {string} [endpoint]
 * @property {number} created_at
 * @property {number} channels_behind
 * @property {number} oldest_pending_ms
 * @property {boolean} complete
 * @property {string} [last_error]
 * @property {FailingBatch[]} [failing]
 */
/** @typedef {{server: string, channel: string, pos: string, events: number, attempts: number, receipt: string}} FailingBatch */

/** Each reading of the lag asks all nodes. */
const REFRESH_MS = 3_000;
/** The threshold of the alert `AccordSubscriptionBehind`. */
const LATE_MS = 15 * 60_000;
const NAME = /^[a-z\d][a-z\d_-]{0,63}$/;
const TYPES = "message edited deleted reaction appended trimmed state channel_created channel_deleted".split(" ");

/**
 * @param {Accord} client
 * @param {import("../../accord.js").ServerInfo} [server] Absent for the cluster's own subscriptions.
 */
export function openSubscriptionsDialog(client, server) {
  const path = server ? `/api/servers/${server.id}/subscriptions` : "/api/subscriptions";
  const scope = server ? html`<bdi>${server.name}</bdi>` : "the cluster";
  /** @type {Subscription[] | undefined} */
  let subscriptions;
  let latest = 0;
  let mayPoll = false;
  const { attempt, focusTitle, signal } = listDialog({
    title: "Subscriptions",
    hint: html`A subscription lets a backend follow every channel of ${scope}. Only managers can see and change them.`,
    body,
    buttons: () => html`
      <button class="primary" ?disabled=${!subscriptions} @click=${() => askToCreate(client, path, reload)}>
        ${icon("plus")}Add subscription
      </button>`,
  });

  function reload() {
    const turn = ++latest;
    mayPoll = false;
    return attempt(async () => {
      try {
        const found = await client.request(path, { signal });
        if (turn === latest) subscriptions = found;
        mayPoll = true;
      } catch (error) {
        // Each refusal is a line in the audit log.
        mayPoll = !(error instanceof AccordError && [401, 403].includes(error.status));
        throw error;
      }
    });
  }

  /** @param {string} name */
  function remove(name) {
    const consequence = html`
      <p class="muted">
        This deletes <strong>${name}</strong> and its progress in every channel. Its backend gets no more events. The
        messages are kept.
      </p>`;
    focusTitle();
    confirmDeletion("Delete this subscription?", consequence, async (signal) => {
      await client.request(`${path}/${name}`, { method: "DELETE", signal });
      await reload();
    });
  }

  /**
   * @param {string} name
   * @param {FailingBatch} batch
   */
  function failingView(name, { server, channel, pos, events, attempts, receipt }) {
    const subject = events === 1 ? `The event at position ${pos}` : `A batch of ${events} events`;
    const [verb, title, consequence] =
      events === 1
        ? ["Skip", "Skip this event?", "Its backend never gets it, and continues with the next. The message is kept."]
        : ["Isolate", "Find the failing event?", "The batch is halved after each failure. Each half has a new id."];
    const ask = () => {
      focusTitle();
      const body = () => html`<p class="muted">${consequence}</p>`;
      formDialog({ title, verb, body, tone: events === 1 ? "danger" : "primary" }, async (_, signal) => {
        await client.request(`${path}/${name}/${verb.toLowerCase()}`, { body: { receipts: [receipt] }, signal });
        await reload();
      });
    };
    return html`
      <p class="notice warn">
        <span class="grow">
          ${subject} in <a href="#/chat/${server}/${channel}" target="_blank">this channel</a> has failed ${attempts} times.
        </span>
        <button type="button" @click=${ask}>${verb}…</button>
      </p>`;
  }

  /** @param {Subscription} subscription */
  function row(subscription) {
    const { name, last_error, failing = [] } = subscription;
    return html`
      <li class="row">
        <div class="grow">
          <p class="row wrap"><strong class="clip" title=${name}>${name}</strong>${lagView(subscription)}</p>
          <p><small>${describe(subscription)}</small></p>
          ${last_error ? html`<p class="notice bad"><span class="grow">Push fails: ${last_error}</span></p>` : nothing}
          ${failing.map((batch) => failingView(name, batch))}
        </div>
        ${iconButton("trash", `Delete ${name}`, () => remove(name))}
      </li>`;
  }

  function body() {
    if (!subscriptions) return undefined;
    if (subscriptions.length === 0) return html`<p>No subscriptions yet.</p>`;
    const note = html`<small>Some channels are not counted: a node is unreachable, or still checks its channels.</small>`;
    return html`
      <ul class="stack" aria-label="Subscriptions">${repeat(subscriptions, ({ name }) => name, row)}</ul>
      ${subscriptions.every(({ complete }) => complete) ? nothing : note}`;
  }

  reload();
  pollWhileUsed(REFRESH_MS, () => mayPoll && reload(), signal);
}

/** @param {Subscription} subscription */
function lagView({ channels_behind, oldest_pending_ms, complete }) {
  if (channels_behind === 0) {
    return complete ? html`<span class="badge good">Up to date</span>` : html`<span class="badge">Lag unknown</span>`;
  }
  const behind = `${complete ? "" : "At least "}${counted(channels_behind, "channel")} behind`;
  return html`
    <span class="badge ${oldest_pending_ms > LATE_MS ? "warn" : "info"}" title="With the age of the oldest pending event">
      ${behind} · ${age(oldest_pending_ms)}
    </span>`;
}

/** @param {Subscription} subscription */
function describe({ from, types, direct, endpoint, created_at }) {
  const parts = [
    endpoint ? `Pushed to ${endpoint}` : "Pulled",
    from === "start" ? "from the start" : `since ${minute(created_at)}`,
    types?.join(", ") ?? "all events",
    direct && "with direct conversations",
  ];
  return parts.filter(Boolean).join(" · ");
}

/**
 * @param {Accord} client
 * @param {string} path
 * @param {() => Promise<unknown>} reload
 */
function askToCreate(client, path, reload) {
  const types = TYPES.map(
    (type) => html`<label class="check"><input type="checkbox" name="type" value=${type} checked>${type}</label>`,
  );
  const body = () => html`
    <label>Name<input name="name" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>
    <label>Start with
      <select name="from"><option value="now">New events</option><option value="start">All retained history</option></select>
    </label>
    <label>Endpoint<input name="endpoint" autocomplete="off" autocapitalize="none" placeholder="None: workers pull"></label>
    <small>To push the events, name an <code>[[endpoint]]</code> of the cluster's configuration.</small>
    <details><summary>Types of event</summary><fieldset aria-label="Types of event">${types}</fieldset></details>
    <label class="check"><input type="checkbox" name="direct">Include direct conversations</label>
    <small>This also needs the right <code>impersonate</code>.</small>`;
  /** The name of an attempt that may have taken effect. */
  let attempted = "";
  formDialog({ title: "Add a subscription", verb: "Add", body }, async (fields, signal) => {
    const name = String(fields.get("name")).trim();
    if (!NAME.test(name)) {
      throw new Error("A name has up to 64 lower-case letters, digits, - and _, and starts with a letter or digit.");
    }
    const chosen = fields.getAll("type");
    if (chosen.length === 0) throw new Error("Choose at least one type of event.");
    /** @type {Subscription[]} */
    const existing = await client.request(path, { signal });
    // A `PUT` would replace the filters of a running backend.
    if (name !== attempted && existing.some((other) => other.name === name)) throw new Error("This name is taken.");
    attempted = name;
    const body = {
      from: fields.get("from"),
      types: chosen.length < TYPES.length ? chosen : undefined,
      direct: fields.has("direct"),
      endpoint: String(fields.get("endpoint")).trim() || undefined,
    };
    await client.request(`${path}/${name}`, { method: "PUT", body, signal });
    await reload();
  });
}
