// The form that tries an operation, and its answer.

import { drawNow, html, nothing, redraw, submitted, typed } from "../ui/draw.js";
import { failure } from "../ui/parts.js";
import { recall, remember } from "../ui/storage.js";
import { statusBadge } from "./reference.js";

/** @import { Trial } from "./trial.js" */

/** @param {Trial} trial */
export function trialView(trial) {
  const setBody = (/** @type {string} */ text) => {
    trial.body = text;
  };
  const body = html`
    <label>Body<textarea rows="5" spellcheck="false" .value=${trial.body} @input=${edit(setBody)}></textarea></label>`;
  return html`
    <section class="trial card stack" aria-label="Try it">
      <div><h2>Try it</h2><small>A real request to this cluster. Ids from answers fill the next form.</small></div>
      <form class="stack" @submit=${submitted(() => start(trial))}>
        ${trial.parameters.map((parameter) => input(trial, parameter))}
        ${trial.body === undefined ? nothing : body}
        <label class="beside">
          Token
          <input type="password" autocomplete="off" placeholder="if the cluster asks for one" .value=${recall("token")}
            @input=${edit((token) => remember("token", token.trim()))}>
        </label>
        <div class="row">
          <button class="primary">${trial.isSocket ? "Connect" : "Send request"}</button>
          ${trial.running && html`<button type="button" @click=${() => trial.stop()}>Stop</button>`}
        </div>
      </form>
      ${failure(trial.error)}
      <p role="status">${trial.status && statusBadge(trial.status)} <small>${trial.took}</small></p>
      ${trial.output && html`<pre tabindex="0" role="region" aria-label="Response">${trial.output}</pre>`}
      ${trial.socket?.readyState === WebSocket.OPEN ? frameForm(trial) : nothing}
      ${folded("Response headers", trial.headers)}
      ${trial.isSocket ? nothing : folded("As a curl command", trial.curl)}
    </section>`;
}

/**
 * @param {Trial} trial
 * @param {import("./spec.js").Parameter} parameter
 */
function input({ values }, { name, required, schema }) {
  const onInput = edit((text) => values.set(name, text));
  const options = schema?.enum?.map((value) => html`<option>${value}</option>`);
  const control = options
    ? html`<select @input=${onInput}><option></option>${options}</select>`
    : html`<input spellcheck="false" ?required=${required} placeholder=${required ? "" : "optional"}
        .value=${values.get(name)} @input=${onInput}>`;
  return html`<label class="beside">${name}${control}</label>`;
}

/** @param {Trial} trial */
async function start(trial) {
  await trial.start();
  drawNow();
  // Below a long form the answer would go unnoticed.
  if (trial.headers) document.querySelector(".trial > pre")?.scrollIntoView({ block: "nearest" });
}

/** @param {Trial} trial */
function frameForm(trial) {
  return html`
    <form class="stack" @submit=${submitted((fields) => trial.sendFrame(String(fields.get("frame"))))}>
      <label>Frame<textarea name="frame" rows="3" spellcheck="false" .value=${trial.sampleFrame}></textarea></label>
      <p><button>Send frame</button></p>
    </form>`;
}

/**
 * @param {string} title
 * @param {string} text
 */
function folded(title, text) {
  return text && html`<details><summary>${title}</summary><pre tabindex="0">${text}</pre></details>`;
}

/** @param {(text: string) => unknown} store */
function edit(store) {
  return (/** @type {Event} */ event) => {
    store(typed(event));
    redraw();
  };
}
