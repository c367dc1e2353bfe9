// Chromium, with nodes failing under it.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { until } from "./support/until.js";
import { createWorld, read, texts } from "./support/world.js";

/** Keeps five sends pending until `finish()`, so that every fault hits some. */
function keepSending() {
  const sends = [];
  let isFinished = false;
  const lanes = Array.from({ length: 5 }, async () => {
    while (!isFinished) {
      sends.push(channel.send(String(sends.length)));
      await sends.at(-1);
    }
  });
  window.finish = async () => {
    isFinished = true;
    await Promise.all(lanes);
    return Promise.all(sends);
  };
}

async function progress(page) {
  const count = await page.evaluate(() => seen.length);
  await page.waitForFunction((count) => seen.length > count + 20, count);
}

describe("three nodes", () => {
  const world = createWorld();

  it("run the README's example as printed, twice", async () => {
    const [, example] = read("README.md").match(/```js\n(.*?)\n```/s);
    assert.equal(example.split("\n").length, 10);
    const content = example.replace(/http:\/\/127\.0\.0\.1:808(\d)/g, (_, id) => world.cluster.node(id).url);
    assert.equal(
      (await fetch(`${world.cluster.urls[0]}/accord.js`)).status,
      200,
      "the node serves the client",
    );
    const expected = [];
    for (const seq of [1, 2]) {
      const page = await world.tab();
      const lines = [];
      page.on("console", (line) => line.type() === "log" && lines.push(line.text()));
      await page.addScriptTag({ type: "module", content });
      await until("the example's output", () => lines.length > seq);
      expected.push(`${seq} sample-user: Hello`);
      assert.deepEqual(lines.sort(), [...expected, `A majority has message ${seq} on disk`]);
    }
  });

  for (const [fault, inflict, code, options] of [
    ["kill -9", (node) => node.kill(), 1006],
    ["SIGTERM", (node) => node.kill("SIGTERM"), 1001],
    ["SIGSTOP", (node) => node.freeze(), 1006, { pingMs: 500, timeoutMs: 2000 }],
    ["SIGSTOP, with heartbeats", (node) => node.freeze(), 1006, { timeoutMs: 2000 }],
  ]) {
    it(`deliver each message once and in order through ${fault}`, async () => {
      const pages = [];
      for (const username of ["sample-a", "sample-b", "sample-reader"])
        pages.push(await world.join({ username, ...options }));
      const writers = pages.slice(0, 2);
      const reader = pages[2];
      for (const page of writers) await page.evaluate(keepSending);
      // Killing each node in turn also hits the channel's leader.
      for (let round = 0; round < (fault === "kill -9" ? 3 : 1); round++) {
        await world.cluster.heal();
        await progress(reader);
        const node = await world.nodeOf(reader);
        await inflict(node);
        await reader.waitForFunction(
          ([id, code]) =>
            states.some((state) => state.node && state.previous?.id === id && state.code === code),
          [node.id, code],
        );
        for (const page of pages) await progress(page);
      }

      const sent = await Promise.all(writers.map((page) => page.evaluate(() => finish())));
      const all = sent.flat().sort((a, b) => a.seq - b.seq);
      for (const own of sent) {
        assert.deepEqual(texts(all.filter(({ username }) => username === own[0].username)), Object.keys(own));
      }
      all.push(await world.cluster.post(world.channel, "the end"));
      assert.equal(all.at(-1).seq, all.length, "nothing was stored twice");
      for (const page of pages) {
        await page.waitForFunction(() => seen.at(-1).message === "the end");
        assert.deepEqual(await page.evaluate(() => seen), all);
      }
    });
  }

  it("get what two tabs wrote during an outage, after one was closed and one reloaded", async () => {
    const user = { username: "sample-a" };
    const tabs = [await world.join(user), await world.join(user)];
    await Promise.all(world.cluster.nodes.map((node) => node.kill()));
    const written = ["one", "two", "three", "four"];
    for (const [index, text] of written.entries())
      await tabs[index % 2].evaluate((text) => void channel.send(text), text);
    await tabs[0].waitForFunction(() => localStorage.length === 4);
    await tabs[1].close();
    await tabs[0].reload();
    tabs[1] = await world.tab();
    for (const tab of tabs) {
      await world.connect(tab, user);
      assert.deepEqual(texts(await tab.evaluate(() => channel.state.pending)), written);
    }
    await world.cluster.heal();
    for (const tab of tabs) {
      await tab.evaluate(() => accord.retryNow());
      await tab.waitForFunction(() => channel.state.pending.length === 0 && localStorage.length === 0);
    }
    assert.deepEqual(texts(await world.cluster.messages(world.channel)), written);
  });

  it("create a server once although the first answer is lost", async () => {
    const page = await world.join({ username: "sample-a" });
    let lost;
    await page.route(`${world.cluster.urls[0]}/api/servers`, async (route) => {
      lost = await (await route.fetch()).json();
      await route.abort();
    });
    assert.deepEqual(await page.evaluate(() => accord.createServer("Once")), lost);
    const servers = await page.evaluate(() => accord.servers());
    assert.deepEqual(
      servers.filter(({ name }) => name === "Once"),
      [lost],
    );
  });
});
