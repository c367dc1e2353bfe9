// Durable subscriptions on a real cluster.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { after, before, beforeEach } from "node:test";
import { Webhook } from "standardwebhooks";
import { AccordError } from "../accord.js";
import {
  Consumer,
  deleteSubscription,
  getSubscription,
  isolateBatch,
  listSubscriptions,
  putSubscription,
  skipBatch,
} from "../subscriptions.js";
import { becomes } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { slow, test } from "./support/tiers.js";
import { until } from "./support/until.js";
import { read, serve, texts } from "./support/world.js";

const SECRET = `whsec_${randomBytes(32).toString("base64")}`;
/** A lease that no test outlasts, so a batch returns only if the consumer gives it back. */
const HOUR_MS = 3_600_000;

let cluster;
let folder;
let general;
let server;
let token;
let onPush;

before(async () => {
  folder = mkdtempSync(join(tmpdir(), "accord-endpoint-"));
  writeFileSync(join(folder, "secret"), SECRET, { mode: 0o600 });
  const url = await serve((request, response) => onPush(request, response));
  const config = `[rates]
    enabled = false
    [[endpoint]]
    name = "indexer"
    url = "${url}"
    secret_file = "${folder}/secret"
    scopes = ["servers"]`;
  cluster = await startCluster({ tokens: true, config });
  token = cluster.token("sample-backend", { allow: ["manage"] });
});
beforeEach(async () => {
  await cluster.heal();
  general = await cluster.channel();
  server = general.server;
});
after(async () => {
  await cluster?.stop();
  rmSync(folder, { recursive: true });
});

async function subscribe(t, options) {
  const all = { token, server, subscription: "sample", shuffle: false, leaseMs: HOUR_MS, ...options };
  const consumer = Object.assign(new Consumer(cluster.urls, all), { warnings: [] });
  consumer.on("warning", (warning) => consumer.warnings.push(warning));
  t.after(() => consumer.stop());
  await putSubscription(consumer, server, "sample", { from: "start", types: ["message"] });
  return consumer;
}

/** Creates a channel for each text, and posts the text in it. */
function postInChannels(...messages) {
  const create = async (message) => {
    const { id } = await cluster.request(`/api/servers/${server}/channels`, { name: message });
    const channel = { id, path: `/api/servers/${server}/channels/${id}` };
    await cluster.post(channel, message);
    return channel;
  };
  return Promise.all(messages.map(create));
}

async function isBehind(consumer, count) {
  await becomes(async () => {
    const { channels_behind, complete } = await getSubscription(consumer, server, "sample");
    return [channels_behind, complete];
  }, [count, true]);
}

/** Runs API.md's nth example of subscriptions. */
function runExample(index, scope) {
  const [text] = read("API.md").match(/## Durable subscriptions.*## AI SDK/s);
  const code = [...text.matchAll(/```js\n(.*?)```/gs)][index][1].replace(/^import .*$/m, "");
  return new (async () => {}).constructor(...Object.keys(scope), code)(...Object.values(scope));
}

test("subscriptions are managed in a server and in the cluster", async (t) => {
  const consumer = await subscribe(t);
  const info = await putSubscription(consumer, undefined, "sample");
  assert.deepEqual([info.scope, info.from, info.server], ["cluster", "now", undefined]);
  const listed = async (scope) => (await listSubscriptions(consumer, scope)).map(({ from }) => from);
  assert.deepEqual([await listed(server), await listed(undefined)], [["start"], ["now"]]);
  await assert.rejects(putSubscription(consumer, server, "sample", { from: "now" }), {
    problem: "/problems/subscription-exists",
  });
  await deleteSubscription(consumer, undefined, "sample");
  assert.deepEqual([await listed(server), await listed(undefined)], [["start"], []]);

  for (const name of ["..", "a/b", "", undefined])
    await assert.rejects(deleteSubscription(consumer, server, name), TypeError);
  for (const options of [{ leaseMs: 1 }, { eventsMax: 0 }, { server: null }])
    await assert.rejects(subscribe(t, options), TypeError);
});

test("a loop throws without the right, and when its subscription is deleted", async (t) => {
  const consumer = await subscribe(t);
  const reader = new Consumer(cluster.urls, {
    token: cluster.token("reader"),
    server,
    subscription: "sample",
  });
  await assert.rejects(reader[Symbol.asyncIterator]().next(), { status: 403 });
  const ended = assert.rejects(
    consumer[Symbol.asyncIterator]().next(),
    (error) => error instanceof AccordError && error.problem === "/problems/unknown-subscription",
  );
  await deleteSubscription(consumer, server, "sample");
  await ended;
});

test("API.md's loop follows a new channel, and stops while it waits", async () => {
  await cluster.post(general, "old");
  const indexed = [];
  let stop;
  const running = runExample(0, {
    Consumer,
    putSubscription,
    nodes: cluster.urls,
    token,
    server: { id: server },
    process: { once: (_, listener) => (stop = listener) },
    index: (...row) => indexed.push(row),
  });
  await becomes(() => indexed, [[general.id, 1, "old"]]);
  const [{ id }] = await postInChannels("new");
  await becomes(() => indexed[1], [id, 1, "new"]);
  stop();
  await running;
});

test("only a finished batch is acknowledged, and the others return at once", async (t) => {
  await postInChannels("one", "two", "three", "four");
  const consumer = await subscribe(t);
  await isBehind(consumer, 4);
  const finished = [];
  await assert.rejects(async () => {
    for await (const batch of consumer) {
      if (finished.length === 1) throw new Error("The index is full.");
      finished.push(...texts(batch.events));
    }
  }, /index is full/);
  await isBehind(consumer, 3);
  for await (const _ of consumer) break;
  await isBehind(consumer, 3);
  for await (const batch of consumer) {
    finished.push(...texts(batch.events));
    await batch.ack();
    await assert.rejects(batch.nack(), TypeError);
    break;
  }
  await isBehind(consumer, 2);
  for (const next of [consumer, await subscribe(t)]) {
    for await (const batch of next) {
      next.stop();
      finished.push(...texts(batch.events));
    }
  }
  await isBehind(consumer, 0);
  assert.deepEqual([finished.sort(), consumer.warnings], [["four", "one", "three", "two"], []]);
});

test("a batch that is given back delays only its channel", async (t) => {
  const [, good] = await postInChannels("bad", "good");
  const consumer = await subscribe(t);
  const seen = [];
  for await (const batch of consumer) {
    seen.push(...texts(batch.events));
    if (seen.at(-1) === "bad") await batch.nack({ delayMs: HOUR_MS });
    if (seen.length === 2) await cluster.post(good, "more");
    if (seen.length === 3) consumer.stop();
  }
  assert.deepEqual(seen.sort(), ["bad", "good", "more"]);
  await isBehind(consumer, 1);
});

test("a slow loop renews only its current batch, even if the node refuses that", async () => {
  const requests = [];
  const pulls = [["slow", "waiting"], ["next"]];
  const url = await serve(async (request, response) => {
    const action = request.url.split("/").at(-1);
    const { receipts } = JSON.parse(await readText(request));
    if (action !== "pull") {
      requests.push(`${action} ${receipts}`);
      return response.writeHead(action === "extend" ? 404 : 204).end();
    }
    const batches = pulls.shift().map((receipt) => ({ receipt, events: [] }));
    response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify({ batches }));
  });
  const batches = new Consumer(url, { subscription: "sample", leaseMs: 1_500 })[Symbol.asyncIterator]();
  await batches.next();
  await until("two renewals", () => requests.length >= 2);
  assert.equal((await batches.next()).value.receipt, "next");
  assert.deepEqual([...new Set(requests)], ["extend slow", "ack slow", "nack waiting"]);
  await batches.return();
});

slow("a batch that keeps failing is reported, and can be skipped", async (t) => {
  await cluster.post(general, "bad");
  const consumer = await subscribe(t);
  for await (const batch of consumer) {
    await batch.nack({ delayMs: 0 });
    const { failing } = await getSubscription(consumer, server, "sample");
    if (!failing) continue;
    assert.deepEqual([failing[0].channel, failing[0].pos], [general.id, "1"]);
    await isolateBatch(consumer, server, "sample", failing[0].receipt);
    await skipBatch(consumer, server, "sample", failing[0].receipt);
    break;
  }
  await isBehind(consumer, 0);
});

slow("two loops get every message in order, while each node dies", async (t) => {
  const channels = await postInChannels("first", "second", "third");
  const consumer = await subscribe(t, { leaseMs: 3_000, eventsMax: 5 });
  const heads = new Map(channels.map(({ id }) => [id, 0]));
  const work = async () => {
    for await (const { channel, events } of consumer) {
      for (const { seq } of events) {
        assert.ok(seq <= heads.get(channel) + 1, `${seq} follows ${heads.get(channel)}`);
        heads.set(channel, Math.max(seq, heads.get(channel)));
      }
    }
  };
  const working = Promise.all([work(), work()]);
  const post = () => Promise.all([...channels, ...channels].map((channel) => cluster.post(channel, "text")));
  let head = 1;
  for (const node of cluster.nodes) {
    await post();
    await node.kill();
    await post();
    head += 4;
    await Promise.race([working, becomes(() => [...heads.values()], [head, head, head])]);
    await node.start();
  }
  await isBehind(consumer, 0);
  consumer.stop();
  await working;
});

slow("a loop waits through an outage, and repeats its acknowledgement", async (t) => {
  await cluster.post(general, "before");
  const consumer = await subscribe(t);
  const batches = consumer[Symbol.asyncIterator]();
  await batches.next();
  const waiting = await subscribe(t);
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  const [next, ended] = [batches.next(), waiting[Symbol.asyncIterator]().next()];
  await until("a warning", () => waiting.warnings.length > 0);
  waiting.stop();
  assert.equal((await ended).done, true);
  await cluster.heal();
  await isBehind(consumer, 0);
  await cluster.post(general, "after");
  assert.deepEqual(texts((await next).value.events), ["after"]);
  await batches.return();
});

test("API.md's endpoint verifies a pushed batch", async (t) => {
  const pushed = [];
  const scope = { Webhook, secret: SECRET, handle: (batch) => pushed.push(...texts(batch.events)) };
  let last;
  onPush = async (request, response) => {
    last = { ...scope, request, response, rawBody: await readText(request) };
    await runExample(1, last);
  };
  const consumer = await subscribe(t);
  await putSubscription(consumer, server, "sample", { types: ["message"], endpoint: "indexer" });
  await cluster.post(general, "Grüße");
  await becomes(() => pushed[0], "Grüße");
  await isBehind(consumer, 0);
  await assert.rejects(runExample(1, { ...last, rawBody: last.rawBody.replace("Gr", "gr") }), /signature/);
});
