/**
 * Listens to an event of the page, if the program runs in one.
 * @param {"pagehide" | "pageshow" | "visibilitychange"} event
 * @param {() => void} listener
 * @returns {() => void} Removes the listener.
 */
export function listen(event, listener) {
  globalThis.addEventListener?.(event, listener);
  return () => globalThis.removeEventListener?.(event, listener);
}
