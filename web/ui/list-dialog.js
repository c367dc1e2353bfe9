// A modal dialog that lists things from the cluster, and stays open while the user changes them.

import { html, nothing, render } from "./draw.js";
import { reason } from "./format.js";
import { failure } from "./parts.js";
import { createDialog } from "./prompt.js";

/**
 * @param {{title: string, hint: unknown, body: () => unknown, buttons?: () => unknown, aside?: () => unknown}} view
 *   `body` returns `undefined` while it is loading. `aside` is shown opposite the buttons.
 */
export function listDialog({ title, hint, body, buttons = () => nothing, aside = () => nothing }) {
  const element = createDialog(title);
  const closing = new AbortController();
  let error = "";

  function draw() {
    const content = html`
      <div class="stack">
        <h2 tabindex="-1">${title}</h2>
        <p class="muted">${hint}</p>
        ${body() ?? (error ? nothing : html`<p class="muted">Loading…</p>`)}
        ${failure(error)}
        <div class="row wrap buttons">
          ${aside()}<button @click=${() => element.close()}>Close</button>${buttons()}
        </div>
      </div>`;
    render(content, element);
  }

  element.className = "settings";
  element.addEventListener("close", () => closing.abort());
  draw();
  element.showModal();
  return {
    /** Aborted when the dialog closes. */
    signal: closing.signal,
    draw,
    close: () => element.close(),
    /** A dialog returns the focus to its opener, so the focus first leaves a row that will be removed. */
    focusTitle: () => element.querySelector("h2")?.focus(),
    /**
     * Runs an action, shows why if it fails, and draws the dialog again.
     * @param {() => Promise<unknown>} action
     */
    async attempt(action) {
      error = await action().then(() => "", reason);
      draw();
    },
  };
}
