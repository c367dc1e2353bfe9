// The tests' own support: a failed browser test leaves its evidence.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { it } from "node:test";

const SOURCE = `import { describe, it } from "node:test";
  import { createWorld } from "${new URL("support/world.js", import.meta.url)}";
  describe("a sample", () => {
    const world = createWorld({ size: 1 });
    it("passes", () => {});
    it("fails", async () => {
      await (await world.tab()).setContent("the last view");
      throw new Error("sample failure");
    });
  });`;

it("a failed browser test keeps a screenshot, the page's text and the node's log", (t) => {
  const folder = mkdtempSync(join(tmpdir(), "accord-failure-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const [script, logs] = [join(folder, "sample.mjs"), join(folder, "logs")];
  writeFileSync(script, SOURCE);
  const { status } = spawnSync(process.execPath, [script], {
    env: { ...process.env, ACCORD_TEST_LOGS: logs },
  });
  const [kept, ...others] = readdirSync(logs);
  assert.deepEqual([status, others], [1, []]);
  const read = (name) => readFileSync(join(logs, kept, name), "latin1");
  assert.match(read("page-1.png"), /^.PNG/);
  assert.match(read("page-1.txt"), /the last view/);
  assert.match(read(readdirSync(join(logs, kept)).find((name) => name.startsWith("node-1-"))), /INFO/);
});
