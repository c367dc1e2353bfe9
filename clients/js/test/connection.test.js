// Close codes, back-off, tokens and requests, against scripted nodes and a mock clock.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Accord, AccordError } from "../accord.js";
import { ID, scripted, URLS } from "./support/scripted.js";

const FINAL = [4400, 4401, 4403, 4404];
for (const code of [1000, 1001, 1006, 1008, 1013, 4429, ...FINAL]) {
  const isFinal = FINAL.includes(code);
  it(`close code ${code} ${isFinal ? "is final" : "leads to the next node"}`, async (t) => {
    const { accord, hello, close, tick, sockets } = await scripted(t);
    await hello();
    close(code);
    await tick(2000);
    assert.equal(accord.state.status, isFinal ? "closed" : "connecting");
    assert.equal(sockets[1]?.host, isFinal ? undefined : "two.invalid");
  });
}

it("the back-off doubles each round up to a bound, and `online` ends it", async (t) => {
  const { close, tick, sockets, network } = await scripted(t);
  for (const waitMs of [125, 250, 500, 1000, 2000, 4000, 7500, 7500].flatMap((ms) => [ms, ms])) {
    const count = sockets.length;
    close(1006);
    await tick(waitMs - 1);
    assert.equal(sockets.length, count);
    await tick(1);
    assert.equal(sockets.length, count + 1);
  }
  const last = sockets.at(-1);
  close(1006);
  network.dispatchEvent(new Event("online"));
  await tick(0);
  assert.notEqual(sockets.at(-1), last);
});

it("a node that answers pings is kept, and a silent one is left", async (t) => {
  const { accord, hello, tick, sent, receive } = await scripted(t);
  await hello();
  await tick(10_000);
  await receive("pong");
  await tick(10_000);
  assert.deepEqual([sent("ping").length, accord.state.status], [2, "connected"]);
  await tick(5_000);
  assert.equal(accord.state.reason, "the node does not answer");
});

it("a client leaves a frozen node before presence drops its user", async (t) => {
  const { join, sockets, tick } = await scripted(t);
  await join();
  // Presence lasts 10 s from the node's last heartbeat, which may be 1.5 s old.
  for (let ms = 0; ms < 8_000; ms += 250) await tick(250);
  assert.equal(sockets[1]?.host, "two.invalid");
});

it("a closed client connects no more", async (t) => {
  const { accord, close, tick, sockets } = await scripted(t);
  close(1006);
  accord.close();
  accord.retryNow();
  await tick(60_000);
  assert.equal(sockets.length, 1);
  await assert.rejects(accord.channel(ID, ID).send("late"), { problem: "/problems/closed" });
});

it("three refused tokens close the client", async (t) => {
  let calls = 0;
  const { accord, close, tick } = await scripted(t, { token: () => `token${++calls}` });
  for (let round = 0; round < 3; round++) {
    close(4401);
    await tick(1000);
  }
  assert.deepEqual([calls, accord.state.status], [3, "closed"]);
});

it("a token function is asked again after a failure, until it signs out", async (t) => {
  const results = [
    new Error("away"),
    "old",
    new Error("away"),
    "old",
    "new",
    new AccordError("Signed out", 401),
  ];
  const token = async () => (results[0] instanceof Error ? Promise.reject(results.shift()) : results.shift());
  const { accord, hello, receive, tick, sent } = await scripted(t, { token });
  await tick(1000);
  await hello();
  await receive("expiring", { in_ms: 2000 });
  for (let round = 0; round < 3; round++) await tick(1000);
  assert.deepEqual(sent("auth"), [{ type: "auth", token: "new" }]);
  await receive("expiring", { in_ms: 2000 });
  await tick(1000);
  assert.deepEqual([accord.state.status, accord.state.reason], ["closed", "Signed out"]);
});

it("a renewal that gets 503 is repeated with the same token, until the node accepts it", async (t) => {
  let current = "old";
  const { accord, hello, receive, tick, sent } = await scripted(t, { token: () => current });
  await hello();
  current = "new";
  for (const [type, fields] of [
    ["error", { status: 503, channel: undefined }],
    ["authenticated"],
    ["pong"],
  ]) {
    await receive("expiring", { in_ms: 2000 });
    await tick(1000);
    await receive(type, fields);
  }
  assert.deepEqual(
    [sent("auth").map(({ token }) => token), accord.state.status],
    [["new", "new"], "connected"],
  );
});

it("a request renews its token, obeys Retry-After, fails over, and stops at a refusal", async (t) => {
  let calls = 0;
  const { accord, answers, fetches, tick } = await scripted(t, { token: () => `token${++calls}` });
  for (const status of [401, 429, 503, 403])
    answers.push(Response.json({ message: "No." }, { status, headers: { "Retry-After": "2" } }));
  const refused = assert.rejects(accord.request("/"), { status: 403, message: "No." });
  await tick(1999);
  assert.deepEqual([calls, fetches().length], [2, 2]);
  await tick(1000);
  await refused;
  assert.deepEqual(
    fetches(),
    [0, 0, 0, 1].map((index) => `${URLS[index]}/`),
  );
});

it("a request gives up after three rounds, or when it is aborted", async (t) => {
  const { accord, fetches, tick } = await scripted(t);
  const failed = assert.rejects(accord.servers(), { problem: "/problems/unreachable" });
  await tick(1000);
  await tick(1000);
  await failed;
  await assert.rejects(accord.request("/", { signal: AbortSignal.abort() }), { name: "AbortError" });
  assert.equal(fetches().length, 6);
});

it("bad arguments are named", async (t) => {
  const { accord } = await scripted(t);
  assert.throws(() => new Accord(URLS), /username, a token/);
  assert.throws(() => new Accord(URLS, { username: "x".repeat(65) }), /1 to 64/);
  assert.throws(() => accord.setNodes([]), /one node/);
  assert.throws(() => accord.setNodes("one.invalid:8081"), /http:\/\//);
  assert.throws(() => accord.channel(ID, "general"), /not an id/);
  assert.throws(() => accord.channel(ID, ID, { history: 1001 }), /history must/);
  await assert.rejects(accord.request("api"), /begin with/);
  await assert.rejects(accord.channel(ID, ID).send("\ud83d"), /well-formed/);
  await assert.rejects(accord.channel(ID, ID).schedule("later", new Date("soon")), /at must/);
  assert.throws(() => accord.channel(ID, ID, { after: 1 }), /open already/);
});

it("a refused POST reports its key if an earlier attempt may have taken effect", async (t) => {
  const { accord, answers } = await scripted(t);
  for (const [status, key] of [
    [504, "sample"],
    [507, undefined],
  ]) {
    answers.push(Response.json({}, { status }), Response.json({}, { status: 403 }));
    await assert.rejects(accord.createServer("Sample", { key: "sample" }), { status: 403, key });
  }
});

it("a client with heartbeats sends no ping, and follows the node's reports", async (t) => {
  const { accord, fetches, receive, sent, sockets, tick } = await scripted(t);
  assert.match(sockets[0].url, /heartbeats=true/);
  await receive("hello", { node: 1, features: ["readiness"] });
  for (const ready of [...Array(10), false, undefined, true, false, undefined, false]) {
    await tick(2_200);
    assert.deepEqual([accord.state.status, sent("ping")], ["connected", []]);
    await receive("pong", { ready });
  }
  assert.deepEqual([fetches(), accord.state.reason], [[], "the node cannot serve requests"]);
});

it("a reader with its own `pingMs` asks for readiness on the socket, if the node offers that", async (t) => {
  const { accord, fetches, receive, sent, tick } = await scripted(t, { pingMs: 10_000 });
  await receive("hello", { node: 1, features: ["readiness"] });
  for (const [round, ready] of [false, true, false, false].entries()) {
    assert.equal(accord.state.status, "connected");
    await receive("pong");
    await tick(10_000);
    assert.equal(sent("ping").filter((frame) => frame.readiness).length, round + 1);
    await receive("pong", { ready });
  }
  assert.deepEqual([fetches(), accord.state.reason], [[], "the node cannot serve requests"]);
});

it("a reader leaves a node that is not ready twice in a row", async (t) => {
  const { accord, answers, fetches, hello, receive, tick } = await scripted(t);
  await hello();
  for (const status of [503, 200, 404, 404, 503, 503]) {
    assert.equal(accord.state.status, "connected");
    await receive("pong");
    answers.push(new Response(null, { status }));
    await tick(10_000);
  }
  assert.deepEqual(
    [fetches()[0], accord.state.reason],
    [`${URLS[0]}/readyz`, "the node cannot serve requests"],
  );
});
