// The form that adds an agent to a server, or replaces its definition.

import { html, nothing, typed } from "../ui/draw.js";
import { formDialog } from "../ui/prompt.js";
import { peopleField } from "./people-field.js";

/** @import { Agent, Trigger } from "./agents.js" */
/**
 * @typedef {object} Details
 * @property {string} [provider]
 * @property {string} [system_prompt]
 * @property {boolean} [state]
 * @property {string[]} [callers]
 * @property {number} [calls_per_user_per_day]
 * @property {number} [attempts_max]
 * @property {number} [backoff_max_ms]
 * @property {boolean} [serial]
 */
/** @typedef {Partial<Agent> & Details} Definition */

/** @type {[Trigger, string][]} */
const TRIGGERS = [
  ["command", "Its command"],
  ["reply", "A reply to its answer"],
  ["direct", "A message in a direct conversation with it"],
];
/** @type {Definition} */
const NEW_AGENT = { kind: "worker", reply: "stream", triggers: ["command"] };

/**
 * @param {import("../session.js").Session} session
 * @param {string} path The server's agents.
 * @param {Agent[]} agents
 * @param {Definition | undefined} current Absent for a new agent.
 * @param {() => Promise<unknown>} onSaved
 */
export function openAgentForm(session, path, agents, current, onSaved) {
  const { client } = session;
  const initial = current ?? NEW_AGENT;
  // The current provider stays a choice even if it is no longer shared, so that saving does not replace it unseen.
  const shared = agents.filter((agent) => agent.shared).map(({ name }) => name);
  const providers = [...new Set([initial.provider ?? [], shared].flat())];
  const callers = peopleField(session, "Allowed callers", { initial: initial.callers });
  let kind = initial.kind;
  /** @param {Event} event */
  const onKind = (event) => {
    kind = typed(event);
  };
  let isRestricted = Boolean(initial.callers);
  /** @param {Event} event */
  const onRestrict = ({ target }) => {
    isRestricted = /** @type {HTMLInputElement} */ (target).checked;
  };
  const nameField = html`
    <label>Name
      <input name="name" required maxlength="32" pattern="[a-z][a-z0-9_\\-]*" autocomplete="off" autocapitalize="none"
        spellcheck="false" title="Lowercase letters, digits, - and _, starting with a letter">
    </label>`;
  const body = () => html`
    ${current ? nothing : nameField}
    <label>Description<input name="description" autocomplete="off" dir="auto" value=${initial.description ?? ""}></label>
    <label>Kind
      <select name="kind" @input=${onKind}>
        ${option("worker", "Worker: your own program", initial.kind)}
        ${providers.length > 0 ? option("model", "Language model", initial.kind) : nothing}
      </select>
    </label>
    <fieldset class="stack" ?hidden=${kind !== "model"}>${modelFields(initial, providers)}</fieldset>
    <label>Reply
      <select name="reply">
        ${option("stream", "Streamed while it is written", initial.reply)}
        ${option("message", "One complete message", initial.reply)}
      </select>
    </label>
    <fieldset>
      <legend>Triggers</legend>
      ${TRIGGERS.map(([value, label]) => checkbox("triggers", value, label, initial.triggers?.includes(value)))}
    </fieldset>
    <details ?open=${Boolean(initial.callers || initial.calls_per_user_per_day !== undefined || initial.state)}>
      <summary>Access</summary>
      <div class="stack">
        <div @input=${onRestrict}>${checkbox("restricted", "on", "Only some users can call it", Boolean(initial.callers))}</div>
        ${isRestricted ? callers.view() : nothing}
        <label>Calls per user and day
          <input name="limit" type="number" min="0" placeholder="No limit" value=${initial.calls_per_user_per_day ?? ""}>
        </label>
        <div ?hidden=${kind !== "worker"}>${checkbox("state", "on", "Gets the channel's state", initial.state)}</div>
      </div>
    </details>
    ${jobFields(initial)}`;
  const form = { title: current ? `Edit ${current.name}` : "Add an agent", verb: current ? "Save" : "Add", body };
  const dialog = formDialog(form, async (fields, signal) => {
    const name = current?.name ?? String(fields.get("name"));
    const definition = toDefinition(fields, isRestricted ? callers.users() : undefined);
    /** @type {Agent[]} */
    const existing = current ? [] : await client.request(path, { signal });
    if (existing.some((agent) => agent.name === name)) throw new Error("An agent with this name already exists.");
    await client.request(`${path}/${name}`, { method: "PUT", body: definition, signal });
    await onSaved();
  });
  dialog.className = "settings";
}

/**
 * @param {Definition} initial
 * @param {string[]} providers
 */
function modelFields({ provider, system_prompt = "" }, providers) {
  return html`
    <label>Provider<select name="provider">${providers.map((name) => option(name, name, provider))}</select></label>
    <label>System prompt
      <textarea name="system_prompt" rows="4" dir="auto" placeholder="The provider's" .defaultValue=${system_prompt}></textarea>
    </label>`;
}

/** @param {Definition} initial */
function jobFields({ attempts_max, backoff_max_ms, serial }) {
  return html`
    <details ?open=${Boolean(attempts_max || backoff_max_ms || serial)}>
      <summary>Retries and order</summary>
      <div class="stack">
        <label>Attempts per job
          <input name="attempts" type="number" min="1" placeholder="Default" value=${attempts_max ?? ""}>
        </label>
        <label>Longest delay between attempts, in seconds
          <input name="backoff" type="number" min="0.01" max="3600" step="any" placeholder="Default"
            value=${backoff_max_ms ? backoff_max_ms / 1_000 : ""}>
        </label>
        ${checkbox("serial", "on", "One job at a time in each channel", serial)}
      </div>
    </details>`;
}

/**
 * @param {string} value
 * @param {string} label
 * @param {string | undefined} selected
 */
function option(value, label, selected) {
  return html`<option value=${value} ?selected=${value === selected}>${label}</option>`;
}

/**
 * @param {string} name
 * @param {string} value
 * @param {string} label
 */
function checkbox(name, value, label, isChecked = false) {
  return html`<label class="check"><input type="checkbox" name=${name} value=${value} ?checked=${isChecked}>${label}</label>`;
}

/**
 * @param {FormData} fields
 * @param {string[] | undefined} callers An empty list admits nobody.
 */
function toDefinition(fields, callers) {
  /** @param {string} name */
  const text = (name) => String(fields.get(name)).trim() || undefined;
  const [kind, limit, triggers] = [text("kind"), text("limit"), fields.getAll("triggers")];
  const [attempts, backoff] = [text("attempts"), text("backoff")];
  if (triggers.length === 0) throw new Error("Choose at least one trigger.");
  return {
    kind,
    description: text("description"),
    reply: text("reply"),
    triggers,
    callers,
    calls_per_user_per_day: limit && Number(limit),
    attempts_max: attempts && Number(attempts),
    backoff_max_ms: backoff && Math.round(Number(backoff) * 1_000),
    serial: fields.has("serial") || undefined,
    ...(kind === "model"
      ? { provider: text("provider"), system_prompt: text("system_prompt") }
      : { state: fields.has("state") }),
  };
}
