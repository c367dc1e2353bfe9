// One node with tokens and rate limits: changes, threads, streams, search, retention and deletion.

import assert from "node:assert/strict";
import { after, before, describe } from "node:test";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { it, slow } from "./support/tiers.js";
import { until } from "./support/until.js";
import { read, texts } from "./support/world.js";

const never = new Promise(() => {});

describe("messages that change", () => {
  let cluster;
  before(async () => {
    cluster = await startCluster({ size: 1, tokens: true });
  });
  after(() => cluster?.stop());

  const client = (t, user, allow) => connect(t, cluster.urls, { token: cluster.token(user, { allow }) });
  const admin = (t) => client(t, "sample-admin", ["read", "write", "manage", "impersonate"]);
  const open = (accord, { server, id }, options) => joined(accord.channel(server, id, options));
  /** Two users in a new channel. */
  async function pair(t) {
    const target = await cluster.channel();
    return [await open(client(t, "sample-a"), target), await open(client(t, "sample-b"), target), target];
  }
  const current = async (channel) => (await channel.request("/messages")).reverse();

  it("are edited, reacted to and deleted, and `message` fires once", async (t) => {
    const [a, b, target] = await pair(t);
    const [seen, changes] = [[], []];
    b.on("message", ({ message }) => seen.push(message));
    b.on("change", ({ type }) => changes.push(type));
    const { seq, data } = await a.send("first", { data: { n: 1 } });
    assert.deepEqual(data, { n: 1 });
    await a.edit(seq, "second");
    await Promise.all([
      a.react(seq, "👍"),
      b.react(seq, "👍"),
      b.react(seq, "a/b"),
      b.react(seq, "👍", false),
    ]);
    for (const channel of [a, b]) await becomes(() => channel.state.messages, await current(channel));
    assert.deepEqual([b.state.messages[0].message, b.state.messages[0].data], ["second", { n: 1 }]);
    assert.deepEqual(b.state.messages[0].reactions, [
      { key: "👍", count: 1, me: false },
      { key: "a/b", count: 1, me: true },
    ]);

    await assert.rejects(b.edit(seq, "foreign"), { status: 403 });
    await assert.rejects(b.delete(seq), { status: 403 });
    await assert.rejects(b.react(9, "👍"), { status: 404 });
    await a.edit(seq, { data: null });
    await becomes(() => b.state.messages, [await b.get(seq)]);
    const { pos } = await (await open(admin(t), target)).delete(seq);
    await assert.rejects(a.edit(seq, "late"), { problem: "/problems/message-deleted" });
    await becomes(() => [b.state.messages, b.state.pos], [await current(b), pos]);
    assert.deepEqual(seen, ["first"]);
    assert.deepEqual(changes, ["edited", ...Array(4).fill("reaction"), "edited", "deleted"]);
  });

  it("arrive after a stored position", async (t) => {
    const [a, b] = await pair(t);
    await a.send("one");
    const { pos } = await a.edit(1, "two");
    await becomes(() => b.state.pos, pos);
    b.leave();
    await a.edit(1, "three");
    const resumed = client(t, "sample-b").channel(b.server, b.id, { after: b.state.pos, era: b.state.era });
    const change = await new Promise((resolve) => resumed.on("change", resolve));
    assert.deepEqual([change.pos, change.message], ["1.2", "three"]);
  });

  it("show in a thread whose root is not loaded", async (t) => {
    const [a, , target] = await pair(t);
    await a.send("root");
    await a.send("one", { thread: 1 });
    const { server, id } = target;
    const reader = client(t, "sample-c").channel(server, id);
    const [thread, unknown] = [reader.thread(1), reader.thread(99)];
    await until("the thread", () => thread.state.status === "ready");
    await a.schedule("two", new Date(), { thread: 1, data: { n: 2 } });
    await Promise.all([a.edit(1, "edited root"), a.delete(2)]);
    await until("the scheduled reply", () => thread.state.replies.length === 2);
    await becomes(() => [thread.state.root, ...thread.state.replies], await current(reader));
    assert.deepEqual(thread.state.root.replies, { count: 2, last_seq: 3, visible: 1 });
    await assert.rejects(a.send("nested", { thread: 2 }), { status: 400 });
    await becomes(() => unknown.state.error?.status, 404);
  });

  it("are sent only if their condition holds", async (t) => {
    const [a, b, target] = await pair(t);
    const first = await a.send("mine", { ifMatch: 0, data: { n: 1 } });
    assert.deepEqual([first.seq, first.data], [1, { n: 1 }]);
    await assert.rejects(b.send("mine too", { ifMatch: 0 }), { status: 412, head: 1 });
    await assert.rejects(a.send("orphan", { follows: "step-1" }), { problem: "/problems/not-stored" });
    await Promise.all([a.send("1", { key: "step-1" }), a.send("2", { follows: "step-1" })]);
    assert.equal((await a.send("1", { key: "step-1" })).seq, 2);
    const { timestamp } = await a.get(3);
    assert.equal((await (await open(admin(t), target)).send("3", { timestamp })).timestamp, timestamp);
    assert.deepEqual(texts(await current(a)), ["mine", "1", "2", "3"]);
  });

  it("are found page by page, in their current form", async (t) => {
    const [a] = await pair(t);
    for (const text of ["Red fox", "red hen", "a FOX, red", "red fox too", "fox"]) await a.send(text);
    await Promise.all([a.delete(4), a.edit(5, "fox & red")]);
    const first = await a.search("fox red", { limit: 2 });
    const second = await a.search("fox red", { before: first.next });
    assert.deepEqual(
      [texts(first.messages), texts(second.messages), second.next],
      [["fox & red", "a FOX, red"], ["Red fox"], undefined],
    );
  });

  it("run API.md's examples as printed", async (t) => {
    const [general] = await pair(t);
    const [text] = read("API.md").split("## Private channels");
    const examples = [...text.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
    const run = new (async () => {}).constructor("general", "console", examples.join(""));
    await run(general, { log() {} });
    assert.deepEqual(texts(await current(general)), [
      "Lunch at one?",
      "",
      "The answer is 42.",
      "Piece by piece",
    ]);
  });

  slow("stream exactly once through the rate limit", async (t) => {
    const [a, b] = await pair(t);
    // The two streams exceed the burst of 600 appends, since a full append cannot be combined with the next.
    const tokens = Array.from({ length: 400 }, (_, index) => `${index} `.padEnd(1024, "."));
    const results = await Promise.all([a.stream(tokens), a.stream(tokens, { data: { n: 1 } })]);
    assert.deepEqual(texts(results), Array(2).fill(tokens.join("")));
    assert.deepEqual(await current(b), results);
    await becomes(() => b.state.messages, results);
  });

  it("stop streaming for the reader, the writer, a signal, a failing source and a deletion", async (t) => {
    const [a, b] = await pair(t);
    const question = await b.send("Why?");
    async function* tokens(then) {
      yield "Because";
      await then();
    }
    const shown = (seq) => until("the text", () => b.state.messages[seq - 1]?.message === "Because");

    const answered = a.stream(
      tokens(() => never),
      { replyTo: question.id },
    );
    await shown(2);
    assert.deepEqual(await b.stop(2), await answered);

    const stream = a.stream();
    stream.write("Because");
    await stream.stop();

    const controller = new AbortController();
    const aborted = a.stream(
      tokens(() => never),
      { signal: controller.signal },
    );
    await shown(4);
    await assert.rejects(b.stop(4), { status: 403 });
    controller.abort();
    await aborted;

    await assert.rejects(a.stream(tokens(() => Promise.reject(new Error("no model")))), /no model/);
    const stored = await current(b);
    assert.deepEqual(
      stored.slice(1).map(({ message, interrupted, streaming }) => [message, interrupted, streaming]),
      Array(4).fill(["Because", true, undefined]),
    );
    await becomes(() => b.state.messages, stored);

    const deleted = assert.rejects(a.stream(tokens(() => never)), { problem: "/problems/message-deleted" });
    await shown(6);
    await a.delete(6);
    await deleted;
  });

  it("leave with retention, and a late reader continues at the oldest", async (t) => {
    const [a, b, target] = await pair(t);
    const { server, id } = target;
    for (const text of "abcde") await a.send(text);
    const manager = admin(t);
    await manager.updateServer(server, { retention: { max_messages: 2 } });
    assert.deepEqual((await manager.getChannel(server, id)).effective_retention, { max_messages: 2 });
    await becomes(() => [texts(b.state.messages), b.state.hasOlder], [["d", "e"], false]);

    for (const [options, expected] of [
      [{ after: 0 }, []],
      [{ history: 10 }, []],
      [{ after: 1 }, [4]],
      [{ after: 1, history: 10 }, [4]],
    ]) {
      const late = client(t, "sample-c").channel(server, id, options);
      const [gaps, seen] = [[], []];
      late.on("gap", ({ oldest }) => gaps.push(oldest));
      late.on("message", ({ message }) => seen.push(message));
      await becomes(() => [gaps, seen], [expected, ["d", "e"]]);
      assert.deepEqual([await late.loadOlder(), late.state.hasOlder], [[], false]);
    }
    await assert.rejects(a.get(1), { status: 410, oldest: 4 });
  });

  it("are rejected without a retry while the server is full", async (t) => {
    const manager = admin(t);
    const server = (await manager.createServer("Sample quota")).id;
    const channel = manager.channel(server, (await manager.createChannel(server, "full")).id);
    await channel.send("first");
    const quota = { stored_bytes: 1 };
    assert.deepEqual((await manager.updateServer(server, { quota })).quota, quota);
    for (const write of [() => channel.send("second"), () => channel.react(1, "up")]) {
      await assert.rejects(write, { status: 413, problem: "/problems/quota-exceeded" });
    }
    assert.equal((await manager.getUsage(server)).messages, 1);
    assert.equal((await manager.updateServer(server, { quota: null })).quota, undefined);
  });

  it("stay in their thread when a previewed retention removes its root", async (t) => {
    const [a, b, { server, id }] = await pair(t);
    await a.send("root");
    await a.send("one", { thread: 1 });
    const [manager, retention, early] = [admin(t), { max_messages: 1 }, a.thread(1)];
    await becomes(() => early.state.root?.message, "root");
    assert.equal((await manager.previewRetention(server, id, retention)).messages_removed, 1);
    assert.equal((await manager.getChannel(server, id)).retention, undefined);
    await manager.updateChannel(server, id, { retention });
    await becomes(() => [early.state.root, texts(early.state.replies)], [undefined, ["one"]]);
    const late = b.thread(1);
    await a.send("two", { thread: 1 });
    for (const thread of [early, late]) await becomes(() => texts(thread.state.replies), ["two"]);
    await a.send("elsewhere");
    await becomes(() => early.state.error?.status, 410);
  });

  it("end with their channel or server", async (t) => {
    const [a, b, { server, id }] = await pair(t);
    const manager = admin(t);
    const change = { name: "renamed", topic: "Lunch", data: { n: 1 } };
    assert.deepEqual(await manager.updateChannel(server, id, change), { id, server_id: server, ...change });
    await assert.rejects(client(t, "sample-a").deleteChannel(server, id), { status: 403 });
    const stream = a.stream();
    const thread = b.thread((await stream.opened).seq);
    await manager.deleteChannel(server, id);
    await assert.rejects(stream.end("late"), { status: 404 });
    await becomes(
      () => [b.state.status, b.state.error?.status, thread.state.status],
      ["closed", 404, "closed"],
    );
    await assert.rejects(b.send("late"), { status: 404 });

    assert.equal((await manager.getServer(server)).name, "Sample server");
    await manager.deleteServer(server);
    await assert.rejects(manager.getServer(server), { status: 404 });
    assert.equal(manager.state.status, "connected");
  });
});
