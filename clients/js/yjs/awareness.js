// Shares a Yjs awareness, such as names and cursors, through signals.
//
// Each signal has the sender's whole state, and the awareness repeats it every 15 s, so a lost signal does no harm.

import { applyAwarenessUpdate, encodeAwarenessUpdate } from "y-protocols/awareness";
import { AccordError } from "../accord.js";
import { fromBase64, toBase64 } from "./records.js";

/** Ten signals a second look smooth, and several documents stay below a socket's limit of 60. */
const INTERVAL_MS = 100;
/** A signal holds 2,048 bytes of JSON. */
const UPDATE_BYTES_MAX = 1_500;

/**
 * Returns a function that tells the others that this client has left, and stops sharing.
 * @param {import("../accord.js").Channel} channel
 * @param {import("y-protocols/awareness").Awareness} awareness
 * @param {(error: AccordError) => void} onError
 */
export function shareAwareness(channel, awareness, onError) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let isNewcomer = false;

  function send() {
    timer = undefined;
    const update = encodeAwarenessUpdate(awareness, [awareness.clientID]);
    if (update.length > UPDATE_BYTES_MAX) {
      const message = `The awareness state has ${update.length} bytes, and the limit is ${UPDATE_BYTES_MAX}.`;
      return onError(new AccordError(message, 413, "/problems/awareness-too-large"));
    }
    channel.signal({ yjs: toBase64(update), hello: isNewcomer });
    isNewcomer = false;
  }

  /** @param {Record<string, number[]>} clients The added, updated and removed ones. */
  function onUpdate(clients) {
    if (Object.values(clients).flat().includes(awareness.clientID)) timer ??= setTimeout(send, INTERVAL_MS);
  }

  /** Advances the state's clock, because a client that has timed this one out ignores the old value. */
  function announce() {
    awareness.setLocalState(awareness.getLocalState());
  }

  function greet() {
    isNewcomer = true;
    announce();
  }

  /** @param {{data: any}} signal */
  function onSignal({ data }) {
    if (typeof data?.yjs !== "string") return;
    try {
      applyAwarenessUpdate(awareness, fromBase64(data.yjs), channel);
    } catch (error) {
      onError(new AccordError(`An awareness update was ignored: ${error}`, 0, "/problems/invalid-update"));
    }
    if (data.hello) announce();
  }

  awareness.on("update", onUpdate);
  const listeners = [channel.on("signal", onSignal), channel.on("caughtUp", greet)];
  if (channel.isCaughtUp) greet();

  return () => {
    awareness.off("update", onUpdate);
    for (const remove of listeners) remove();
    clearTimeout(timer);
    const farewell = encodeAwarenessUpdate(awareness, [awareness.clientID], new Map());
    channel.signal({ yjs: toBase64(farewell) });
  };
}
