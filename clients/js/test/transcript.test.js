// The model user of `make bench-community` is tested against transcripts of this client. These tests keep them current.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";

const here = import.meta.dirname;
const TRANSCRIPTS = join(here, "../../../benches/load/tests/community");

function record(...features) {
  const script = [join(here, "support/transcript.js"), join(here, "../accord.js"), ...features];
  return execFileSync(process.execPath, script, { encoding: "utf8" });
}

it("the client behaves as in the benchmark's transcript", () => {
  const [actual, file] = [record("read", "readiness"), join(TRANSCRIPTS, "current.jsonl")];
  if (process.env.ACCORD_RECORD) writeFileSync(file, actual);
  const advice = "Run this test with ACCORD_RECORD=1, and then adapt benches/load/src/community/model.";
  assert.equal(actual, readFileSync(file, "utf8"), `The client's behaviour has changed. ${advice}`);
});

// The client of 4c2ba67 has recorded this transcript.
it("with a node without features, the client behaves as the released one", () => {
  // Such a node ignores these parameters.
  const actual = record().replaceAll("&joined_heads=false&heartbeats=true", "");
  assert.equal(actual, readFileSync(join(TRANSCRIPTS, "released.jsonl"), "utf8"));
});
