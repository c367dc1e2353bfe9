// Key-value state and signals: rare orders of frames against scripted nodes, and then a real cluster.

import assert from "node:assert/strict";
import { after, before, describe } from "node:test";
import { becomes, connect } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { ID, scripted } from "./support/scripted.js";
import { it, slow } from "./support/tiers.js";
import { until } from "./support/until.js";
import { read, texts } from "./support/world.js";

const snapshot = (pos, updated, set) => {
  const versions = Object.fromEntries(Object.keys(set).map((key) => [key, updated]));
  return { pos, updated, set, versions, deleted: [], snapshot: true };
};

it("a snapshot hides the frames that it includes, and only the first join asks for it", async (t) => {
  const { join, receive, reconnect, sent } = await scripted(t);
  const channel = await join({ state: true }, "0");
  assert.deepEqual([sent("join")[0].state, channel.isCaughtUp], [true, false]);
  await receive("state", snapshot("0", "0.2", { a: 2, b: 2 }));
  const first = channel.values;
  await receive("state", { pos: "0.1", set: { a: 1 }, deleted: ["b"] });
  assert.deepEqual([channel.values === first, channel.state.pos, channel.isCaughtUp], [true, "0.1", true]);
  await reconnect("0.3");
  assert.deepEqual([sent("join")[0].state, sent("join")[0].after], [undefined, "0.1"]);
  await receive("state", { pos: "0.2", set: { a: 9 }, deleted: [] });
  await receive("state", { pos: "0.3", set: { c: 3 }, deleted: ["b"] });
  assert.deepEqual(
    [first, channel.values, channel.versions].map((object) => ({ ...object })),
    [
      { a: 2, b: 2 },
      { a: 2, c: 3 },
      { a: "0.2", c: "0.3" },
    ],
  );
});

it("a later snapshot replaces the state, unasked or after a recovery", async (t) => {
  const { join, joined, receive, sent, tick } = await scripted(t);
  const channel = await join({ state: true }, "5");
  const deleted = [];
  channel.on("values", (change) => deleted.push(change.deleted));
  await receive("state", snapshot("5", "5", { a: 1, b: 1 }));
  await receive("state", snapshot("5", "9", { b: 2 }));
  await receive("left", { status: 410, problem: "/problems/era-changed" });
  await tick(1000);
  assert.equal(sent("join")[1].state, true);
  await joined(2, "2");
  await receive("state", snapshot("2", "2", {}));
  await receive("state", { pos: "2.1", set: { c: 1 }, deleted: [] });
  assert.deepEqual([deleted, { ...channel.values }], [[[], ["a"], ["b"], []], { c: 1 }]);
});

it("a replayed change tells that later ones complete it", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join({ state: true }, "0");
  const flags = [];
  channel.on("values", ({ partial }) => flags.push(partial));
  await receive("state", snapshot("0", "0", {}));
  await receive("state", { pos: "0.1", set: { a: 1 }, deleted: [], partial: true });
  await receive("state", { pos: "0.2", set: { b: 1 }, deleted: [] });
  assert.deepEqual(flags, [undefined, true, undefined]);
});

it("a replay has not caught up while the state shows part of a transaction", async (t) => {
  const { join, receive, reconnect } = await scripted(t);
  const channel = await join({ state: true }, "0");
  await receive("state", snapshot("0", "0", { a: 5, b: 5 }));
  await reconnect("0.1");
  // A transaction after the join has overwritten `b`, so the replay omits it.
  await receive("state", { pos: "0.1", set: { a: 4 }, deleted: [], partial: true });
  assert.equal(channel.isCaughtUp, false);
  await reconnect("0.2");
  await receive("state", { pos: "0.2", set: { b: 6 }, deleted: [] });
  assert.equal(channel.isCaughtUp, true);
});

it("a version from before a recovery is never sent", async (t) => {
  const { accord, hello, receive, sent, tick } = await scripted(t);
  const channel = accord.channel(ID, ID, { state: true });
  const joined = (era) => receive("joined", { seq: 0, pos: "0.1", era, count: 0, users: [] });
  const increment = () =>
    channel.transact({ if: { n: channel.versions.n }, set: { n: channel.values.n + 1 } });
  const statuses = [];
  await hello();
  await joined("0-0");
  await receive("state", snapshot("0.1", "0.1", { n: 1 }));
  await receive("left", { status: 410, problem: "/problems/era-changed" });
  increment().catch(({ status }) => statuses.push(status));
  await tick(1000);
  await joined("0-1");
  increment().catch(({ status }) => statuses.push(status));
  // This condition means the same in every era.
  channel.transact({ if: { m: null }, set: { m: 0 } });
  await receive("state", snapshot("0.1", "0.1", { n: 7 }));
  increment();
  await receive("ack", { nonce: sent("transact")[0].nonce, pos: "0.2", sums: {} });
  assert.deepEqual(
    [statuses, sent("transact").map(({ set }) => set)],
    [
      [410, 410],
      [{ m: 0 }, { n: 8 }],
    ],
  );
});

it("a snapshot that takes longer than the timeout gets more time in the next attempt", async (t) => {
  const { accord, join, hello, joined, receive, tick } = await scripted(t);
  const stayConnected = async (seconds) => {
    for (let count = 0; count < 2 * seconds && accord.state.node; count++) await tick(500);
    return Boolean(accord.state.node);
  };
  const channel = await join({ state: true }, "0");
  for (const [seconds, expected] of [
    [8, false],
    [60, false],
    [60, true],
  ]) {
    if (!accord.state.node) {
      await tick(1000);
      await hello();
      await joined(0, "0");
    }
    assert.equal(await stayConnected(seconds), expected);
  }
  await receive("state", snapshot("0", "0", { a: 1 }));
  assert.deepEqual([channel.isCaughtUp, await stayConnected(8)], [true, false]);
});

it("`__proto__` is an ordinary key", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join({ state: true }, "0");
  const set = JSON.parse('{"__proto__":{"x":1}}');
  await receive("state", snapshot("0", "0", set));
  assert.deepEqual(Object.entries(channel.values), Object.entries(set));
  await receive("state", { pos: "0.1", set, deleted: [] });
  channel.transact({ set });
  assert.deepEqual(
    [Object.entries(channel.versions), sent("transact")[0].set],
    [[["__proto__", "0.1"]], set],
  );
});

it("an older node has the empty state", async (t) => {
  const { answers, join, receive, reconnect, sent, tick } = await scripted(t);
  const channel = await join({ state: true }, "0");
  answers.push(...[1, 2, 3].map(() => Response.json({ type: "/problems/not-found" }, { status: 404 })));
  await tick(1000);
  assert.equal(channel.isCaughtUp, true);
  await assert.rejects(channel.readState(), { status: 501 });
  const rejected = assert.rejects(channel.transact({ set: { a: 1 } }), { status: 501 });
  await receive("error", { nonce: sent("transact")[0].nonce, status: 400 });
  await rejected;
  await reconnect("0");
  assert.equal(sent("join")[0].state, true);
});

it("a transaction is repeated unchanged, and a failed condition leaves no doubt", async (t) => {
  const { join, receive, reconnect, sent } = await scripted(t);
  const channel = await join({}, "0");
  const value = [1];
  const failed = channel.transact({ if: { a: undefined }, set: { a: value } }).catch((error) => error);
  value.push(2);
  const [frame] = sent("transact");
  await reconnect("0");
  assert.deepEqual([sent("transact"), frame.if, frame.set], [[frame], { a: null }, { a: [1] }]);
  const versions = { a: "0.1" };
  await receive("error", {
    nonce: frame.nonce,
    status: 412,
    problem: "/problems/version-mismatch",
    versions,
  });
  assert.deepEqual([(await failed).versions, (await failed).key], [versions, undefined]);
});

it("a full state leaves no doubt either", async (t) => {
  const { join, receive, reconnect, sent } = await scripted(t);
  const channel = await join({}, "0");
  const failed = channel.transact({ set: { a: 1 } }).catch((error) => error);
  await reconnect("0");
  await receive("error", { nonce: sent("transact")[0].nonce, status: 413, problem: "/problems/state-full" });
  assert.equal((await failed).key, undefined);
});

/** Acknowledges each write, one after the other, and returns their `set`s or texts. */
async function acknowledgeAll({ sockets, receive }) {
  const writes = () => sockets.at(-1).sent.filter(({ type }) => type === "transact" || type === "send");
  for (let index = 0; index < writes().length; index++)
    await receive("ack", { nonce: writes()[index].nonce, pos: `0.${index + 1}`, seq: 9, sums: {} });
  return writes().map(({ set, message }) => set ?? message);
}

it("waiting transactions that overwrite each other are merged, and share a result", async (t) => {
  const script = await scripted(t);
  const channel = await script.join({}, "0");
  const results = [];
  for (let n = 1; n <= 2_000; n++)
    for (const key of ["x", "y"]) results.push(channel.transact({ set: { [key]: n } }));
  channel.send("done");
  channel.transact({ set: { x: 0 } });
  assert.deepEqual(await acknowledgeAll(script), [{ x: 1 }, { x: 2_000, y: 2_000 }, "done", { x: 0 }]);
  assert.deepEqual([...new Set((await Promise.all(results)).map(({ pos }) => pos))], ["0.1", "0.2"]);
});

const manyKeys = Object.fromEntries(Array.from({ length: 128 }, (_, index) => [index, 0]));

for (const [what, second, options] of [
  ["other keys", { set: { b: 2 } }],
  ["a condition", { if: { a: null }, set: { a: 2 } }],
  ["an addition", { set: { a: 2 }, add: { n: 1 } }],
  ["a deletion", { set: { a: 2 }, delete: ["c"] }],
  ["a message", { set: { a: 2 }, message: "text" }],
  ["a key", { set: { a: 2 } }, { key: "sample" }],
  ["a manager's key", { set: { a: 2, _b: 2 } }],
  ["too many keys", { set: { a: 2, ...manyKeys } }],
  ["too many bytes", { set: { a: 2, b: "é".repeat(30_000) } }],
]) {
  it(`a transaction with ${what} is not merged`, async (t) => {
    const script = await scripted(t);
    const channel = script.accord.channel(ID, ID);
    channel.transact({ set: { a: 1 } });
    channel.transact(second, options);
    channel.transact({ set: what === "other keys" ? { c: 3 } : { a: 3 } });
    await script.hello();
    await script.joined(0, "0");
    assert.equal((await acknowledgeAll(script)).length, 3);
  });
}

it("a plain write shows until its change arrives or it fails", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join({ state: true }, "0");
  const shown = () => ({ ...channel.optimisticValues });
  const answer = (type, fields) => receive(type, { nonce: sent("transact").at(-1).nonce, ...fields });
  await receive("state", snapshot("0", "0", { a: 0, b: 0 }));
  channel.transact({ set: { a: 1 }, delete: ["b"] });
  assert.deepEqual([shown(), { ...channel.values }], [{ a: 1 }, { a: 0, b: 0 }]);
  await answer("ack", { pos: "0.2" });
  await receive("state", { pos: "0.1", set: { a: "earlier", c: 0 }, deleted: [] });
  assert.deepEqual(shown(), { a: 1, c: 0 });
  await receive("state", { pos: "0.2", set: { a: 1 }, deleted: ["b"] });
  assert.equal(channel.optimisticValues, channel.values);

  const refused = assert.rejects(channel.transact({ set: { a: 2 } }), { status: 403 });
  channel.transact({ if: { c: "0.1" }, set: { c: 1 } });
  assert.deepEqual(shown(), { a: 2, c: 0 });
  await answer("error", { status: 403 });
  await refused;
  assert.deepEqual(shown(), { a: 1, c: 0 });
});

it("bad transactions and signals are rejected before they are sent", async (t) => {
  const { accord, sent } = await scripted(t);
  const channel = accord.channel(ID, ID);
  for (const transaction of [
    undefined,
    { iff: {} },
    { if: { a: 1 } },
    { set: { a: undefined } },
    { set: new Map([["a", 1]]) },
    { set: { "\ud83d": 1 } },
    { add: { a: 0.5 } },
    { delete: "a" },
    { message: { message: 1 } },
  ])
    await assert.rejects(channel.transact(transaction), TypeError);
  for (const data of [undefined, "é".repeat(1024)]) assert.throws(() => channel.signal(data), TypeError);
  channel.signal("offline");
  assert.deepEqual(sent("signal"), []);
});

describe("three nodes", () => {
  let cluster;
  before(async () => {
    cluster = await startCluster();
  });
  after(() => cluster?.stop());

  /** A channel whose client starts at node `index`. */
  async function open(t, { server, id }, index, options = { state: true }) {
    const urls = [...cluster.urls.slice(index), ...cluster.urls.slice(0, index)];
    const channel = connect(t, urls, { username: `sample-${index}` }).channel(server, id, options);
    await channel.whenCaughtUp();
    return channel;
  }

  it("share transactions, whatever the keys are called", async (t) => {
    const target = await cluster.channel();
    const [a, b] = [await open(t, target, 0), await open(t, target, 1)];
    const set = JSON.parse('{"constructor":null,"gone":1,"ü/&":{"x":[1]}}');
    const { pos, sums, message } = await a.transact({ set, add: { n: 2 }, message: "moved" });
    assert.deepEqual([pos, sums.n, message.message], ["1.1", 2, "moved"]);
    await assert.rejects(b.transact({ if: { n: null }, set: { n: 0 } }), {
      status: 412,
      versions: { n: pos },
    });
    await assert.rejects(b.transact({ add: { constructor: 1 } }), { status: 409 });
    await b.transact({ if: { n: pos }, delete: ["gone"] });
    for (const channel of [a, b, await open(t, target, 2)]) {
      await becomes(() => ({ ...channel.values }), { constructor: null, "ü/&": { x: [1] }, n: 2 });
      assert.deepEqual([channel.versions.n, channel.values.toString], [pos, undefined]);
    }
    const { values } = await a.readState({ prefix: "ü/&" });
    assert.deepEqual({ ...values }, { "ü/&": { value: { x: [1] }, version: pos } });
    assert.deepEqual(texts(b.state.messages), ["moved"]);
  });

  it("give the state to a second holder", async (t) => {
    const { server, id } = await cluster.channel();
    const accord = connect(t, cluster.urls, { username: "sample-a" });
    const channel = accord.channel(server, id);
    await channel.transact({ set: { a: 1 }, message: "once" });
    const sending = channel.send("meanwhile");
    await accord.channel(server, id, { state: true }).whenCaughtUp();
    assert.deepEqual({ ...channel.values }, { a: 1 });
    await sending;
    await becomes(() => texts(channel.state.messages), ["once", "meanwhile"]);
  });

  it("deliver a signal to the others", async (t) => {
    const target = await cluster.channel();
    const [a, b] = [await open(t, target, 0, {}), await open(t, target, 1, {})];
    const [own, received] = [[], []];
    a.on("signal", (signal) => own.push(signal));
    b.on("signal", (signal) => received.push(signal));
    const { username, session, data } = await until("a signal", () => a.signal({ x: 1 }) ?? received[0]);
    assert.deepEqual([username, typeof session, data, own], ["sample-0", "string", { x: 1 }, []]);
  });

  it("run API.md's example", async (t) => {
    const { server, id } = await cluster.channel();
    const [, example] = read("API.md").match(/## State and signals\n.*?```js\n(.*?)```/s);
    const accord = connect(t, cluster.urls, { username: "sample-a" });
    const AsyncFunction = (async () => {}).constructor;
    const run = new AsyncFunction("accord", "server", "id", "console", `${example}; return game;`);
    const game = await run(accord, { id: server }, id, { log() {} });
    await becomes(() => ({ ...game.values }), { seat: "sample-user", players: 1 });
  });

  slow("apply each addition once through the loss of each node", async (t) => {
    const target = await cluster.channel();
    const channels = [await open(t, target, 0), await open(t, target, 1)];
    const sums = [];
    let isDone = false;
    const writers = channels.map(async (channel) => {
      while (!isDone) sums.push((await channel.transact({ add: { n: 1 } })).sums.n);
    });
    for (const node of cluster.nodes) {
      await node.kill();
      const count = sums.length;
      await until("further additions", () => sums.length > count + 10);
      await node.start();
    }
    isDone = true;
    await Promise.all(writers);
    assert.ok(sums.sort((a, b) => a - b).every((sum, index) => sum === index + 1));
    for (const channel of channels) await becomes(() => channel.values.n, sums.length);
  });
});
