// The State panel: a channel's keys with their values and versions.

import { drawNow, guard, html, nothing, repeat, typed } from "../ui/draw.js";
import { counted, number } from "../ui/format.js";
import { icon } from "../ui/icons.js";
import { iconButton } from "../ui/parts.js";
import { askToAdd, askToDelete, askToEdit, valueView } from "./key-dialogs.js";

/** @import { Keys } from "./keys.js" */
/** @import { Room } from "./room.js" */

/**
 * @param {Room} room
 * @param {Keys} keys
 */
export function keysView(room, keys) {
  if (room.channel.state.status === "closed") return html`<p class="log-end muted">This channel is closed.</p>`;
  const page = keys.page;
  const shown = keys.isLoaded ? page.keys : [];
  /** @param {() => void} change */
  const relist = (change) => {
    change();
    drawNow();
    document.querySelector(".keys")?.scrollTo(0, 0);
  };
  /** @param {Event} event */
  const onFilter = (event) => relist(() => keys.setFilter(typed(event)));
  const add = html`<button ?disabled=${!keys.isLoaded} @click=${() => askToAdd(room)}>${icon("plus")}Add key</button>`;
  const pager = html`
    <button class="small" aria-disabled=${page.start === 0} @click=${() => relist(() => keys.turnPage(-1))}>Previous</button>
    <button class="small" aria-disabled=${page.start + shown.length === page.matches}
      @click=${() => relist(() => keys.turnPage(1))}>Next</button>`;
  return html`
    <div class="row" role="search">
      <input type="search" aria-label="Filter keys" placeholder="Filter keys" autocomplete="off" autocapitalize="off"
        value=${keys.filter} @input=${onFilter}>
      ${room.mayWrite ? add : nothing}
    </div>
    <div class="keys scroll" role="group" aria-label="Keys" tabindex="0">
      <ul>${repeat(
        shown,
        (key) => key,
        (key) => row(room, key),
      )}</ul>
      ${keys.isLoaded && page.total === 0 ? html`<p class="muted">Applications and agents keep shared values here.</p>` : nothing}
    </div>
    <div class="keys-foot row">
      <small class="grow">${keys.isLoaded ? summary(page) : "Loading…"}</small>
      ${keys.isLoaded && shown.length < page.matches ? pager : nothing}
    </div>`;
}

/** @param {Keys["page"]} page */
function summary({ keys, start, matches, total }) {
  if (matches === 0) return total === 0 ? "No keys yet" : "No key matches";
  const count = counted(matches, "key");
  return keys.length === matches ? count : `${number(start + 1)}–${number(start + keys.length)} of ${count}`;
}

/**
 * @param {Room} room
 * @param {string} key
 */
function row(room, key) {
  const { values, versions } = room.channel;
  const [value, version] = [values[key], versions[key]];
  const entry = { value, version, era: room.channel.state.era };
  const actions = [
    iconButton("edit", `Edit ${key}`, () => askToEdit(room, key, entry)),
    iconButton("trash", `Delete ${key}`, () => askToDelete(room, key, entry)),
  ];
  return html`
    <li>
      <div class="row">
        <strong class="key grow" dir="ltr">${key}</strong>
        <small title="Version"><span class="unseen">Version </span>${version}</small>
        ${room.mayWrite ? actions : nothing}
      </div>
      ${guard([value], () => valueView(value))}
    </li>`;
}
