import assert from "node:assert/strict";
import { test } from "node:test";
import { describe, toFields, toPolicy } from "../chat/retention.js";

test("a policy passes through the form unchanged, and reads as a sentence", () => {
  const cases = [
    [undefined, "Messages are kept forever."],
    [{}, "Messages are kept forever."],
    [{ max_age_ms: 86_400_000 }, "Messages are kept for 1 day."],
    [{ max_age_ms: 5_400_000 }, "Messages are kept for 90 minutes."],
    [{ max_age_ms: 1_001 }, "Messages are kept for 1.001 seconds."],
    [{ max_messages: 1 }, "The newest message is kept."],
    [{ max_age_ms: 7_200_000, max_messages: 500 }, "The newest 500 messages are kept for 2 hours."],
  ];
  for (const [policy, sentence] of cases) {
    assert.equal(JSON.stringify(toPolicy(toFields(policy))), JSON.stringify(policy ?? null));
    assert.equal(describe(policy), sentence);
  }
  assert.throws(() => toPolicy({ ...toFields({}), mode: "limit" }), /Enter a maximum/);
});
