// The part of a page that the examples share. It enters the room in the address, or creates one.

import { Accord, AccordError } from "accord-client";

/** @typedef {{urls: string[], server: string, channel: string, username: string, token: string}} Session */

/**
 * @param {string} id
 * @returns {HTMLElement}
 */
export const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Error | undefined} error */
export function showError(error) {
  element("error").textContent = error?.message ?? "";
}

/**
 * Turns `calm-fox-3f2a…` into "Calm Fox".
 * @param {string} username
 */
export function displayName(username) {
  const words = username.split("-").slice(0, 2);
  return words.map((word) => word.charAt(0).toUpperCase() + word.slice(1)).join(" ");
}

/** Each tab is a guest of its own, and stays that guest through a reload. */
export async function enterRoom() {
  addEventListener("unhandledrejection", ({ reason }) => showError(reason));
  addEventListener("hashchange", () => location.reload());
  const { urls, server, channel, username } = await requestSession(location.hash.slice(1));
  history.replaceState(null, "", `#${channel}`);
  document.getElementById("invite")?.addEventListener("click", async () => {
    await navigator.clipboard.writeText(location.href);
    element("invite").textContent = "Link copied";
  });
  const accord = new Accord(urls, { username, token: async () => (await requestSession(channel)).token });
  accord.on("state", ({ node }) => {
    element("connection").textContent = node ? `Node ${node.id}` : "Offline";
    element("connection").classList.toggle("connected", Boolean(node));
  });
  return { accord, server, channel, username };
}

/**
 * @param {string} room
 * @returns {Promise<Session>}
 */
async function requestSession(room) {
  const body = JSON.stringify({ room, previous: sessionStorage.getItem("token") });
  const response = await fetch("/session", { method: "POST", body });
  const session = await response.json();
  if (!response.ok) throw new AccordError(`Cannot enter this room. ${session.message}`, response.status);
  sessionStorage.setItem("token", session.token);
  return session;
}
