// Polls only while the user is at the page. An idle page then makes no requests, and keeps only its socket open.

/** Longer than a pause for reading, and short enough for a forgotten window to cost little. */
const IDLE_MS = 60_000;
const SIGNS_OF_USE = ["pointermove", "pointerdown", "keydown", "wheel", "focus", "visibilitychange"];

/**
 * Repeats a task while the page is visible and in use. A skipped turn runs as soon as the user returns.
 * @param {number} intervalMs
 * @param {() => unknown} task
 * @param {AbortSignal} signal Ends the polling.
 */
export function pollWhileUsed(intervalMs, task, signal) {
  let usedAt = Date.now();
  let isOverdue = false;
  const poll = () => {
    isOverdue = document.hidden || Date.now() - usedAt > IDLE_MS;
    if (!isOverdue) task();
  };
  const onUse = () => {
    usedAt = Date.now();
    if (isOverdue) poll();
  };
  for (const type of SIGNS_OF_USE) addEventListener(type, onUse, { capture: true, passive: true, signal });
  const timer = setInterval(poll, intervalMs);
  signal.addEventListener("abort", () => clearInterval(timer));
}
