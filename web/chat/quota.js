// The usage and the quota in a server's settings.

import { html, nothing, typed } from "../ui/draw.js";
import { bytes, counted } from "../ui/format.js";

/** @import { Quota, Usage } from "../../accord.js" */
/** @typedef {Record<keyof Quota, string>} QuotaFields */

/** @type {[keyof Quota, string, number][]} Each limit, its label, and the size of its unit. */
const LIMITS = [
  ["stored_bytes", "Storage in MiB", 2 ** 20],
  ["write_bytes_per_second", "Writes in KiB per second", 2 ** 10],
  ["channels", "Channels", 1],
];

/**
 * @param {Quota} [quota]
 * @returns {QuotaFields}
 */
export function toQuotaFields(quota = {}) {
  const fields = { stored_bytes: "", write_bytes_per_second: "", channels: "" };
  for (const [name, , unit] of LIMITS) {
    const limit = quota[name];
    if (limit !== undefined) fields[name] = String(limit / unit);
  }
  return fields;
}

/**
 * @param {QuotaFields} fields
 * @returns {Quota}
 */
export function toQuota(fields) {
  const given = LIMITS.filter(([name]) => fields[name] !== "");
  return Object.fromEntries(given.map(([name, , unit]) => [name, Math.round(Number(fields[name]) * unit)]));
}

/**
 * @param {QuotaFields} fields
 * @param {Usage} [usage] Absent while it loads, and if the user may not read it.
 */
export function quotaView(fields, usage) {
  const inputs = LIMITS.map(([name, label, unit]) => {
    const bind = (/** @type {Event} */ event) => {
      fields[name] = typed(event);
    };
    const step = unit === 1 ? "1" : "any";
    return html`
      <label>${label}
        <input type="number" min="0" step=${step} placeholder="No limit" value=${fields[name]} @input=${bind}>
      </label>`;
  });
  return html`
    ${usage ? html`<small class="usage">${describe(usage)}</small>` : nothing}
    <details>
      <summary>Quota</summary>
      <div class="limits">${inputs}</div>
      <small>Only a manager of the whole cluster can change it.</small>
    </details>`;
}

/** @param {Usage} usage */
function describe({ stored_bytes, channels, messages }) {
  return `Stores ${bytes(stored_bytes)}: ${counted(messages, "message")} in ${counted(channels, "channel")}.`;
}
