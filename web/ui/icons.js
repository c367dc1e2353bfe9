// Line icons on a grid of 24. They are decoration: a text or a label stands beside each.

import { html } from "./draw.js";

const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";
const PATHS = {
  agent: "M7 8h10a3 3 0 0 1 3 3v6a3 3 0 0 1-3 3H7a3 3 0 0 1-3-3v-6a3 3 0 0 1 3-3zM12 8V4M9 13v2M15 13v2",
  alert: `${CIRCLE}M12 7.5v5.5M12 16.4v.1`,
  block: `${CIRCLE}M5.7 5.7l12.6 12.6`,
  chat: "M7 4h10a3 3 0 0 1 3 3v7a3 3 0 0 1-3 3H9l-5 4V7a3 3 0 0 1 3-3z",
  check: "M5 13l4.5 4.5L19 7",
  clock: `${CIRCLE}M12 7v5l3 2`,
  close: "M6 6l12 12M18 6L6 18",
  cluster: "M4 4h16v6H4zM4 14h16v6H4zM7.5 7h.1M7.5 17h.1",
  code: "M8 7l-5 5 5 5M16 7l5 5-5 5M13 6l-2 12",
  edit: "M4 20l1-5L16 4l4 4L9 19zM13 7l4 4",
  hash: "M10 4L8 20M16 4l-2 16M5 9h15M4 15h15",
  inbox: "M4 13l2.5-8h11l2.5 8v6H4zM4 13h4.5l1.5 2.5h4l1.5-2.5H20",
  key: "M4 15.5a4.5 4.5 0 1 0 9 0a4.5 4.5 0 1 0-9 0M11.7 12.3L20 4M16.5 7.5l3 3",
  leave: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
  link: "M10 14a4 4 0 0 0 5.7 0l3-3a4 4 0 0 0-5.7-5.7l-1 1M14 10a4 4 0 0 0-5.7 0l-3 3a4 4 0 0 0 5.7 5.7l1-1",
  lock: "M6 11h12v9H6zM8.5 11V8a3.5 3.5 0 0 1 7 0v3",
  menu: "M4 7h16M4 12h16M4 17h16",
  more: "M4.4 12a.8 .8 0 1 0 0-.1M11.2 12a.8 .8 0 1 0 0-.1M18 12a.8 .8 0 1 0 0-.1",
  mute: "M6 17v-6a6 6 0 0 1 12 0v6M4.5 17h15M10 20h4M4 4l16 16",
  panel: "M4 5h16v14H4zM14 5v14",
  people:
    "M5.5 8a3.5 3.5 0 1 0 7 0a3.5 3.5 0 1 0-7 0M3 20a6 6 0 0 1 12 0M16 4.8a3.5 3.5 0 0 1 0 6.4M18 14.8a6 6 0 0 1 3 5.2",
  plus: "M12 5v14M5 12h14",
  reply: "M9 6l-5 5 5 5M4 11h10a6 6 0 0 1 6 6v1",
  search: "M4 10.5a6.5 6.5 0 1 0 13 0a6.5 6.5 0 1 0-13 0M15.3 15.3L20 20",
  send: "M12 19V5M6 11l6-6 6 6",
  settings: "M4 8h8M17 8h3M4 16h3M12 16h8M12 8a2.5 2.5 0 1 0 0-.1M7 16a2.5 2.5 0 1 0 0-.1",
  smile: `${CIRCLE}M8.5 14.5a4.5 4.5 0 0 0 7 0M9 9.5v.5M15 9.5v.5`,
  swap: "M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}
