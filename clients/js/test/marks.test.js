// The list of memberships and the read marks, against scripted sockets and responses.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ID, page, scripted } from "./support/scripted.js";

const OTHER = ID.replace(/a$/, "b");
const item = (fields) => ({ id: ID, server_id: ID, name: "a", head: 5, read_seq: 2, unread: 3, ...fields });
const refusal = (status) => Response.json({ message: "scripted" }, { status });
const done = () => new Response(null, { status: 204 });
const counts = ({ state }) => state.channels.map(({ head, read_seq, unread }) => [head, read_seq, unread]);
const marks = (script) =>
  script
    .requests()
    .filter(({ method }) => method === "PUT")
    .map(({ body }) => JSON.parse(body).seq);

/** Returns a list whose socket has `me=true`, but no `hello` yet. */
async function follow(script) {
  const list = script.accord.memberships();
  script.close(1006);
  await script.tick(1000);
  assert.match(script.sockets.at(-1).url, /me=true/);
  return list;
}

async function post(script, channel, seq) {
  const sent = channel.send("text");
  await script.receive("ack", { nonce: script.sent("send").at(-1).nonce, seq, message: "text" });
  return sent;
}

test("frames that overtake the list are applied to it", async (t) => {
  const script = await scripted(t);
  const list = await follow(script);
  let answer;
  script.answers.push(
    new Promise((resolve) => {
      answer = resolve;
    }),
    page([item({ id: OTHER })]),
  );
  await script.hello();
  await script.receive("head", { seq: 9 });
  await script.receive("read", { seq: 1 });
  await script.receive("channel_removed", { channel: OTHER });
  answer(page([item()], undefined, "/api/me/channels?cursor=a.b&limit=1000"));
  await script.tick(0);
  assert.match(script.fetches()[1], /cursor=a\.b&username=sample-a/);
  assert.deepEqual([list.state.status, counts(list)], ["ready", [[9, 2, 7]]]);
  await script.receive("channel_added", item());
  assert.deepEqual(counts(list), [[9, 2, 7]]);
});

test("a joined channel's messages advance its head, also before it is listed", async (t) => {
  const script = await scripted(t);
  const list = await follow(script);
  script.answers.push(page([item()]));
  await script.hello();
  let redraws = 0;
  list.on("state", () => redraws++);
  await script.receive("joined", { seq: 7 });
  for (const seq of [6, 7, 8, 9]) await script.receive("message", { seq });
  await script.receive("message", { channel: OTHER, seq: 6 });
  await script.tick(500);
  assert.deepEqual([counts(list), redraws], [[[9, 2, 7]], 1]);
  await script.receive("channel_added", item({ id: OTHER }));
  assert.deepEqual(counts(list)[1], [6, 2, 4]);
});

test("a reconnect replaces the list, and retention's messages stay read", async (t) => {
  const script = await scripted(t);
  const list = await follow(script);
  script.answers.push(page([item(), item({ id: OTHER })]), page([item({ head: 4, read_seq: 0, unread: 1 })]));
  await script.hello();
  script.close(1006);
  await script.tick(1000);
  assert.deepEqual([list.state.status, list.state.channels.length], ["loading", 2]);
  await script.hello();
  await script.receive("head", { seq: 6 });
  assert.deepEqual(counts(list), [[6, 0, 3]]);
});

test("a connected client reconnects to the same node to follow its channels", async (t) => {
  const script = await scripted(t);
  await script.hello();
  script.answers.push(page([]), page([item()]));
  const list = script.accord.memberships();
  await script.tick(1000);
  await script.hello();
  assert.equal(
    script.sockets[1].url,
    "ws://one.invalid/api/connect?username=sample-a&me=true&joined_heads=false&heartbeats=true",
  );
  assert.deepEqual(counts(list), [[5, 2, 3]]);
});

for (const [status, code] of [
  [401, 4401],
  [501, 1006],
]) {
  test(`a node that refuses memberships with ${status} still serves the client`, async (t) => {
    const script = await scripted(t);
    const list = await follow(script);
    script.answers.push(refusal(status), refusal(status));
    script.close(code);
    await script.tick(1000);
    assert.doesNotMatch(script.sockets.at(-1).url, /me=true/);
    await script.hello();
    assert.deepEqual([script.accord.state.status, list.state.status], ["connected", "unavailable"]);
    assert.equal(list.state.error.status, status);
  });
}

test("marks are combined, retried, and shown at once", async (t) => {
  const script = await scripted(t);
  const list = await follow(script);
  script.answers.push(page([item({ head: 9, unread: 7 })]), done());
  await script.hello();
  const stored = [3, 4, 6, 5].map((seq) => script.accord.markRead(ID, ID, seq));
  assert.deepEqual(counts(list), [[9, 6, 3]]);
  // Each request tries both nodes three times.
  while (marks(script).length < 7) await script.tick(200);
  script.answers.push(done());
  while (script.answers.length > 0) await script.tick(200);
  await Promise.all(stored);
  assert.deepEqual(marks(script), [3, ...Array(7).fill(6)]);
});

const helloWithMarks = (script) =>
  script.receive("hello", { node: 1, username: "sample-a", features: ["read"] });
const frames = (script) => script.sent("read").map(({ seq }) => seq);
const respond = (script, type, fields) =>
  script.receive(type, { nonce: script.sent("read").at(-1).nonce, ...fields });

/** Lets time pass on a socket that stays alive. */
async function wait(script, ms) {
  for (let passed = 0; passed < ms; passed += 100) {
    await script.receive("pong");
    await script.tick(100);
  }
}

test("a channel has one unconfirmed mark on the socket, and later ones share the next", async (t) => {
  const script = await scripted(t);
  await helloWithMarks(script);
  const stored = [];
  for (const seq of [3, 4, 1000, 5]) script.accord.markRead(ID, ID, seq).then(() => stored.push(seq));
  await script.tick(2000);
  assert.deepEqual([frames(script), script.sent("ping"), stored], [[3], [], []]);
  const { nonce } = script.sent("read")[0];
  await respond(script, "read", { seq: 3 });
  await wait(script, 1000);
  await script.receive("read", { nonce, seq: 3 });
  assert.deepEqual([frames(script), stored], [[3, 1000], [3]]);
  await respond(script, "read", { seq: 9 });
  assert.deepEqual([stored, script.fetches()], [[3, 4, 1000, 5], []]);
});

test("a mark is resent after a reconnect, an overload and silence, but not after a refusal", async (t) => {
  const script = await scripted(t);
  await helloWithMarks(script);
  const refused = assert.rejects(script.accord.markRead(ID, ID, 3), { status: 403 });
  script.close(1006);
  await script.tick(1000);
  await helloWithMarks(script);
  await wait(script, 2000);
  assert.deepEqual([script.sockets.length, frames(script)], [2, [3]]);
  await respond(script, "error", { status: 503 });
  await wait(script, 2000);
  assert.deepEqual(frames(script), [3, 3]);
  await wait(script, 16_000);
  assert.deepEqual(frames(script), [3, 3, 3]);
  await respond(script, "error", { status: 403 });
  await refused;
  assert.deepEqual(marks(script), []);
});

for (const [when, interrupt] of [
  ["at the close", (script) => script.accord.close()],
  [
    "on an older node",
    async (script) => {
      script.close(1006);
      await script.tick(1000);
      await script.hello();
      await wait(script, 2000);
    },
  ],
]) {
  test(`an unconfirmed mark becomes a request ${when}`, async (t) => {
    const script = await scripted(t);
    await helloWithMarks(script);
    const stored = script.accord.markRead(ID, ID, 3);
    script.answers.push(done());
    await interrupt(script);
    await stored;
    assert.deepEqual(marks(script), [3]);
  });
}

test("a channel's mark names its era, and its refusal leaves the channel joined", async (t) => {
  const script = await scripted(t);
  const channel = script.accord.channel(ID, ID);
  await helloWithMarks(script);
  await script.receive("joined", { seq: 4, pos: "4", era: "1-2", count: 0, users: [] });
  const refused = assert.rejects(channel.markRead(), { status: 410 });
  assert.deepEqual([frames(script), script.sent("read")[0].era], [[4], "1-2"]);
  await respond(script, "error", { status: 410, problem: "/problems/era-changed" });
  await refused;
  assert.equal(channel.state.status, "joined");
});

async function reconnect(script) {
  const before = script.sockets.length;
  script.close(1006);
  while (script.sockets.length === before) await script.tick(100);
  await helloWithMarks(script);
}

test("a mark outlasts a long outage and many reconnects, as one frame per channel", async (t) => {
  const script = await scripted(t);
  await helloWithMarks(script);
  const stored = [script.accord.markRead(ID, ID, 3)];
  script.close(1006);
  for (let seq = 4; seq <= 600; seq++) {
    if (seq < 10) stored.push(script.accord.markRead(ID, ID, seq));
    await script.tick(1000);
  }
  for (let reconnects = 0; reconnects < 10; reconnects++) {
    await reconnect(script);
    await wait(script, 2000);
    assert.deepEqual(frames(script), [9]);
  }
  await respond(script, "read", { seq: 9 });
  await Promise.all(stored);
  assert.deepEqual(marks(script), []);
});

test("a mark is rejected after eight failures on one connection", async (t) => {
  const script = await scripted(t);
  await helloWithMarks(script);
  const refused = assert.rejects(script.accord.markRead(ID, ID, 3), { status: 503 });
  for (let attempt = 1; attempt <= 8; attempt++) {
    while (frames(script).length < attempt) await wait(script, 100);
    await respond(script, "error", { status: 503 });
  }
  await refused;
});

for (const [echoed, type, fields, expected] of [
  [0, "read", { seq: 4 }, ["with", "without"]],
  [1, "read", { seq: 4 }, ["with", "without"]],
  [1, "read", { seq: 3 }, ["without"]],
  [0, "read", { seq: 0 }, ["with", "without"]],
  [0, "error", { status: 410 }, ["with"]],
]) {
  test(`marks with and without an era: ${type} ${JSON.stringify(fields)} for mark ${echoed}`, async (t) => {
    const script = await scripted(t);
    const channel = script.accord.channel(ID, ID);
    await helloWithMarks(script);
    await script.receive("joined", { seq: 4, pos: "4", era: "1-2", count: 0, users: [] });
    const settled = [];
    const note = (name, promise) => promise.catch(() => {}).then(() => settled.push(name));
    note("with", channel.markRead());
    note("without", script.accord.markRead(ID, ID, 3));
    await wait(script, 1100);
    await script.receive(type, { nonce: script.sent("read")[echoed].nonce, ...fields });
    assert.deepEqual(settled.sort(), expected);
  });
}

/** Makes the client run in a page, and returns its end of the channel between tabs. */
function openTab(t) {
  const { BroadcastChannel } = globalThis;
  const tab = { posted: [], postMessage: (data) => tab.posted.push(data), close() {} };
  globalThis.document = new EventTarget();
  globalThis.BroadcastChannel = class {
    constructor() {
      // biome-ignore lint/correctness/noConstructorReturn: the test needs the instance
      return tab;
    }
  };
  t.after(() => Object.assign(globalThis, { BroadcastChannel, document: undefined }));
  return tab;
}

function setHidden(hidden) {
  document.hidden = hidden;
  document.dispatchEvent(new Event("visibilitychange"));
}

test("a page sends its ten newest waiting marks when it is hidden, and none when it is shown", async (t) => {
  openTab(t);
  const script = await scripted(t);
  await helloWithMarks(script);
  for (let seq = 1; seq <= 300; seq++)
    script.accord.markRead(ID, ID.slice(0, -3) + String(seq).padStart(3, "0"), seq);
  setHidden(false);
  assert.deepEqual(frames(script), [1]);
  setHidden(true);
  assert.deepEqual(frames(script), [1, 291, 292, 293, 294, 295, 296, 297, 298, 299, 300]);
});

test("a page shares its marks with its user's tabs", async (t) => {
  const tab = openTab(t);
  const script = await scripted(t);
  const list = await follow(script);
  script.answers.push(page([item({ head: 9, unread: 7 })]));
  await helloWithMarks(script);
  script.accord.markRead(ID, ID, 3);
  tab.onmessage({ data: { ...tab.posted[0], seq: 6 } });
  tab.onmessage({ data: { ...tab.posted[0], seq: 8, username: "sample-b" } });
  assert.deepEqual(counts(list), [[9, 6, 3]]);
});

test("a tab ignores a shared mark that may belong to another era", async (t) => {
  const tab = openTab(t);
  const script = await scripted(t);
  const list = await follow(script);
  const channel = script.accord.channel(ID, ID);
  script.answers.push(page([item({ head: 9, unread: 7 }), item({ id: OTHER, head: 9, unread: 7 })]));
  await helloWithMarks(script);
  await script.receive("joined", { seq: 9, pos: "9", era: "1-2", count: 0, users: [] });
  channel.markRead(3);
  script.close(1006);
  channel.markRead(3);
  const [joined, offline] = tab.posted;
  const share = (mark, fields) => tab.onmessage({ data: { ...mark, ...fields } });
  share(joined, { era: "1-1", seq: 50, head: 50 });
  share(offline, { id: OTHER, seq: 8 });
  assert.deepEqual(counts(list).flat(), [9, 3, 6, 9, 2, 7]);
  share(offline, { seq: 5 });
  share(joined, { id: OTHER, seq: 8 });
  assert.deepEqual(counts(list).flat(), [9, 5, 4, 9, 8, 1]);
});

test("a member's posts share marks, and the last one is sent at the close", async (t) => {
  const script = await scripted(t, { token: "sample" });
  const channel = await script.join({}, "0");
  script.answers.push(page([item()]), done(), done());
  for (let seq = 1; seq <= 20; seq++) await post(script, channel, seq);
  script.accord.close();
  await script.tick(0);
  assert.deepEqual([script.fetches().length, marks(script)], [3, [3, 20]]);
});

test("a post leaves the unread messages before it unread", async (t) => {
  const script = await scripted(t);
  const list = await follow(script);
  script.answers.push(page([item()]), done(), done());
  const channel = await script.join({}, "5");
  for (const seq of [6, 7]) await post(script, channel, seq);
  await script.tick(1000);
  assert.deepEqual([marks(script), counts(list)], [[], [[5, 2, 3]]]);
  // The user's own posts follow the messages that are now read.
  await script.accord.markRead(ID, ID, 5);
  await wait(script, 1100);
  assert.deepEqual([marks(script), counts(list)], [[5, 7], [[7, 7, 0]]]);
});

test("without a list, a post advances only a mark that directly precedes it", async (t) => {
  const script = await scripted(t, { token: "sample" });
  const channel = await script.join({}, "5");
  script.answers.push(page([item()]), done(), done());
  await post(script, channel, 6);
  await wait(script, 1100);
  assert.deepEqual(marks(script), []);
  await channel.markRead();
  await post(script, channel, 7);
  await post(script, channel, 9);
  await wait(script, 2200);
  assert.deepEqual(marks(script), [6, 7]);
});

for (const [who, options, answers] of [
  ["a user who is not a member", { token: "sample" }, [page([])]],
  ["a guest", {}, []],
  ["a user of an older cluster", { token: "sample" }, [refusal(404)]],
  ["a backend", { token: "acc_sample" }, []],
]) {
  test(`the posts of ${who} send no mark`, async (t) => {
    const script = await scripted(t, options);
    const channel = await script.join({}, "0");
    script.answers.push(...answers);
    for (let seq = 1; seq <= 3; seq++) assert.equal((await post(script, channel, seq)).seq, seq);
    await script.tick(2000);
    assert.deepEqual([script.fetches().length, marks(script)], [answers.length, []]);
  });
}

test("an older node is not asked for a private channel, which it would make public", async (t) => {
  const script = await scripted(t);
  script.answers.push(refusal(404));
  await assert.rejects(script.accord.createChannel(ID, "plans", { private: true }), { status: 501 });
  await assert.rejects(script.accord.createChannel(ID, "plans", { private: "yes" }), TypeError);
  await assert.rejects(script.accord.openDirect(ID, "bea"), TypeError);
  await assert.rejects(script.accord.removeMember(ID, ID, ".."), TypeError);
  assert.equal(script.fetches().length, 1);
});

test("a private channel moves away from a node without contact, and ends at a removal", async (t) => {
  const script = await scripted(t);
  const channel = await script.join({}, "0");
  await script.receive("left", { status: 503, message: "no leader" });
  await script.tick(500);
  await script.receive("error", { status: 503, message: "no leader", nonce: script.sent("join")[1].nonce });
  await script.tick(500);
  await script.hello();
  await script.joined(0, "0");
  assert.deepEqual([script.sockets.at(-1).host, channel.state.status], ["two.invalid", "joined"]);
  await script.receive("left", { status: 404, message: "no such channel" });
  assert.deepEqual([channel.state.status, channel.state.error.status], ["closed", 404]);
});
