// Streamed messages, against scripted nodes and a mock clock.

import assert from "node:assert/strict";
import { it } from "node:test";
import { ID, page, scripted } from "./support/scripted.js";

/** A stream whose message is stored as seq 1. */
async function opened(t, features) {
  const script = await scripted(t);
  script.features = features;
  const channel = await script.join({}, "0");
  const stream = channel.stream();
  await script.receive("ack", { nonce: script.sent("send")[0].nonce, seq: 1, message: "", streaming: true });
  return {
    ...script,
    channel,
    stream,
    appends: () => script.sent("append").map(({ index, text, end }) => `${index}${text}${end ? "." : ""}`),
    ack(at) {
      const { nonce, index } = script.sent("append").at(at);
      return script.receive("ack", { nonce, seq: 1, index, pos: `1.${index + 1}` });
    },
    refuse: (at, problem) =>
      script.receive("error", { nonce: script.sent("append").at(at).nonce, ...problem }),
  };
}

it("appends are pipelined, and combined while the window is full", async (t) => {
  const { stream, appends, ack } = await opened(t);
  for (const text of "abcdefghijk") stream.write(text);
  const ended = stream.end();
  assert.deepEqual(appends(), ["0a", "1b", "2c", "3d", "4e", "5f", "6g", "7h"]);
  await ack(0);
  assert.equal(appends()[8], "8ijk.");
  await ack(8);
  assert.deepEqual(await ended, { seq: 1, message: "abcdefghijk", updated: "1.9" });
});

it("after a rate limit or a lost node, each index is resent with its first text", async (t) => {
  const { stream, appends, ack, refuse, tick, reconnect } = await opened(t);
  for (const text of "abc") stream.write(text);
  await refuse(1, { status: 429 });
  await ack(0);
  stream.write("d");
  await tick(1000);
  await refuse(2, { status: 409, problem: "/problems/append-skipped", expected: 1 });
  stream.write("e");
  await ack(3);
  assert.deepEqual(appends().slice(3), ["1b", "2c", "3de"]);
  await reconnect("1.2");
  assert.deepEqual(appends(), ["2c", "3de"]);
});

it("a surrogate pair is never split", async (t) => {
  const { stream, sent } = await opened(t);
  stream.write("\ud83d");
  stream.write(`\ude42${"x".repeat(1021)}🙂`);
  assert.deepEqual(
    sent("append").map(({ text }) => text),
    [`🙂${"x".repeat(1021)}`, "🙂"],
  );
  assert.throws(() => stream.write("\ude42"), /well-formed/);
});

it("a stream that exceeds 1 MiB keeps what fits, and is stopped", async (t) => {
  const { stream, ack, answers, fetches, sent } = await opened(t);
  assert.deepEqual([stream.write("é".repeat(1 << 19)), stream.write("x")], [true, false]);
  answers.push(page({ id: ID, seq: 1, interrupted: true }));
  for (let window = 0; window < 64; window++) await ack(-1);
  await assert.rejects(stream.end(), { status: 413 });
  assert.equal(sent("append").length, 512);
  assert.match(fetches()[0], /\/messages\/1\/stop\?/);
});

it("a stream fails if a node has lost acknowledged text", async (t) => {
  const { stream, ack, refuse, answers } = await opened(t);
  for (const text of "ab") stream.write(text);
  const flushed = assert.rejects(stream.flush(), { status: 409 });
  await ack(0);
  answers.push(page({}));
  await refuse(1, { status: 409, problem: "/problems/append-skipped", expected: 0 });
  await flushed;
  assert.deepEqual([stream.signal.aborted, stream.write("c")], [true, false]);
});

it("a stream does not continue in another era", async (t) => {
  const { stream, receive, tick, appends, fetches, answers } = await opened(t);
  answers.push(page([]));
  await receive("left", { status: 410, problem: "/problems/era-changed" });
  const ended = assert.rejects(stream.end("a"), { problem: "/problems/era-changed" });
  await tick(1000);
  await receive("joined", { seq: 1, pos: "1", era: "new" });
  await ended;
  assert.deepEqual([appends(), fetches().filter((url) => url.includes("stop"))], [[], []]);
});

it("a stream outlives `leave` and a new join, and the channel is left when it ends", async (t) => {
  const { accord, channel, stream, sent, joined, ack } = await opened(t);
  channel.leave();
  assert.equal(sent("leave").length, 0);
  const again = accord.channel(ID, ID);
  const ended = stream.end("a");
  await joined(1, "1");
  again.leave();
  await ack(0);
  assert.deepEqual([(await ended).message, sent("leave").length], ["a", 2]);
});

it("a part keeps its place, and only its last waiting version is sent", async (t) => {
  const { stream, sent, ack } = await opened(t, ["parts"]);
  const tool = (state) => ({ id: "t", type: "tool-sample", state });
  for (const text of "🙂bcdefgh") stream.write(text);
  stream.part(tool(1));
  stream.write("i");
  stream.part(tool(2));
  await ack(-1);
  stream.part(tool(3));
  const flushed = t.mock.fn();
  stream.flush().then(flushed);
  await ack(-2);
  assert.equal(flushed.mock.callCount(), 0);
  const ended = stream.end();
  await ack(-1);
  assert.equal(flushed.mock.callCount(), 1);
  const contents = sent("append").map(({ text, part }) => part ?? text);
  assert.deepEqual(contents.slice(8), [tool(2), "i", tool(3), ""]);
  assert.deepEqual((await ended).parts, [{ ...tool(3), text_offset: 9 }]);
  for (const bad of [undefined, { id: "t" }, { id: 1, type: "a" }, tool("x".repeat(65_536))])
    assert.throws(() => stream.part(bad), TypeError);
});

it("a node that would ignore `part` or `supersedes` gets neither", async (t) => {
  const { channel, stream, sent, answers } = await opened(t);
  answers.push(page({ id: ID }));
  stream.part({ id: "t", type: "step-start" });
  await assert.rejects(stream.end(), { status: 501 });
  await assert.rejects(channel.send("again", { supersedes: 1 }), { status: 501 });
  assert.deepEqual([sent("append").length, sent("send").length], [0, 1]);
  assert.throws(() => channel.stream({ supersedes: 1 }), TypeError);
});

it("a reader adds, replaces and removes parts", async (t) => {
  const { channel, receive } = await opened(t);
  const [a, b] = [..."ab"].map((id, text_offset) => ({ id, type: "sample", text_offset }));
  let changes = 0;
  for (const [type, fields, parts] of [
    ["appended", { part: { ...a, old: true } }, [{ ...a, old: true }]],
    ["appended", { text: "x", part: b }, [{ ...a, old: true }, b]],
    ["appended", { part: a }, [a, b]],
    ["edited", { message: "" }, undefined],
    ["edited", { message: "y", parts: [b] }, [b]],
    ["deleted", {}, undefined],
  ]) {
    await receive(type, { seq: 1, pos: `1.${++changes}`, text: "", ...fields });
    assert.deepEqual(channel.state.messages[0].parts, parts);
  }
});
