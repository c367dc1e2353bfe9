// Catching up, and several holders of one channel.

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { connect } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { ID, page, scripted } from "./support/scripted.js";

const seqs = (channel) => channel.state.messages.map(({ seq }) => seq);

it("caughtUp follows the last frame of each replay", async (t) => {
  const { accord, hello, joined, receive, reconnect } = await scripted(t);
  const channel = accord.channel(ID, ID, { after: 0 });
  const events = [];
  channel.on("message", ({ seq }) => events.push(seq));
  channel.on("caughtUp", () => events.push("caughtUp"));
  await hello();
  await joined(1, "1.1");
  await receive("message", { seq: 1 });
  assert.equal(channel.isCaughtUp, false);
  await receive("deleted", { seq: 1, pos: "1.1" });
  await receive("message", { seq: 2 });
  await reconnect("3");
  assert.equal(channel.state.isCaughtUp, false);
  await receive("message", { seq: 3 });
  await reconnect("3");
  assert.deepEqual(events, [1, "caughtUp", 2, 3, "caughtUp", "caughtUp"]);
  await channel.whenCaughtUp();
});

it("whenCaughtUp rejects if the channel closes first", async (t) => {
  const { accord, close } = await scripted(t);
  const waiting = accord.channel(ID, ID).whenCaughtUp();
  close(4403);
  await assert.rejects(waiting, { status: 403 });
});

it("a second holder's history is retried through an outage", async (t) => {
  const { accord, answers, join, receive, tick } = await scripted(t);
  const channel = await join({}, "2");
  answers.push(...Array.from({ length: 6 }, () => Response.json({}, { status: 503 })));
  answers.push(page([{ seq: 2 }, { seq: 1 }], "2"));
  accord.channel(ID, ID, { history: 5 });
  for (let ticks = 0; ticks < 2; ticks++) await tick(500);
  assert.deepEqual([channel.isCaughtUp, channel.state.error.status], [false, 503]);
  await receive("message", { seq: 3 });
  await tick(500);
  assert.deepEqual([channel.isCaughtUp, channel.state.error, seqs(channel)], [true, undefined, [1, 2, 3]]);
});

it("a second holder learns that its history is refused, and the first keeps the channel", async (t) => {
  const { accord, answers, join } = await scripted(t);
  const channel = await join({}, "2");
  answers.push(Response.json({}, { status: 403 }));
  await assert.rejects(accord.channel(ID, ID, { history: 5 }).whenCaughtUp(), { status: 403 });
  assert.deepEqual([channel.state.status, channel.isCaughtUp], ["joined", true]);
});

describe("a second holder", () => {
  let cluster;
  let target;
  before(async () => {
    cluster = await startCluster({ size: 1 });
    target = await cluster.channel();
    for (let count = 0; count < 8; count++) await cluster.post(target, "old");
  });
  after(() => cluster?.stop());

  for (const [first, second, expected] of [
    [{ history: 1, keep: 1 }, { history: 5 }, [4, 5, 6, 7, 8]],
    [{ history: 5 }, { history: 1, keep: 1 }, [4, 5, 6, 7, 8]],
    [{}, { history: 2 }, [7, 8]],
    [{ after: 6 }, { history: 50 }, [1, 2, 3, 4, 5, 6, 7, 8]],
  ]) {
    it(`gets ${JSON.stringify(second)} beside ${JSON.stringify(first)}, before and after the join`, async (t) => {
      for (const waits of [false, true]) {
        const accord = connect(t, cluster.urls, { username: "sample-a" });
        const channel = accord.channel(target.server, target.id, first);
        if (waits) await channel.whenCaughtUp();
        await accord.channel(target.server, target.id, second).whenCaughtUp();
        assert.deepEqual(seqs(channel), expected);
      }
    });
  }

  it("keeps as many new messages as it asked for", async (t) => {
    const accord = connect(t, cluster.urls, { username: "sample-a" });
    accord.channel(target.server, target.id, { history: 1, keep: 1 });
    const channel = accord.channel(target.server, target.id, { history: 2, keep: 3 });
    await channel.whenCaughtUp();
    for (const text of ["a", "b"]) await channel.send(text);
    assert.deepEqual(seqs(channel), [8, 9, 10]);
  });
});
