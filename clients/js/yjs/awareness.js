// Shares a Yjs awareness, such as names and cursors, through signals.
//
// Each signal has the sender's whole state, and the awareness repeats it every 15 s, so a lost signal does no harm.
// No node knows the states, so a client says `hello` to get them, and farewell to remove its own.

import { applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";
import { AccordError } from "../accord.js";
import { Timer } from "../src/retry.js";
import { listen } from "./page.js";
import { fromBase64, toBase64 } from "./records.js";

/** Ten signals a second look smooth, and several documents stay below a socket's limit of 60. */
const INTERVAL_MS = 100;
/** A signal holds 2,048 bytes of JSON. */
const UPDATE_BYTES_MAX = 1_500;

/**
 * Returns a function that tells the others that this client has left, and stops sharing.
 * @param {import("../accord.js").Channel} channel
 * @param {{awareness: import("y-protocols/awareness").Awareness}} provider The origin of remote changes.
 * @param {(error: AccordError) => void} onError
 */
export function shareAwareness(channel, provider, onError) {
  const { awareness } = provider;
  const { clientID } = awareness;
  const timer = new Timer();
  /** @type {"idle" | "pausing" | "due"} */
  let phase = "idle";
  let isNewcomer = false;
  let { presence } = channel.state;
  /** @type {Map<number, string>} The user of each remote state that came through the channel. */
  const users = new Map();
  /** @type {string | undefined} The user whose signal is being applied. */
  let sender;

  function send() {
    phase = "pausing";
    timer.set(INTERVAL_MS, () => {
      if (phase === "due") send();
      else phase = "idle";
    });
    const update = encodeAwarenessUpdate(awareness, [clientID]);
    if (update.length > UPDATE_BYTES_MAX) {
      const message = `The awareness state has ${update.length} bytes, and the limit is ${UPDATE_BYTES_MAX}.`;
      return onError(new AccordError(message, 413, "/problems/awareness-too-large"));
    }
    channel.signal({ yjs: toBase64(update), client: clientID, hello: isNewcomer });
    isNewcomer = false;
  }

  function sendFarewell() {
    timer.clear();
    phase = "idle";
    channel.signal({ yjs: toBase64(encodeAwarenessUpdate(awareness, [clientID], new Map())) });
  }

  /** @param {Record<"added" | "updated" | "removed", number[]>} clients */
  function onUpdate({ added, updated, removed }) {
    const changed = [...added, ...updated];
    for (const client of removed) users.delete(client);
    for (const client of changed) if (sender && client !== clientID) users.set(client, sender);
    // An editor removes its state when the page unloads, and no timer runs after that.
    if (removed.includes(clientID) || (changed.includes(clientID) && phase === "idle")) send();
    else if (changed.includes(clientID)) phase = "due";
  }

  /** Advances the state's clock, because a client that has removed this one ignores the old value. */
  function announce() {
    awareness.setLocalState(awareness.getLocalState());
  }

  function greet() {
    if (!channel.isCaughtUp) return;
    isNewcomer = true;
    announce();
  }

  /** @param {import("../accord.js").Signal} signal */
  function onSignal({ username, data }) {
    if (typeof data?.yjs !== "string") return;
    // A new provider of the same document starts its clock again.
    if (data.hello && data.client !== clientID && !awareness.states.has(data.client))
      awareness.meta.delete(data.client);
    sender = username;
    try {
      applyAwarenessUpdate(awareness, fromBase64(data.yjs), provider);
    } catch (error) {
      onError(new AccordError(`An awareness update was ignored: ${error}`, 0, "/problems/invalid-update"));
    }
    sender = undefined;
    if (data.hello && awareness.getLocalState()) announce();
  }

  /** @param {(user: string) => boolean} hasLeft */
  function removeUsers(hasLeft) {
    const clients = [...users].flatMap(([client, user]) => (hasLeft(user) ? client : []));
    removeAwarenessStates(awareness, clients, provider);
  }

  /** Presence reports those who cannot send a signal: a viewer that arrives, and a client that has crashed. */
  function onChannel() {
    const [before, now] = [presence, channel.state.presence];
    presence = now;
    if (channel.state.status !== "joined") return removeUsers(() => true);
    if (now === before) return;
    removeUsers((user) => Boolean(before.users?.includes(user) && now.users && !now.users.includes(user)));
    if (now.count > before.count && channel.isCaughtUp && awareness.getLocalState()) announce();
  }

  awareness.on("update", onUpdate);
  const listeners = [
    channel.on("signal", onSignal),
    channel.on("caughtUp", greet),
    channel.on("state", onChannel),
    listen("pagehide", sendFarewell),
    // The page may return from the browser's cache.
    listen("pageshow", greet),
  ];
  greet();

  return () => {
    awareness.off("update", onUpdate);
    for (const remove of listeners) remove();
    sendFarewell();
    removeUsers(() => true);
  };
}
