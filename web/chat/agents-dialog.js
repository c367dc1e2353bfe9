// The dialog in which managers list a server's agents, and choose who may run its workers.

import { html, nothing, repeat } from "../ui/draw.js";
import { icon } from "../ui/icons.js";
import { listDialog } from "../ui/list-dialog.js";
import { iconButton } from "../ui/parts.js";
import { confirmDeletion, formDialog } from "../ui/prompt.js";
import { openAgentForm } from "./agent-form.js";
import { peopleField } from "./people-field.js";
import { listWorkers, setWorkRight } from "./work-grants.js";

/** @import { Agent } from "./agents.js" */

/**
 * @param {import("../app.js").App} app
 * @param {string} server
 */
export function openAgentsDialog({ session, directory }, server) {
  const { client, names } = session;
  const path = `/api/servers/${server}/agents`;
  /** @type {Agent[] | undefined} */
  let agents;
  /** @type {string[] | undefined} Absent unless the user may read the server's grants. */
  let workers;
  const { attempt, focusTitle, signal } = listDialog({
    title: "Agents",
    hint: "An agent replies to commands. Only the server's managers can change its agents.",
    body,
    buttons: () =>
      html`<button class="primary" ?disabled=${!agents} @click=${() => edit()}>${icon("plus")}Add agent</button>`,
  });

  function reload() {
    directory.agents.refresh();
    return attempt(async () => {
      [agents, workers] = await Promise.all([client.request(path), listWorkers(client, server).catch(() => undefined)]);
    });
  }

  /** @param {string} [name] */
  function edit(name) {
    return attempt(async () => {
      const current = name && (await client.request(`${path}/${name}`));
      if (!signal.aborted) openAgentForm(session, path, agents ?? [], current, reload);
    });
  }

  /** @param {string} name */
  function remove(name) {
    const consequence = html`
      <p class="muted">This deletes <strong>${name}</strong> and cancels its unfinished jobs. Its messages are kept.</p>`;
    focusTitle();
    confirmDeletion("Delete this agent?", consequence, async (signal) => {
      await client.request(`${path}/${name}`, { method: "DELETE", signal });
      await reload();
    });
  }

  function grant() {
    const field = peopleField(session, "User names", { required: true, excluded: workers });
    const body = () => html`
      <p class="muted">They get the right <code>work</code>, and with it the context of commands in all of this server's channels.</p>
      ${field.view()}`;
    formDialog({ title: "Allow workers", verb: "Allow", body }, (_, signal) =>
      setWorkRight(client, server, field.users(), true, signal).finally(reload),
    );
  }

  /** @param {string} user */
  function revoke(user) {
    focusTitle();
    return attempt(() => setWorkRight(client, server, [user], false).finally(reload));
  }

  /** @param {Agent} agent */
  function agentRow({ name, kind, description, scope }) {
    const buttons = [
      iconButton("edit", `Edit ${name}`, () => edit(name)),
      iconButton("trash", `Delete ${name}`, () => remove(name)),
    ];
    return html`
      <li class="row">
        <div class="grow">
          <p class="row"><strong class="clip">${name}</strong><span class="badge">${kind}</span></p>
          <p class="clip" title=${description}><small dir="auto">${description}</small></p>
        </div>
        ${scope === "server" ? buttons : html`<small>All servers</small>`}
      </li>`;
  }

  /** @param {string} user */
  function workerRow(user) {
    return html`
      <li class="row">
        <bdi class="grow clip" title=${user}>${names.label(user)}</bdi>
        ${iconButton("close", `Revoke work from ${user}`, () => revoke(user))}
      </li>`;
  }

  /** @param {string[]} users */
  function workersView(users) {
    return html`
      <div>
        <div class="row"><h3 class="caption grow">Allowed to run workers</h3>${iconButton("plus", "Allow workers", grant)}</div>
        <ul aria-label="Allowed to run workers">${repeat(users, (user) => user, workerRow)}</ul>
        <small>The server's managers can run workers too, and so can keys and tokens with <code>work</code>.</small>
      </div>`;
  }

  function body() {
    if (!agents) return undefined;
    return html`
      <ul class="stack" aria-label="Agents">${repeat(agents, ({ name }) => name, agentRow)}</ul>
      ${workers ? workersView(workers) : nothing}`;
  }

  reload();
}
