// A promise resolves only on success, a permanent obstacle is reported, and a new token may remove one.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, before, describe } from "node:test";
import { promisify } from "node:util";
import { launchBrowser } from "./support/browser.js";
import { connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { keepFailure } from "./support/failure.js";
import { ID, page, scripted } from "./support/scripted.js";
import { it, slow } from "./support/tiers.js";
import { serve, startSite, texts } from "./support/world.js";

const html = () => new Response("<p>Back soon</p>", { headers: { "Content-Type": "text/html" } });

for (const [kind, answer] of [
  ["an HTML page", html],
  ["other JSON", () => Response.json({ status: "maintenance" })],
]) {
  it(`${kind} with status 200 is no result`, async (t) => {
    const { accord, answers, join, tick } = await scripted(t);
    const channel = await join({}, "0");
    for (const call of [
      () => channel.send("x", { ifMatch: 0 }),
      () => channel.schedule("x", 1),
      () => channel.get(1),
      () => channel.readState(),
      () => accord.servers(),
      () => accord.createServer("Sample"),
      () => accord.deleteChannel(ID, ID),
      () => accord.addMember(ID, ID, "sample-b"),
    ]) {
      answers.push(...Array.from({ length: 6 }, answer));
      const failed = assert.rejects(call(), /not from an Accord node/);
      await tick(500);
      await tick(500);
      await failed;
    }
  });
}

it("an outage of HTTP is not permanent once a request has succeeded", async (t) => {
  const { accord, answers, hello, receive, tick } = await scripted(t);
  answers.push(page([]));
  await accord.servers();
  const channel = accord.channel(ID, ID, { history: 1 });
  await hello();
  for (let seconds = 0; seconds < 30; seconds++) {
    await receive("pong");
    await tick(1000);
  }
  assert.deepEqual([channel.state.status, channel.state.error.problem], ["joining", "/problems/unreachable"]);
});

it("a storage that throws does not stop a send", async (t) => {
  const storage = new Proxy({}, { get: () => assert.fail("denied") });
  const { join, receive, sent } = await scripted(t, { storage });
  const sending = (await join()).send("x");
  await receive("ack", { nonce: sent("send")[0].nonce, seq: 1 });
  assert.equal((await sending).seq, 1);
});

it("a channel that closes logs the reason only if nothing else would learn it", async (t) => {
  const { accord, hello, receive, sent } = await scripted(t);
  await hello();
  const logged = t.mock.method(console, "error", () => {});
  for (const events of [[], ["message", "state"], ["message"]]) {
    const channel = accord.channel(ID, ID);
    for (const event of events) channel.on(event, () => {});
    assert.equal(logged.mock.callCount(), 0);
    await receive("error", { nonce: sent("join").at(-1).nonce, status: 404, message: "No such channel." });
  }
  accord.channel(ID, ID).on("message", () => {});
  accord.close();
  await Promise.resolve();
  assert.equal(logged.mock.callCount(), 1);
  assert.match(logged.mock.calls[0].arguments[0], /No such channel/);
});

describe("a real node", () => {
  let cluster;
  before(async () => {
    cluster = await startCluster({ size: 1, tokens: true, auth: 'allowed_origins = ["loopback"]' });
  });
  after(() => cluster?.stop());

  /** Runs a program with `channel` in a new Node.js process, after `setup`. Returns all its output. */
  async function run(setup, program) {
    const { server, id } = await cluster.channel();
    const source = `${setup}
      const { Accord } = await import("${new URL("../accord.js", import.meta.url)}");
      const accord = new Accord("${cluster.urls[0]}", { token: () => "${cluster.token("sample-a")}" });
      const channel = accord.channel("${server}", "${id}", { history: 5 });
      ${program}`;
    const flags = ["--no-warnings", "--experimental-websocket", "--input-type=module", "-e", source];
    const { stdout, stderr } = await promisify(execFile)(process.execPath, flags);
    return stdout + stderr;
  }
  const SEND = `console.log(await channel.send("x").then((m) => "stored " + m.seq, (e) => "rejected " + e.message));
    accord.close();`;

  for (const [name, setup, expected] of [
    [
      "the newer parts of AbortSignal and crypto",
      `void fetch, WebSocket, Headers;
       delete AbortSignal.any; delete AbortSignal.timeout; delete globalThis.crypto;
       delete AbortSignal.prototype.throwIfAborted;`,
      /^stored 1/,
    ],
    ["fetch", "delete globalThis.fetch;", /^rejected This runtime has no fetch/],
    ["WebSocket", "delete globalThis.WebSocket;", /^rejected .*no WebSocket/],
  ]) {
    slow(`a send is stored or rejected in a runtime without ${name}`, async () => {
      assert.match(await run(setup, SEND), expected);
    });
  }

  it("a listener without WebSocket is told so", async () => {
    assert.match(
      await run("delete globalThis.WebSocket;", 'channel.on("message", () => {});'),
      /no WebSocket/,
    );
  });

  slow("a send is rejected if a proxy removes the CORS headers", async (t) => {
    const proxy = await serve((_, response) => response.end("[]"));
    const browser = await launchBrowser();
    t.after(async () => {
      if (!t.passed) await keepFailure(browser);
      await browser.close();
    });
    const tab = await browser.newPage();
    await tab.goto(await startSite());
    const problem = await tab.evaluate(
      async ([proxy, node, token, { server, id }]) => {
        // Only the socket passes through to the node.
        window.WebSocket = class extends WebSocket {
          constructor(url, protocols) {
            super(url.replace(new URL(proxy).host, new URL(node).host), protocols);
          }
        };
        const { Accord } = await import("/accord.js");
        const channel = new Accord(proxy, { token, pingMs: 200 }).channel(server, id, { history: 5 });
        return channel.send("x").catch((error) => error.problem);
      },
      [proxy, cluster.urls[0], cluster.token("sample-a"), await cluster.channel()],
    );
    assert.equal(problem, "/problems/blocked");
  });

  /** A connected client whose token function has `later` from its second call on. */
  async function withTokens(t, first, later) {
    const token = t.mock.fn(
      () => cluster.token("sample-a", later),
      () => cluster.token("sample-a", first),
      { times: 1 },
    );
    const accord = connect(t, cluster.urls, { token });
    await accord.request("/api");
    return { accord, calls: () => token.mock.callCount() };
  }

  for (const [name, allow, options] of [
    ["a join", [], {}],
    ["the history", [], { history: 5 }],
    ["a send", ["read"], {}],
  ]) {
    it(`a 403 for ${name} renews the token once`, async (t) => {
      for (const later of [["read", "write"], allow]) {
        const target = await cluster.channel();
        const { accord, calls } = await withTokens(t, { allow }, { allow: later });
        const channel = accord.channel(target.server, target.id, options);
        const results = await Promise.all(
          ["a", "b", "c"].map((text) => channel.send(text).catch((error) => error)),
        );
        if (later === allow) assert.ok(results.every(({ status }) => status === 403));
        else assert.deepEqual(texts(await cluster.messages(target)), ["a", "b", "c"]);
        assert.equal(calls(), 2);
      }
    });
  }

  it("a 403 for a request renews the token", async (t) => {
    const { accord } = await withTokens(t, { allow: [] }, { allow: ["manage"] });
    assert.equal((await accord.createServer("Renewed")).name, "Renewed");
  });

  it("a private channel opens with a newer token that names it", async (t) => {
    const { server } = await cluster.channel();
    const { id } = await cluster.request(`/api/servers/${server}/channels`, { name: "plans", private: true });
    const { accord } = await withTokens(t, {}, { server, channel: id });
    await joined(accord.channel(server, id, { history: 5 }));
  });
});
