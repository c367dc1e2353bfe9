// One figure over the last minutes: its latest value, and a line from zero to its peak.

import { html, nothing, svg } from "../ui/draw.js";
import { number } from "../ui/format.js";

const MINUTE_MS = 60_000;

/**
 * @param {import("./history.js").Sample[]} samples
 * @param {{key: "rate" | "latencyMs" | "flushMs", title: string, unit: string, about: string}} figure
 */
export function chartView(samples, { key, title, unit, about }) {
  const end = samples.at(-1)?.at ?? 0;
  const minutes = Math.ceil((end - (samples[0]?.at ?? 0)) / MINUTE_MS) || 1;
  const values = samples.flatMap((sample) => sample[key] ?? []);
  const peak = Math.max(0, ...values);
  const latest = values.at(-1);
  // The line breaks where nothing was measured.
  /** @type {number[][][]} */
  const runs = [[]];
  for (const { at, [key]: value } of samples) {
    if (value === undefined) runs.push([]);
    else runs.at(-1)?.push([100 - (100 * (end - at)) / (minutes * MINUTE_MS), 100 - (100 * value) / (peak || 1)]);
  }
  return html`
    <section class="chart card stack" aria-label=${title}>
      <h2>${title}</h2>
      <small>${about}</small>
      <p class="title"><strong>${latest === undefined ? "–" : number(latest)}</strong> <small>${unit}</small></p>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="grid" d="M0 0H100M0 50H100M0 100H100" />${runs.map(line)}
      </svg>
      <small class="row">
        <span>Last ${minutes} min</span>
        <span>${latest === undefined ? "Nothing measured yet" : `Peak ${number(peak)} ${unit}`}</span>
      </small>
    </section>`;
}

/** @param {number[][]} points Each as x and y. */
function line(points) {
  if (points.length === 0) return nothing;
  const path = `M${points.join("L")}`;
  return svg`
    <path class="area" d="${path}V100H${points[0][0]}z" />
    <path class="curve" d=${path} />
    <path class="latest" d="M${points.at(-1)}h0" />`;
}
