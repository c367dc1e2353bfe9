// A dialog that asks for one value, and stays open with the reason if that value is refused.

import { html, render, submitted } from "./draw.js";
import { reason } from "./format.js";
import { failure } from "./parts.js";

/**
 * @param {{title: string, hint: string, label: string, verb: string, type?: string, value?: string}} question
 * @param {(value: string, signal: AbortSignal) => unknown} action Throws to refuse the value. Closing aborts it.
 */
export function prompt({ title, hint, label, verb, type = "text", value = "" }, action) {
  const dialog = document.createElement("dialog");
  const closing = new AbortController();
  let isBusy = false;

  /** @param {FormData} fields */
  async function submit(fields) {
    if (isBusy) return;
    isBusy = true;
    draw("");
    try {
      await action(String(fields.get("value")).trim(), closing.signal);
      dialog.close();
    } catch (error) {
      isBusy = false;
      draw(reason(error));
    }
  }

  /** @param {string} error */
  function draw(error) {
    const form = html`
      <form class="stack" @submit=${submitted(submit)}>
        <h2>${title}</h2>
        <p class="muted">${hint}</p>
        <label>${label}<input name="value" type=${type} value=${value} required autocomplete="off"></label>
        ${failure(error)}
        <div class="row">
          <button type="button" @click=${() => dialog.close()}>Cancel</button>
          <button class="primary" aria-disabled=${isBusy}>${verb}</button>
        </div>
      </form>`;
    render(form, dialog);
  }

  draw("");
  dialog.ariaLabel = title;
  dialog.addEventListener("close", () => {
    closing.abort();
    dialog.remove();
  });
  document.body.prepend(dialog);
  dialog.showModal();
  dialog.querySelector("input")?.select();
}
