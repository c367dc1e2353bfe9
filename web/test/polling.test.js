// When the page polls its lists, with a scripted clock and window.

import assert from "node:assert/strict";
import { test } from "node:test";
import { pollWhileUsed } from "../polling.js";

function start(context) {
  context.mock.timers.enable({ apis: ["setInterval", "Date"] });
  const window = new EventTarget();
  Object.assign(globalThis, { document: { hidden: false }, addEventListener: window.addEventListener.bind(window) });
  const task = context.mock.fn();
  const session = new AbortController();
  pollWhileUsed(5_000, task, session.signal);
  return {
    session,
    polls: () => task.mock.callCount(),
    fire: (type) => window.dispatchEvent(new Event(type)),
    wait(seconds) {
      for (let passed = 0; passed < seconds; passed++) context.mock.timers.tick(1_000);
    },
  };
}

for (const type of ["pointermove", "pointerdown", "keydown", "wheel", "focus", "visibilitychange"]) {
  test(`polls stop after an idle minute, and resume at once on ${type}`, (context) => {
    const { polls, fire, wait } = start(context);
    wait(600);
    assert.equal(polls(), 12);
    fire(type);
    fire(type);
    assert.equal(polls(), 13);
    wait(600);
    assert.equal(polls(), 25);
  });
}

test("a hidden page polls only when it is shown again", (context) => {
  const { polls, fire, wait } = start(context);
  document.hidden = true;
  wait(10);
  fire("visibilitychange");
  assert.equal(polls(), 0);
  document.hidden = false;
  fire("visibilitychange");
  assert.equal(polls(), 1);
});

test("polls end with the session", (context) => {
  const { session, polls, fire, wait } = start(context);
  wait(5);
  session.abort();
  wait(10);
  fire("keydown");
  assert.equal(polls(), 1);
});
