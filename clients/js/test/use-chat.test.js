// API.md's `useChat` component in Chromium, with three nodes and a worker.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { build } from "esbuild";
import { Worker } from "../worker.js";
import { becomes } from "./support/clients.js";
import { PATIENCE_MS, until } from "./support/until.js";
import { createWorld, read } from "./support/world.js";

describe("useChat", () => {
  const config = '[[agent]]\nname = "dice"\nkind = "worker"\nreply = "stream"\ntriggers = ["direct"]';
  const world = createWorld({ auth: "allowed_origins = ['loopback']\nanonymous_manage = true", config });

  async function bundle() {
    const contents = `import { Accord } from "accord-client";
      import { StrictMode } from "react";
      import { createRoot } from "react-dom/client";
      const accord = new Accord(window.urls, { username: "sample-a", shuffle: false, timeoutMs: ${PATIENCE_MS} });
      const server = "${world.channel.server}";
      ${read("API.md").match(/```tsx\n(.*?)```/s)[1]}
      const root = createRoot(document.querySelector("main"));
      const loaded = await transport.loadMessages();
      window.conversation = id;
      window.mount = () => root.render(<StrictMode><Assistant key={Math.random()} history={loaded} /></StrictMode>);
      mount();`;
    const stdin = { contents, loader: "tsx", resolveDir: import.meta.dirname };
    return (await build({ stdin, jsx: "automatic", bundle: true, format: "esm", write: false }))
      .outputFiles[0].text;
  }

  it("shows a tool call, an approval and a regenerated answer, through reloads and a leader's death", async (t) => {
    const { cluster } = world;
    let [rolls, finished] = [0, 0];
    const worker = new Worker(cluster.urls, { agent: "dice", leaseMs: PATIENCE_MS }, async (job) => {
      const call = { id: "c", type: "tool-roll", toolCallId: "c", input: "d6" };
      await job.part({ id: "r", type: "reasoning", text: `${job.history.length} earlier`, state: "done" });
      await job.part({ ...call, state: "input-available" });
      const reply = await job.ask("Sure?", { data: { toolCallId: "c" } });
      const output = await job.step("roll", () => reply.data.approved && ++rolls);
      await job.part({ ...call, state: "output-available", output });
      await job.stream("You got");
      await until("the test to continue", () => finished >= output || job.signal.aborted);
      await job.stream(` ${output}.`);
    });
    t.after(() => worker.stop({ graceMs: 0 }));

    const content = await bundle();
    const [page, other] = [await world.tab(), await world.tab()];
    const load = async (tab, urls = cluster.urls) => {
      await tab.reload();
      await tab.evaluate((urls) => (window.urls = urls), urls);
      await tab.addScriptTag({ content, type: "module" });
    };
    const click = (tab, name) => tab.getByRole("button", { name }).click();
    const bothShow = async (call, ...text) => {
      for (const tab of [page, other])
        await becomes(
          () => tab.locator("p").allTextContents(),
          ["Roll for me", "0 earlier", call, "Sure?", ...text],
        );
    };
    for (const tab of [page, other]) await load(tab);
    await click(page, "Ask");
    await bothShow('Approve roll "d6"');

    const path = `/api/cluster/channels/${await page.evaluate(() => conversation)}`;
    const leader = cluster.node(await until("a leader", async () => (await cluster.request(path)).leader));
    await load(page, [...new Set([leader.url, ...cluster.urls])]);
    await bothShow('Approve roll "d6"');
    assert.equal(rolls, 0);
    await click(page, "Approve");
    await bothShow('roll "d6": 1', "You got");
    await leader.kill();
    finished = 1;
    await bothShow('roll "d6": 1', "You got 1.");

    await click(page, "Regenerate");
    await bothShow('Approve roll "d6"');
    await click(other, "Approve");
    await bothShow('roll "d6": 2', "You got");
    // A component that unmounts leaves its job running, and the next one begins with outdated messages.
    const old = await page.locator("section").elementHandle();
    for (const tab of [page, other]) await tab.evaluate(() => mount());
    await old.waitForElementState("hidden");
    await load(other);
    await bothShow('roll "d6": 2', "You got");
    finished = 2;
    await bothShow('roll "d6": 2', "You got 2.");
    await load(page);
    await bothShow('roll "d6": 2', "You got 2.");
    assert.equal(rolls, 2);
  });
});
