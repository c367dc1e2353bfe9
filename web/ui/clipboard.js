// Copies text for the user.

import { html, render } from "./draw.js";
import { createDialog } from "./prompt.js";

/**
 * Copies text to the clipboard. If the browser refuses, as on a page without HTTPS, a dialog shows the text instead.
 * @param {string} label
 * @param {string} text
 * @returns {Promise<boolean>} Whether the text was copied.
 */
export async function copyText(label, text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    const dialog = createDialog(label);
    const content = html`
      <div class="stack">
        <label>${label}<input readonly value=${text}></label>
        <small>The browser does not let this page use the clipboard. Copy the text from here.</small>
        <div class="row buttons"><button @click=${() => dialog.close()}>Close</button></div>
      </div>`;
    render(content, dialog);
    dialog.showModal();
    dialog.querySelector("input")?.select();
    return false;
  }
}
