// Rare orders of frames, and bounds, against scripted nodes and a mock clock.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Accord } from "../accord.js";
import { ID, memoryStorage, scripted, URLS } from "./support/scripted.js";

const seqs = (channel) => channel.state.messages.map(({ seq }) => seq);

it("repeats are dropped, a hole is asked for again, and `keep` bounds the list", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join({ keep: 2 });
  for (const seq of [1, 2, 3, 3, 5]) await receive("message", { seq });
  assert.deepEqual([seqs(channel), channel.state.hasOlder, sent("join")[1].after], [[2, 3], true, 3]);
});

it("a subscription resumes after 503, and begins anew after 410", async (t) => {
  const { join, joined, receive, sent, tick } = await scripted(t);
  const channel = await join();
  const gap = t.mock.fn();
  channel.on("gap", gap);
  await receive("message", { seq: 1 });
  for (const status of [503, 410]) {
    await receive("left", { status });
    await tick(1000);
    await joined(9);
  }
  await receive("message", { seq: 10 });
  assert.deepEqual(
    sent("join").map(({ after }) => after),
    [undefined, 1, undefined],
  );
  assert.deepEqual([seqs(channel), gap.mock.callCount()], [[10], 1]);
});

it("a refused send holds back the next, and moves to another node with its nonce", async (t) => {
  const { join, hello, joined, receive, sent, tick, sockets } = await scripted(t);
  const channel = await join();
  const first = channel.send("first");
  channel.send("second");
  const [frame] = sent("send");
  for (const expected of [[frame], [frame, frame]]) {
    assert.deepEqual(sent("send"), expected);
    await receive("error", { nonce: frame.nonce, status: 503 });
    await tick(1000);
  }
  await hello();
  await joined();
  assert.deepEqual([sockets.length, sent("send")], [2, [frame]]);
  await receive("ack", { nonce: frame.nonce, seq: 1, hint: "advice" });
  assert.deepEqual(await first, { seq: 1, hint: "advice" });
  assert.equal(sent("send")[1].message, "second");
});

it("a channel that was left still sends what is pending", async (t) => {
  const { join, receive, sent } = await scripted(t);
  const channel = await join();
  const last = channel.send("bye");
  channel.leave();
  assert.equal(sent("leave").length, 0);
  await receive("ack", { nonce: sent("send")[0].nonce, seq: 1 });
  assert.deepEqual([await last, sent("leave").length], [{ seq: 1 }, 1]);
});

it("storage restores a user's own messages in order, and gives up old ones", async (t) => {
  const storage = memoryStorage();
  const { accord, hello, joined, sent, tick } = await scripted(t, { storage });
  const saveAs = (username, ...messages) => {
    const earlier = new Accord(URLS, { username, storage });
    for (const text of messages)
      earlier
        .channel(ID, ID)
        .send(text)
        .catch(() => {});
    earlier.close();
  };
  saveAs("sample-a", "old");
  await tick(24 * 3_600_000);
  await tick(1000);
  saveAs("sample-a", "one", "two");
  saveAs("sample-b", "foreign");
  storage.setItem(`accord:${ID}:sample-a:damaged`, "{");
  const channel = accord.channel(ID, ID);
  const failed = [];
  channel.on("failed", ({ pending, error }) => failed.push(pending.message, error.problem));
  await hello();
  await joined();
  assert.deepEqual(failed, ["old", "/problems/expired"]);
  assert.deepEqual(
    channel.state.pending.map(({ message }) => message),
    ["one", "two"],
  );
  assert.equal(sent("send")[0].message, "one");
});

it("1,000 messages may wait, also with a full storage", async (t) => {
  const storage = {
    length: 0,
    setItem() {
      throw new Error("full");
    },
  };
  const channel = (await scripted(t, { storage })).accord.channel(ID, ID);
  for (let count = 0; count < 1000; count++) channel.send("waits");
  await assert.rejects(channel.send("too many"), { status: 429 });
});

it("deltas make an answer", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join();
  for (const [attempt, offset, text, expected, ended] of [
    [1, 0, "ab", "ab"],
    [1, 2, "cd", "abcd"],
    [1, 2, "cd", "abcd"],
    [1, 9, "after a loss", "abcd"],
    [2, 0, "x", "x"],
    [1, 1, "late", "x"],
    [2, 1, "", undefined, "stopped"],
    [3, 0, "y", "y"],
  ]) {
    await receive("agent_delta", { job: "job", attempt, offset, text, ended });
    assert.equal(channel.state.answers[0]?.text, expected);
  }
  await receive("message", { seq: 1, agent: "ask", reply_to: "job" });
  await receive("agent_delta", { job: "job", attempt: 3, offset: 0, text: "late" });
  assert.deepEqual(channel.state.answers, []);
});

it("presence follows events and occupancy", async (t) => {
  const { join, receive } = await scripted(t);
  const channel = await join();
  for (const username of "cbab") await receive("presence", { username, event: "join" });
  await receive("presence", { username: "b", event: "leave" });
  assert.deepEqual(channel.state.presence, { count: 2, users: ["a", "c"] });
  await receive("occupancy", { count: 101 });
  await receive("presence", { username: "d", event: "join" });
  assert.deepEqual(channel.state.presence, { count: 101, users: undefined });
});

it("typing is throttled, omits the user, and fades", async (t) => {
  const { join, receive, sent, tick } = await scripted(t);
  const channel = await join();
  channel.sendTyping();
  channel.sendTyping();
  for (const username of ["sample-a", "sample-b"]) await receive("typing", { username });
  assert.deepEqual([sent("typing").length, channel.state.typing], [1, ["sample-b"]]);
  await tick(5000);
  assert.deepEqual(channel.state.typing, []);
});

for (const [status, problem, isInDoubt] of [
  [507, "disk-full", false],
  [503, "outcome-unknown", true],
]) {
  it(`a send is repeated after ${problem}, and a later refusal tells whether it may be posted`, async (t) => {
    const { join, receive, sent, tick } = await scripted(t);
    const failed = (await join()).send("once").catch((error) => error);
    const [{ nonce }] = sent("send");
    await receive("error", { nonce, status, problem: `/problems/${problem}` });
    await tick(1000);
    assert.equal(sent("send")[1].nonce, nonce);
    await receive("error", { nonce, status: 403 });
    assert.equal((await failed).key, isInDoubt ? nonce : undefined);
  });
}

it("a final close leaves only the unanswered send in doubt", async (t) => {
  const { join, close, sent } = await scripted(t);
  const channel = await join();
  const keys = ["sent", "queued"].map((text) => channel.send(text).catch(({ key }) => key));
  close(4401);
  assert.deepEqual(await Promise.all(keys), [sent("send")[0].nonce, undefined]);
});
