// Positions and changes in rare orders, against scripted nodes and a mock clock.

import assert from "node:assert/strict";
import { it } from "node:test";
import { ID, memoryStorage, page, scripted } from "./support/scripted.js";

const texts = (messages) => messages.map(({ message }) => message);

it("an ack shows the message but does not move the cursor", async (t) => {
  const { join, receive, sent, reconnect } = await scripted(t);
  const channel = await join({}, "6");
  const events = [];
  for (const name of ["message", "update"]) channel.on(name, (m) => events.push(`${name} ${m.message}`));
  await receive("message", { seq: 7, pos: "7", message: "seven" });
  await receive("reaction", { seq: 1, pos: "7.2", key: "+", count: 1 });
  channel.send("eight");
  await receive("ack", { nonce: sent("send")[0].nonce, seq: 8, pos: "8", message: "eight" });
  assert.deepEqual([texts(channel.state.messages), channel.state.pos], [["seven", "eight"], "7.2"]);
  await reconnect("8.1");
  assert.equal(sent("join")[0].after, "7.2");
  await receive("edited", { seq: 7, pos: "7.3", message: "7" });
  await receive("message", { seq: 8, pos: "8", message: "8", updated: "8.1" });
  assert.deepEqual(events, ["message seven", "message eight", "update 7", "update 8"]);
});

it("a message ignores the changes and replies that it includes, and 3.10 follows 3.9", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join({}, "0");
  const changes = [];
  channel.on("change", ({ pos }) => changes.push(pos));
  const replies = { count: 1, last_seq: 2 };
  await receive("message", { seq: 1, message: "ab", streaming: true, updated: "3.9", replies });
  for (const seq of [2, 3]) await receive("message", { seq, thread: 1 });
  await receive("appended", { seq: 1, pos: "3.9", text: "b" });
  await receive("appended", { seq: 1, pos: "3.10", text: "c", end: true });
  assert.deepEqual(channel.state.messages[0], {
    seq: 1,
    message: "abc",
    updated: "3.10",
    replies: { count: 2, last_seq: 3, visible: 2 },
  });
  assert.deepEqual(changes, ["3.10"]);
});

it("a root counts each deleted reply once, even if the channel does not hold the reply", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join({ keepReplies: 1 }, "0");
  const shown = () => channel.state.messages[0].replies;
  await receive("message", { seq: 1, replies: { count: 3, last_seq: 4, visible: 2 } });
  for (const seq of [2, 3, 4]) await receive("message", { seq, thread: 1 });
  assert.equal(channel.state.messages.length, 2);
  await receive("deleted", { seq: 2, pos: "4.1", thread: 1, deleted_replies: 1 });
  assert.deepEqual(shown(), { count: 3, last_seq: 4, visible: 2 });
  await receive("deleted", { seq: 3, pos: "4.2", thread: 1, deleted_replies: 2 });
  await receive("message", { seq: 5, thread: 1 });
  assert.deepEqual(shown(), { count: 4, last_seq: 5, visible: 2 });
});

it("an edit ends a stream, unless it restarts it", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join({}, "0");
  const form = () => [channel.state.messages[0].message, channel.state.messages[0].streaming];
  await receive("message", { seq: 1, message: "first", streaming: true });
  await receive("edited", { seq: 1, pos: "1.1", message: "", streaming: true });
  await receive("appended", { seq: 1, pos: "1.2", text: "second" });
  assert.deepEqual(form(), ["second", true]);
  await receive("edited", { seq: 1, pos: "1.3", message: "third" });
  assert.deepEqual(form(), ["third", undefined]);
});

it("an older page gets the changes that overtook it, and none twice", async (t) => {
  const { join, receive, answers, tick } = await scripted(t);
  const channel = await join({}, "4");
  let respond;
  answers.push(new Promise((resolve) => (respond = resolve)));
  const loading = channel.loadOlder();
  await tick(0);
  await receive("appended", { seq: 4, pos: "4.1", text: "b" });
  await receive("appended", { seq: 4, pos: "4.2", text: "c" });
  await receive("deleted", { seq: 3, pos: "4.3" });
  await receive("trimmed", { oldest: 2, pos: "4.4" });
  await receive("message", { seq: 5, thread: 2, message: "reply" });
  const older = [3, 2, 1].map((seq) => ({ seq, message: "old" }));
  respond(page([{ seq: 4, message: "ab", updated: "4.1" }, ...older], "4.1"));
  assert.deepEqual(await loading, [
    { seq: 2, message: "old", replies: { count: 1, last_seq: 5, visible: 1 } },
    { seq: 3, message: "", deleted: true, updated: "4.3" },
    { seq: 4, message: "abc", updated: "4.2" },
  ]);
  assert.deepEqual([channel.state.messages.length, channel.state.hasOlder], [4, false]);
});

it("`keepReplies` drops the oldest replies, skips them in older pages, and reports their changes", async (t) => {
  const { accord, join, receive, answers, fetches } = await scripted(t);
  const channel = await join({ keepReplies: 2 }, "100");
  const seqs = () => channel.state.messages.map(({ seq }) => seq);
  const changes = [];
  channel.on("change", ({ seq }) => changes.push(seq));
  for (let seq = 101; seq <= 106; seq++)
    await receive("message", { seq, thread: seq === 103 ? undefined : 7 });
  await receive("deleted", { seq: 104, pos: "106.1" });
  assert.deepEqual([seqs(), changes], [[101, 103, 105, 106], [104]]);

  answers.push(page([], "106.1", "?before=50"), page([{ seq: 7 }], "106.1", "?before=7"));
  await channel.loadOlder(1);
  assert.deepEqual([seqs(), channel.state.hasOlder], [[7, 103, 105, 106], true]);
  assert.match(fetches().at(-1), /before=50&replies=false/);

  // The cluster's upgrade is not finalized.
  answers.push(Response.json({}, { status: 501 }), page([{ seq: 6, thread: 1 }, { seq: 1 }], "106.1"));
  await channel.loadOlder(2);
  assert.deepEqual([seqs(), channel.state.hasOlder], [[1, 7, 103, 105, 106], false]);
  assert.doesNotMatch(fetches().at(-1), /replies/);

  assert.throws(() => accord.channel(ID, ID, { history: 5 }), /lower keepReplies/);
  channel.leave();
  assert.equal(channel.state.status, "closed");
});

it("a page that too many frames overtake is read again", async (t) => {
  const { join, deliver, answers, tick } = await scripted(t);
  const channel = await join({}, "1");
  let respond;
  answers.push(new Promise((resolve) => (respond = resolve)), page([{ seq: 1, message: "new" }], "1.10002"));
  const loading = channel.loadOlder();
  await tick(0);
  for (let change = 1; change <= 10_002; change++) deliver("edited", { seq: 1, pos: `1.${change}` });
  respond(page([{ seq: 1, message: "old" }], "1"));
  assert.deepEqual(texts(await loading), ["new"]);
});

it("the frames of an earlier join are ignored", async (t) => {
  const { accord, hello, joined, receive } = await scripted(t);
  await hello();
  accord.channel(ID, ID).leave();
  const channel = accord.channel(ID, ID, { after: 0 });
  await joined(8, "8");
  await receive("message", { seq: 9, message: "too early" });
  await receive("left");
  await joined(9, "9");
  await receive("message", { seq: 5, message: "oldest" });
  assert.deepEqual(texts(channel.state.messages), ["oldest"]);
});

it("a thread takes new replies only once it has all earlier ones", async (t) => {
  const { join, receive, answers, tick } = await scripted(t);
  const channel = await join({}, "3");
  const root = { seq: 1, replies: { count: 2, last_seq: 3 } };
  answers.push(page(root), page([{ seq: 2 }], "3", "?after=2"));
  const thread = channel.thread(1);
  await tick(0);
  await receive("message", { seq: 4, thread: 1 });
  const shown = () => [thread.state.replies.map(({ seq }) => seq), thread.state.hasMore];
  assert.deepEqual(shown(), [[2], true]);
  answers.push(page(root), page([{ seq: 3 }, { seq: 4 }], "4"));
  const loading = thread.loadMore();
  await receive("message", { seq: 5, thread: 1 });
  await loading;
  assert.deepEqual([shown(), thread.state.root.replies.count], [[[2, 3, 4, 5], false], 4]);
  await receive("trimmed", { oldest: 2, pos: "5.1" });
  assert.deepEqual([thread.state.root, shown()], [undefined, [[2, 3, 4, 5], false]]);
  await receive("trimmed", { oldest: 6, pos: "5.2" });
  assert.deepEqual([thread.state.status, thread.state.error.status, shown()], ["closed", 410, [[], false]]);
});

it("changes wait in order with sends, but are neither pending nor saved", async (t) => {
  const storage = memoryStorage();
  const { join, receive, sent } = await scripted(t, { storage });
  const channel = await join({}, "1");
  const edited = channel.edit(1, { data: null });
  channel.send("", { data: { a: 1 }, thread: 1 });
  assert.deepEqual([channel.state.pending.length, storage.length, sent("send")], [1, 1, []]);
  const [{ nonce, ...frame }] = sent("edit");
  assert.deepEqual(frame, { type: "edit", channel: ID, seq: 1, data: null });
  await receive("ack", { nonce, seq: 1, pos: "1.1", edited_at: 5 });
  assert.deepEqual(await edited, { seq: 1, pos: "1.1", edited_at: 5 });
  assert.deepEqual(sent("send")[0].data, { a: 1 });
});

it("after a recovery, writes that name a seq fail instead of changing another message", async (t) => {
  const { accord, hello, receive, sent, tick } = await scripted(t);
  const channel = accord.channel(ID, ID);
  await hello();
  await receive("joined", { seq: 1, pos: "1", era: "old" });
  const outcomes = Promise.all(
    [channel.delete(1), channel.send("reply", { thread: 1 })].map((write) =>
      write.catch((error) => error.problem),
    ),
  );
  channel.send("plain");
  await receive("left", { status: 410, problem: "/problems/era-changed" });
  await tick(1000);
  await receive("joined", { seq: 1, pos: "1", era: "new" });
  assert.deepEqual(await outcomes, Array(2).fill("/problems/era-changed"));
  assert.deepEqual([sent("delete").length, texts(sent("send"))], [1, ["plain"]]);
});

it("a node without positions gets a number, and no field that it would drop", async (t) => {
  const { join, sent, answers } = await scripted(t);
  const channel = await join({ after: "7" });
  assert.equal(sent("join")[0].after, 7);
  answers.push(page([]));
  for (const write of [
    () => channel.send("a", { data: {} }),
    () => channel.send("a", { thread: 1 }),
    () => channel.schedule("a", 1, { thread: 1 }),
    () => channel.edit(1, "a"),
    () => channel.stream(["a"]),
  ])
    await assert.rejects(write, { status: 501 });
  assert.deepEqual(sent("send"), []);
});

it("a search follows empty pages, up to a bound", async (t) => {
  const { join, answers, fetches } = await scripted(t);
  const channel = await join({}, "99");
  for (let before = 90; before > 69; before--) answers.push(page([], "99", `?q=a&before=${before}`));
  answers.push(page([{ seq: 9 }, { seq: 4 }]));
  assert.deepEqual(await channel.search("a&b"), { messages: [], next: 71 });
  assert.deepEqual(await channel.search("a&b", { before: 71 }), {
    messages: [{ seq: 9 }, { seq: 4 }],
    next: undefined,
  });
  assert.match(fetches().at(-1), /\/search\?q=a%26b&before=70&/);
});

it("bad arguments of changes are named", async (t) => {
  const { accord, join } = await scripted(t);
  assert.throws(() => accord.channel(ID, ID, { after: "7." }), /position/);
  const channel = await join({}, "0");
  const deep = JSON.parse(`${'{"a":'.repeat(33)}1${"}".repeat(33)}`);
  for (const [write, expected] of [
    [() => channel.send("a", { data: [] }), /JSON object/],
    [() => channel.send("a", { data: deep }), /32 levels/],
    [() => channel.send("a", { data: { "\ud83d": 1 } }), /well-formed/],
    [() => channel.send("a", { thread: "1" }), /thread must/],
    [() => channel.send("a", { key: "" }), /A key has/],
    [() => channel.delete(), /seq must/],
    [() => channel.react(1), /well-formed/],
    [async () => channel.stream(Promise.resolve([])), /iterable/],
  ])
    await assert.rejects(write, expected);
});

it("a conditional send and a stop have the era before the join", async (t) => {
  const { accord, answers, fetches } = await scripted(t);
  const channel = accord.channel(ID, ID, { after: 5, era: "A" });
  answers.push(page({ id: ID }), page({ id: ID }));
  await channel.send("x", { ifMatch: 5 });
  await channel.stop(5);
  assert.deepEqual(
    fetches().map((url) => new URL(url).searchParams.get("era")),
    ["A", "A"],
  );
});

for (const [name, head] of [
  ["a resend", "5"],
  ["a key that was stored before the join", "6.1"],
]) {
  it(`the ack of ${name} does not deliver deleted text`, async (t) => {
    const { join, receive, sent, reconnect } = await scripted(t);
    const channel = await join({ after: 5 }, head);
    const seen = [];
    channel.on("message", (message) => seen.push(message));
    const sending = channel.send("secret", { key: "key" });
    if (head === "5") await reconnect(head);
    await receive("ack", { nonce: sent("send")[0].nonce, seq: 6, message: "secret" });
    assert.equal((await sending).seq, 6);
    const deleted = { seq: 6, message: "", deleted: true, updated: "6.1" };
    await receive("message", deleted);
    assert.deepEqual(seen, [deleted]);
  });
}

it("a listener has the position and the era of the history", async (t) => {
  const { accord, hello, answers, tick } = await scripted(t);
  answers.push(Response.json([{ seq: 5 }], { headers: { "Accord-Pos": "5.1", "Accord-Era": "A" } }));
  const channel = accord.channel(ID, ID, { history: 1 });
  const stored = [];
  channel.on("message", () => stored.push(channel.state.pos, channel.state.era));
  await hello();
  await tick(0);
  assert.deepEqual(stored, ["5.1", "A"]);
});

it("after a recovery, imported and scheduled messages count as new", async (t) => {
  const { join, receive, sent, answers, tick } = await scripted(t);
  const message = (seq, timestamp, idMs) => ({ seq, timestamp, id: `00000000-00${idMs}${ID.slice(13)}` });
  const kept = message(1, 0x10, 10);
  await join({}, "0");
  for (const old of [kept, message(2, 0x20, 20), message(3, 0x30, 30)]) await receive("message", old);
  answers.push(page([kept, message(2, 0x15, 40), message(3, 0x50, 15)]));
  await receive("left", { status: 410, problem: "/problems/era-changed" });
  await tick(1000);
  await tick(0);
  assert.equal(sent("join")[1].after, 1);
});
