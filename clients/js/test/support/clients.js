// Clients in the test's own process, for tests that need no browser.

import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { Accord } from "../../accord.js";
import { PATIENCE_MS, until } from "./until.js";

/** A client that is closed when the test ends. */
export function connect(t, urls, options) {
  const accord = new Accord(urls, { shuffle: false, timeoutMs: PATIENCE_MS, ...options });
  t.after(() => accord.close());
  return accord;
}

export function joined(channel) {
  return until("the join", () => channel.state.status === "joined" && channel);
}

/** Waits until `actual()` equals `expected`. If it never does, the failure shows the difference. */
export async function becomes(actual, expected) {
  let last;
  await until("equal values", async () => {
    last = await actual();
    return isDeepStrictEqual(last, expected);
  }).catch(async () => {
    last = await actual();
  });
  assert.deepEqual(last, expected);
}
