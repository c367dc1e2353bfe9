import assert from "node:assert/strict";
import { test } from "node:test";
import { History } from "../cluster/history.js";

const report = (node, seconds, count) => ({
  node,
  timestamp: seconds * 1000,
  usage: { messages_in: count, fsyncs: count, fsync_seconds: count / 4 },
});

test("rates add up over nodes, a restart is no negative rate, and old samples go", () => {
  const history = new History();
  history.sample([report(1, 0, 100), report(2, 0, 500)], 0);
  history.sample([report(1, 2, 110), report(2, 2, 520)], 2000);
  history.sample([report(1, 4, 112), report(2, 4, 3)], 4000);
  assert.deepEqual(
    history.samples.map(({ rate }) => rate),
    [undefined, 15, 1],
  );
  assert.equal(history.samples[1].flushMs, 250);
  history.sample([], 3_600_000);
  assert.equal(history.samples.length, 1);
});
