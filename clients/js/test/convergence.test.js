// Random writes through node kills. Every client must end with what a fresh read returns.
// The seed fixes each client's choices, but not the timing of the nodes.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { generator } from "./support/random.js";
import { it, slow } from "./support/tiers.js";
import { until } from "./support/until.js";

const SEED = Number(process.env.SEED || 1);
const KILLS = Number(process.env.KILLS ?? 3);
/** Writes per client between two faults. */
const PHASE_WRITES = 25;
/** Another user's deletion can win against any write. */
const EXPECTED = "/problems/message-deleted";

/** Writes at random, and remembers what it was promised. */
class Writer {
  writes = 0;
  /** The expected text of the user's own messages, by seq. */
  texts = new Map();
  #roots = [1];
  #streams = [];

  constructor(channel, random) {
    Object.assign(this, { channel, random });
  }

  async run(isFinished) {
    for (; !isFinished(); this.writes++) {
      await this.#write().catch((error) => assert.equal(error.problem, EXPECTED, error));
      await sleep(5);
    }
    await Promise.all(this.#streams);
  }

  async #write() {
    const { channel, random, texts } = this;
    const pick = (list) => list[random(list.length)];
    const [own, text] = [pick([...texts.keys()]), `text ${this.writes}`];
    const data = pick([undefined, { n: this.writes }]);
    const kind = random(own ? 10 : 2);
    if (kind < 2) {
      const thread = pick([undefined, undefined, 1, pick(this.#roots)]);
      const { seq } = await channel.send(text, { data, thread });
      texts.set(seq, text);
      if (!thread) this.#roots.push(seq);
    } else if (kind < 4) {
      await channel.edit(own, { message: text, data: pick([data, null]) });
      texts.set(own, text);
    } else if (kind < 8) {
      const seq = pick([1, 1 + random(Math.max(...texts.keys()))]);
      await channel.react(seq, pick(["a", "b", "c"]), random(3) > 0);
    } else if (kind < 9) {
      await channel.delete(own);
      texts.set(own, "");
    } else {
      this.#streams.push(this.#stream(random(60), random(3) === 0));
    }
  }

  async #stream(count, isStopped) {
    const stream = this.channel.stream();
    const tokens = Array.from({ length: count + 1 }, (_, index) => `${index}🙂`);
    for (const token of tokens) {
      stream.write(token);
      await sleep(10);
    }
    const { seq, interrupted } = await (isStopped ? stream.stop() : stream.end());
    assert.equal(Boolean(interrupted), isStopped);
    this.texts.set(seq, tokens.join(""));
  }
}

async function readAll({ path }, username) {
  const messages = [];
  for (;;) {
    const last = messages.at(-1)?.seq ?? 0;
    const page = await cluster.request(`${path}/messages?after=${last}&limit=1000&username=${username}`);
    if (page.length === 0) return messages;
    messages.push(...page);
  }
}

let cluster;
before(async () => {
  cluster = await startCluster({ auth: "anonymous_manage = true" });
});
after(() => cluster?.stop());

it("a reader that was offline gets changes that replace each other", async (t) => {
  const target = await cluster.channel();
  const open = (url) => joined(connect(t, url, { username: "sample-a" }).channel(target.server, target.id));
  const [writer, reader] = [await open(cluster.urls[0]), await open(cluster.urls[2])];
  const streams = [writer.stream(), writer.stream(), writer.stream({ data: { n: 3 } }), writer.stream()];
  await writer.send("root", { data: { n: 5 } });
  for (const key of "ab") await writer.react(5, key);
  await until("the reactions", () => reader.state.pos === "5.2");

  await cluster.node(3).kill();
  for (const stream of streams) stream.write("text");
  await Promise.all([streams[0].stop(), streams[1].end(), streams[2].stop(), streams[3].flush()]);
  await Promise.all([
    writer.edit(1, "edited after a stop"),
    writer.edit(2, { data: { n: 2 } }),
    writer.delete(3),
    writer.edit(5, "replaced"),
    writer.edit(5, { message: "final", data: null }),
    writer.react(5, "a", false),
    writer.react(5, "a"),
    writer.send("reply", { thread: 5 }),
    writer.react(6, "c"),
  ]);
  await cluster.heal();
  await becomes(() => reader.state.messages, await readAll(target, "sample-a"));
  await streams[3].end();
});

slow(`clients converge through node kills (replay with SEED=${SEED})`, async (t) => {
  await cluster.heal();
  const target = await cluster.channel();
  await cluster.post(target, "root");
  const random = generator(SEED);
  const clients = [];
  function open(username, nodes, options) {
    const accord = connect(t, nodes, { username });
    const channel = accord.channel(target.server, target.id, { keep: 1e6, ...options });
    const client = { accord, channel, thread: channel.thread(1), seen: [], gaps: [] };
    channel.on("message", ({ seq }) => client.seen.push(seq));
    channel.on("gap", (error) => client.gaps.push(error));
    clients.push(client);
    return channel;
  }
  const urls = (first) => [...cluster.urls.slice(first), ...cluster.urls.slice(0, first)];

  const writers = [];
  for (const node of [0, 1, 2]) {
    const channel = await joined(open(`sample-${node}`, urls(node), { after: 0 }));
    writers.push(new Writer(channel, generator(random(2 ** 31))));
    // This reader knows one node only, so it is offline while that node is down.
    await joined(open(`sample-${node}`, cluster.urls[node], { history: 5 }));
  }
  let isFinished = false;
  t.after(() => (isFinished = true));
  const writing = Promise.all(writers.map((writer) => writer.run(() => isFinished)));
  /** Loads older pages while changes arrive, until each writer has made progress. */
  async function phase() {
    const goals = writers.map(({ writes }) => writes + PHASE_WRITES);
    const late = await joined(open(`sample-${random(3)}`, urls(random(3)), { history: random(4) }));
    const progress = until("writes", async () => {
      await late.loadOlder(7);
      return writers.every(({ writes }, index) => writes >= goals[index]);
    });
    await Promise.race([progress, writing]);
  }

  const first = random(3);
  await phase();
  // Killing each node in turn also hits the channel's leader.
  for (let kill = 0; kill < KILLS; kill++) {
    await cluster.nodes[(first + kill) % 3].kill();
    await phase();
    await cluster.heal();
    for (const { accord } of clients) accord.retryNow();
    await phase();
  }
  isFinished = true;
  await writing;

  const { seq: head } = await cluster.post(target, "the end");
  for (const { accord, channel, thread, seen, gaps } of clients) {
    const stored = await readAll(target, accord.state.username);
    await until("the last message", () => seen.at(-1) === head && thread.state.status === "ready");
    while (channel.state.hasOlder) await channel.loadOlder(1000);
    while (thread.state.hasMore) await thread.loadMore();
    assert.deepEqual(channel.state.messages, stored);
    await becomes(
      () => [thread.state.root, ...thread.state.replies],
      stored.filter(({ seq, thread }) => seq === 1 || thread === 1),
    );
    assert.deepEqual([seen, gaps], [stored.slice(seen[0] - 1).map(({ seq }) => seq), []]);
  }
  const promised = new Map([[1, "root"], [head, "the end"], ...writers.flatMap(({ texts }) => [...texts])]);
  const stored = await readAll(target, "sample-0");
  assert.deepEqual(new Map(stored.map(({ seq, message }) => [seq, message])), promised);
  t.diagnostic(`${writers.reduce((sum, { writes }) => sum + writes, 0)} writes, ${head} messages`);
});
