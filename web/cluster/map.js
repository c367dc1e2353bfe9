// The nodes on a ring around this window, with a line to the one that it talks to.

import { html, nothing, svg } from "../ui/draw.js";

const RING = 80;
const RADIUS = 19;
/** More circles would overlap. */
const NODES_MAX = 12;

/**
 * Hidden from screen readers: the list or the cards say the same.
 * @param {import("./monitor.js").Monitor} monitor
 */
export function mapView({ nodes, session }) {
  if (nodes.length > NODES_MAX) return nothing;
  const placed = nodes.map((node, index) => {
    const angle = (2 * Math.PI * index) / nodes.length;
    return { ...node, x: RING * Math.sin(angle), y: -RING * Math.cos(angle) };
  });
  const used = placed.find(({ id }) => id === session.client.state.node?.id);
  const links = placed.map((from, index) => {
    const to = placed[(index + 1) % placed.length];
    return svg`<line class=${from.up && to.up ? "" : "broken"} x1=${from.x} y1=${from.y} x2=${to.x} y2=${to.y} />`;
  });
  const circles = placed.map(
    ({ id, up, x, y }) => svg`
    <g class=${up ? "good" : "bad"}><circle cx=${x} cy=${y} r=${RADIUS} /><text x=${x} y=${y}>${id}</text></g>`,
  );
  const margin = RADIUS + 6;
  const height = RING + Math.max(0, ...placed.map(({ y }) => y)) + 2 * margin;
  return html`
    <svg class="map" viewBox="-120 ${-RING - margin} 240 ${height}" aria-hidden="true">
      ${links}${used && svg`<line class="used" x2=${used.x} y2=${used.y} />`}${circles}
      <g class="you"><rect x="-20" y="-11" width="40" height="22" rx="11" /><text>You</text></g>
    </svg>`;
}
