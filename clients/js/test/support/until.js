import { setTimeout as sleep } from "node:timers/promises";

/** Only a test that fails waits this long. */
export const PATIENCE_MS = 90_000;

/** Polls until the condition returns something truthy, and returns that. */
export async function until(what, condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (Date.now() < deadline) {
    const value = await condition();
    if (value) return value;
    await sleep(50);
  }
  throw new Error(`Gave up waiting for ${what}.`);
}

/** Awaits a promise with the same deadline. The runner's timeout would end the file, and keep no evidence. */
export function inTime(what, promise) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(reject, PATIENCE_MS, new Error(`Gave up waiting for ${what}.`));
  });
  return Promise.race([promise, late]).finally(() => clearTimeout(timer));
}
