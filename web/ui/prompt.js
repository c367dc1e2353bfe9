// Modal dialogs. A form stays open, and shows the reason, if its action fails.

import { html, nothing, render, submitted } from "./draw.js";
import { reason } from "./format.js";
import { failure } from "./parts.js";

/**
 * Asks for one value.
 * @param {{title: string, hint: string, label: string, verb: string, type?: string, value?: string}} question
 * @param {(value: string, signal: AbortSignal) => unknown} action Throws to refuse the value. Closing aborts it.
 */
export function prompt({ title, hint, label, verb, type = "text", value = "" }, action) {
  const body = () => html`
    <p class="muted">${hint}</p>
    <label>${label}<input name="value" type=${type} value=${value} required autocomplete="off"></label>`;
  const dialog = formDialog({ title, verb, body }, (fields, signal) =>
    action(String(fields.get("value")).trim(), signal),
  );
  dialog.querySelector("input")?.select();
}

/**
 * Asks before a deletion. Cancel has the focus.
 * @param {string} title
 * @param {unknown} consequence
 * @param {(signal: AbortSignal) => unknown} action
 */
export function confirmDeletion(title, consequence, action) {
  return formDialog({ title, verb: "Delete", tone: "danger", body: () => consequence }, (_, signal) => action(signal));
}

/**
 * @param {{title: string, verb: string, body: () => unknown, aside?: unknown, tone?: "primary" | "danger"}} form
 *   `body` is rendered again after each input. `aside` is shown opposite the two buttons.
 * @param {(fields: FormData, signal: AbortSignal) => unknown} action Throws to keep the dialog open.
 */
export function formDialog({ title, verb, body, aside = nothing, tone = "primary" }, action) {
  const dialog = createDialog(title);
  const closing = new AbortController();
  let isBusy = false;
  let shownError = "";

  /** @param {FormData} fields */
  async function submit(fields) {
    if (isBusy) return;
    isBusy = true;
    draw("");
    try {
      await action(fields, closing.signal);
      dialog.close();
    } catch (error) {
      isBusy = false;
      draw(reason(error));
    }
  }

  /** @param {string} error */
  function draw(error) {
    shownError = error;
    const form = html`
      <form class="stack" @submit=${submitted(submit)} @input=${() => draw("")}>
        <h2>${title}</h2>
        ${body()}
        ${failure(error)}
        <div class="row wrap buttons">
          ${aside}
          <button type="button" @click=${() => dialog.close()}>Cancel</button>
          <button class=${tone} aria-disabled=${isBusy}>${verb}</button>
        </div>
      </form>`;
    render(form, dialog);
  }

  draw("");
  dialog.addEventListener("close", () => closing.abort());
  dialog.showModal();
  return Object.assign(dialog, { redraw: () => draw(shownError) });
}

/**
 * Adds a dialog to the document. It removes itself when it closes.
 * @param {string} label
 */
export function createDialog(label) {
  const dialog = document.createElement("dialog");
  dialog.ariaLabel = label;
  dialog.addEventListener("close", () => dialog.remove());
  document.body.prepend(dialog);
  return dialog;
}
