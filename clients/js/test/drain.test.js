// A node drains under its clients.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { createWorld, texts } from "./support/world.js";

process.env.ACCORD_DRAIN_MS = "500";

describe("a draining node", () => {
  const world = createWorld({ auth: 'allowed_origins = ["loopback"]\nanonymous_manage = true' });

  it("sends its clients to another node, and a client that knows no other waits", async () => {
    const { cluster, channel } = world;
    const mover = await world.join({ username: "sample-mover" });
    const loyal = await world.join({ username: "sample-loyal" });
    await loyal.evaluate((url) => accord.setNodes(url), cluster.urls[0]);
    await cluster.request("/api/cluster/nodes/1/drain", undefined, "PUT");
    await mover.waitForFunction(() => accord.state.node?.id > 1 && accord.state.code === 1001);
    await loyal.waitForFunction(() => accord.state.code === 1001);
    await cluster.post(channel, "meanwhile");
    await mover.waitForFunction(() => seen.length > 0);
    assert.equal(await loyal.evaluate(() => accord.state.status), "connecting");

    await cluster.request("/api/cluster/nodes/1/drain", undefined, "DELETE");
    await loyal.waitForFunction(() => seen.length > 0);
    for (const page of [mover, loyal])
      assert.deepEqual(texts(await page.evaluate(() => seen)), ["meanwhile"]);
  });
});
