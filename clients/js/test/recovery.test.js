// `accord recover` loses messages under a listener, and reuses their numbers.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { createWorld, texts } from "./support/world.js";

describe("after a recovery", () => {
  const world = createWorld();

  it("channels report the gap, and continue with every new message", async () => {
    const { cluster, channel: target } = world;
    await cluster.post(target, "kept");
    await cluster.makeLag(target);
    const pages = [];
    for (const options of [{ after: 0 }, { history: 10 }]) {
      const page = await world.join({ username: "sample-a" }, options);
      await page.evaluate((url) => {
        accord.setNodes([url]);
        window.gaps = [];
        channel.on("gap", (error) => gaps.push(error.problem));
      }, cluster.node(3).url);
      pages.push(page);
    }
    for (const text of ["lost-2", "lost-3"]) await cluster.post(target, text);
    for (const page of pages) await page.waitForFunction(() => seen.length === 3);
    const old = await pages[0].evaluate(() => channel.state.era);

    await cluster.recover(async () => {
      for (const text of ["new-2", "new-3"]) await cluster.post(target, text);
    });
    const outcomes = [];
    for (const page of pages) {
      await page.evaluate(() => accord.retryNow());
      await page.waitForFunction(() => seen.at(-1).message === "new-3" && channel.state.status === "joined");
      const [gaps, seen, state] = await page.evaluate(() => [gaps, seen, channel.state]);
      assert.deepEqual(gaps, ["/problems/era-changed"]);
      assert.notEqual(state.era ?? old, old);
      outcomes.push([texts(seen).slice(3), texts(state.messages)]);
    }
    const whole = ["kept", "new-2", "new-3"];
    assert.deepEqual(outcomes, [
      [whole.slice(1), whole.slice(1)],
      [whole, whole],
    ]);

    const resumed = await world.join({ username: "sample-a" }, { after: 3, era: old, history: 10 });
    assert.deepEqual(texts(await resumed.evaluate(() => seen)), whole);
  });
});
