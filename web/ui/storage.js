// What a tab remembers over reloads. It is kept by tab, so two windows can be two users.

/** @typedef {"name" | "token" | "provider" | "attempt" | "left" | "drafts" | "author"} Key */

/** @type {Map<Key, string>} */
const memory = new Map();

/** Undefined in a browser that blocks storage; the pages then forget on reload. */
export const storage = (() => {
  try {
    return sessionStorage;
  } catch {
    return undefined;
  }
})();

/** @param {Key} key */
export function recall(key) {
  return memory.get(key) ?? storage?.getItem(`accord.page.${key}`) ?? "";
}

/**
 * @param {Key} key
 * @param {string} value
 */
export function remember(key, value) {
  memory.set(key, value);
  try {
    storage?.setItem(`accord.page.${key}`, value);
  } catch {
    // The storage is full. A reload must not bring the previous value back.
    storage?.removeItem(`accord.page.${key}`);
  }
}

/** @param {string} nonce Of a message that the client has saved, and would send when its author returns. */
export function forgetPending(nonce) {
  for (const key of Object.keys(storage ?? {})) {
    if (key.endsWith(`:${nonce}`)) storage?.removeItem(key);
  }
}
