// The replica moves in progress, and why any are stuck.

import { html, nothing } from "../ui/draw.js";
import { bytes, counted, number } from "../ui/format.js";
import { icon } from "../ui/icons.js";

/** @import { Monitor, Move } from "./monitor.js" */

const ROWS_MAX = 10;

/** @param {Monitor} monitor */
export function movesView({ overview, moves }) {
  const pending = overview?.moves_pending;
  if (!pending) return nothing;
  const all = (moves?.moves ?? []).toSorted((a, b) => Number(!a.stuck) - Number(!b.stuck));
  const more = all.length - ROWS_MAX;
  const waiting = html`<p class="notice warn">${icon("clock")}<span class="grow">Waiting: ${moves?.waiting}</span></p>`;
  return html`
    <section class="changes moves card stack" aria-label="Moves">
      <div class="row"><h2 class="grow">Moves</h2><span class="badge">${number(pending)} pending</span></div>
      ${moves?.waiting ? waiting : nothing}
      ${all.length > 0 ? html`<ol>${all.slice(0, ROWS_MAX).map(row)}</ol>` : html`<p class="muted">No channel is moving right now.</p>`}
      ${more > 0 ? html`<p class="muted">And ${counted(more, "other channel")}.</p>` : nothing}
    </section>`;
}

/** @param {Move} move */
function row({ name, from, to, bytes_left, stuck }) {
  /** @param {number[]} ids */
  const list = (ids) => ids.toSorted((a, b) => a - b).join(", ");
  return html`
    <li>
      <span class="grow">
        <strong>#${name}</strong> from ${list(from)} to ${list(to)}
        ${stuck ? html`<br><span class="badge warn">Stuck</span> ${stuck}` : nothing}
      </span>
      ${bytes_left ? html`<small>${bytes(bytes_left)} left</small>` : nothing}
    </li>`;
}
