// Pipelined sends keep their order: against scripted nodes, a model of a node with random faults, and a real one.

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { scripted } from "./support/scripted.js";
import { texts } from "./support/world.js";

const numbers = (count) => Array.from({ length: count }, (_, index) => String(index));
const outcomeOf = (promise) => promise.then(({ seq }) => seq).catch(({ status }) => `status ${status}`);

it("each send follows the one before it, and the window grows to its limit", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join({}, "0");
  for (const text of numbers(200)) channel.send(text);
  assert.equal(sent("send").length, 64);
  for (let seq = 1; seq <= 100; seq++) await receive("ack", { nonce: sent("send")[seq - 1].nonce, seq });
  const frames = sent("send");
  assert.equal(frames.length, 190);
  for (const [index, { follows }] of frames.entries()) assert.equal(follows, frames[index - 1]?.nonce);
});

it("a node without positions gets one send at a time", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join();
  for (const text of numbers(3)) channel.send(text);
  await receive("ack", { nonce: sent("send")[0].nonce, seq: 1 });
  assert.deepEqual(
    sent("send").map(({ follows }) => follows),
    [undefined, undefined],
  );
});

it("a cluster that is not finalized gets one send at a time for a minute", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join({}, "0");
  const results = Promise.all(numbers(3).map((text) => outcomeOf(channel.send(text))));
  const nonces = sent("send").map(({ nonce }) => nonce);
  for (const nonce of nonces.slice(1)) await receive("error", { nonce, status: 501 });
  for (const [index, nonce] of nonces.entries()) await receive("ack", { nonce, seq: index + 1 });
  assert.deepEqual(await results, [1, 2, 3]);
  assert.deepEqual(
    sent("send").map(({ follows }) => follows),
    [undefined, nonces[0], nonces[1], undefined, undefined],
  );
  t.mock.timers.setTime(Date.now() + 60_000);
  for (const text of numbers(2)) channel.send(text);
  assert.equal(sent("send").length, 7);
});

for (const [name, write, count] of [
  ["a change", (channel) => channel.react(1, "x"), 1],
  ["a transaction", (channel) => channel.transact({ add: { n: 1 } }), 1],
  ["a key that may be stored already", (channel) => channel.send("x", { key: "b" }), 2],
  ["a repeated key", (channel) => channel.send("x", { key: "a" }), 1],
  ["a send that follows another one", (channel) => channel.send("x", { follows: "other" }), 1],
  ["a send that follows its predecessor", (channel) => channel.send("x", { follows: "a" }), 3],
]) {
  it(`with ${name} in the middle, ${count} of three writes are in flight`, async (t) => {
    const { join, sockets } = await scripted(t);
    const channel = await join({}, "1");
    channel.send("first", { key: "a" });
    write(channel);
    channel.send("last");
    assert.equal(sockets[0].sent.filter(({ type }) => type !== "join").length, count);
  });
}

it("an oversized send behind others fails alone", async (t) => {
  const { join, close, tick, hello, joined, receive, sent } = await scripted(t);
  const channel = await join({}, "0");
  const results = Promise.all(["a", "b".repeat(70_000), "c"].map((text) => outcomeOf(channel.send(text))));
  close(1009);
  await tick(1000);
  await hello();
  await joined(0, "0");
  for (const seq of [1, 2]) await receive("ack", { nonce: sent("send")[seq - 1].nonce, seq });
  assert.deepEqual(
    [await results, texts(sent("send"))],
    [
      [1, "status 413", 2],
      ["a", "c"],
    ],
  );
});

const SEED = Number(process.env.SEED || 1);

it(`random rejections, lost acks and disconnects keep the order (replay with SEED=${SEED})`, async (t) => {
  let state = SEED % (2 ** 31 - 1) || 1;
  const chance = (percent) => {
    state = (state * 48_271) % (2 ** 31 - 1);
    return state % 100 < percent;
  };
  const { join, receive, sent, sockets, tick, hello, joined, accord } = await scripted(t, {
    pingMs: 86_400_000,
    timeoutMs: 86_400_000,
  });
  const channel = await join({}, "0");
  const isBad = (text) => Number(text) % 37 === 5;
  const stored = [];
  const seqOf = (nonce) => stored.findIndex((frame) => frame.nonce === nonce) + 1;
  const execute = (frame) => {
    const { nonce, follows, message } = frame;
    if (isBad(message)) return { nonce, status: 400 };
    if (chance(3)) return { nonce, status: 429 };
    if (!seqOf(nonce) && follows && !seqOf(follows))
      return { nonce, status: 409, problem: "/problems/not-stored" };
    if (!seqOf(nonce)) stored.push(frame);
    return chance(3)
      ? { nonce, status: 503, problem: "/problems/outcome-unknown" }
      : { nonce, seq: seqOf(nonce) };
  };
  const results = Promise.all(numbers(600).map((text) => outcomeOf(channel.send(text))));
  for (let rounds = 0; channel.state.pending.length > 0; rounds++) {
    assert.ok(rounds < 5_000, "sending makes progress");
    if (!accord.state.node) {
      await tick(15_000);
      await hello();
      await joined(0, "0");
    }
    const socket = sockets.at(-1);
    const answers = sent("send").map(execute);
    socket.sent = [];
    if (chance(5)) {
      socket.onclose({ code: 1006 });
      continue;
    }
    // A rejection may overtake earlier acks.
    if (chance(50)) answers.sort((a, b) => Boolean(b.status) - Boolean(a.status));
    for (const answer of answers) await receive(answer.status ? "error" : "ack", answer);
    if (answers.length === 0) await tick(15_000);
  }
  const good = numbers(600).filter((text) => !isBad(text));
  assert.deepEqual(texts(stored), good);
  assert.deepEqual(
    await results,
    numbers(600).map((text) => (isBad(text) ? "status 400" : good.indexOf(text) + 1)),
  );
});

describe("a real node", () => {
  let cluster;
  before(async () => {
    cluster = await startCluster({ size: 1, config: "[rates]\nuser_messages_per_second = 50" });
  });
  after(() => cluster?.stop());

  it("gets at least 20 sends per round trip", async (t) => {
    const target = await cluster.channel();
    let [inFlight, roundTrips, held] = [0, 0, []];
    // The link holds all frames of the node until each send has its ack, which makes one round trip.
    const { WebSocket } = globalThis;
    t.after(() => Object.assign(globalThis, { WebSocket }));
    globalThis.WebSocket = class extends WebSocket {
      send(text) {
        if (JSON.parse(text).type === "send") inFlight++;
        super.send(text);
      }
      set onmessage(listener) {
        super.onmessage = (event) => {
          held.push(event);
          const isAck = JSON.parse(event.data).type === "ack";
          if (isAck && --inFlight === 0) roundTrips++;
          if (inFlight === 0) for (const frame of held.splice(0)) listener?.(frame);
        };
      }
    };
    const accord = connect(t, cluster.urls, { username: "sample-a" });
    const channel = await joined(accord.channel(target.server, target.id));
    await Promise.all(numbers(140).map((text) => channel.send(text)));
    assert.ok(roundTrips > 0 && 140 / roundTrips >= 20, `${roundTrips} round trips`);
    assert.deepEqual(texts(await cluster.messages(target)), numbers(140));
  });

  it("stores sends in order through its rate limit and its rejections", async (t) => {
    const target = await cluster.channel();
    const channel = connect(t, cluster.urls, { username: "sample-b" }).channel(target.server, target.id);
    const bad = { 7: ["x".repeat(20_000)], 40: ["x", { thread: 9999 }], 90: ["x".repeat(70_000)] };
    const results = await Promise.all(
      numbers(220).map((text) => outcomeOf(channel.send(...(bad[text] ?? [text])))),
    );
    assert.deepEqual(
      results.filter((result) => typeof result === "string"),
      ["status 400", "status 404", "status 413"],
    );
    assert.deepEqual(
      texts(await cluster.messages(target)),
      numbers(220).filter((text) => !bad[text]),
    );
  });
});
