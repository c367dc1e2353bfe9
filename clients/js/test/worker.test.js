// Workers and webhooks against real nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { json } from "node:stream/consumers";
import { after, before, beforeEach, describe } from "node:test";
import { AccordError } from "../accord.js";
import { deleteAgent, getAgent, listAgents, putAgent } from "../agents.js";
import { PermanentError, RetryLater, runJob, Worker } from "../worker.js";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { it, slow } from "./support/tiers.js";
import { until } from "./support/until.js";
import { read, serve, texts } from "./support/world.js";

let onWebhook;
const webhook = await serve((request, response) => onWebhook(request, response));
process.env.SAMPLE_SECRET = "a sample secret that is long enough";
const config = `[[agent]]
name = "hook"
kind = "webhook"
url = "${webhook}"
secret_env = "SAMPLE_SECRET"
reply = "stream"
backoff_ms = 10
[[agent]]
name = "shared"
kind = "worker"
backoff_ms = 10`;

describe("a worker", () => {
  let cluster;
  let channel;
  let token;
  before(async () => {
    cluster = await startCluster({ tokens: true, config });
    token = cluster.token("sample-worker", { allow: ["work"] });
  });
  beforeEach(async () => {
    await cluster.heal();
    channel = await cluster.channel();
    await define({});
  });
  after(() => cluster?.stop());

  const define = (fields) =>
    cluster.request(
      `/api/servers/${channel.server}/agents/bot`,
      { kind: "worker", reply: "stream", ...fields },
      "PUT",
    );
  const jobOf = ({ id }) => cluster.request(`${channel.path}/jobs/${id}`);
  const reaches = (command, state) =>
    until(`a job to be ${state}`, async () => {
      const job = await jobOf(command);
      return job.state === state && job;
    });
  const transcript = async () => texts(await cluster.messages(channel));

  async function answerOf(command, state = "done") {
    await reaches(command, state);
    const answers = (await cluster.messages(channel)).filter(({ reply_to }) => reply_to === command.id);
    assert.equal(answers.length, 1);
    return answers[0];
  }

  async function reply(command, message) {
    const question = await until("a question", async () => (await jobOf(command)).question);
    await cluster.request(`${channel.path}/messages`, {
      username: command.username,
      message,
      reply_to: question.id,
    });
  }

  function work(t, handler, options) {
    const settings = { token, server: channel.server, agent: "bot", shuffle: false, ...options };
    const worker = new Worker(cluster.urls, settings, handler);
    worker.ends = [];
    worker.on("end", (end) => worker.ends.push(end));
    worker.on("warning", () => {});
    t.after(() => worker.stop({ graceMs: 0 }));
    return worker;
  }

  it("matches the reply to an older worker's question, without the right to read", async (t) => {
    const command = await cluster.post(channel, "/bot go");
    const { lease } = await until("a claim", () =>
      cluster.request(`/api/servers/${channel.server}/agents/bot/claim`, {}),
    );
    const checkpoint = { saved: {}, waiting: { key: '["ask","Sure?",0]', attempt: 1 } };
    const data = { id: 1 };
    const response = await fetch(`${cluster.urls[0]}${channel.path}/jobs/${command.id}/wait`, {
      method: "POST",
      headers: { "Accord-Lease": lease, "Content-Type": "application/json" },
      body: JSON.stringify({ message: "Sure?", data, checkpoint }),
    });
    assert.ok(response.ok, await response.text());
    await reply(command, "yes");
    work(t, async (job) => (await job.ask("Sure?", { data })).message);
    assert.equal((await answerOf(command)).message, "yes");
  });

  it("waits in a long peek while it is idle, and replaces streamed text with a long result", async (t) => {
    const { mock } = t.mock.method(globalThis, "fetch");
    const long = "x".repeat(20_000);
    work(t, async (job) => {
      await job.stream("Thinking");
      await job.part({ id: "a", type: "sample" });
      return long;
    });
    const isLongPeek = ({ arguments: [, init] }) => /"wait_ms":20000.*"peek":true/.test(init?.body);
    await until("a long peek", () => mock.calls.some(isLongPeek));
    const { message, parts, truncated } = await answerOf(await cluster.post(channel, "/bot"));
    assert.ok(message === long && !truncated);
    assert.deepEqual(parts, [{ id: "a", type: "sample", text_offset: 0 }]);
  });

  it("batches text, and never splits a surrogate pair", async (t) => {
    const accord = connect(t, cluster.urls, { token: cluster.token("sample-reader") });
    const changes = [];
    (await joined(accord.channel(channel.server, channel.id))).on("change", (each) => changes.push(each));
    const long = `a${"🙂€".repeat(30_000)}`;
    work(t, async (job) => {
      for (let count = 0; count < 500; count++) await job.stream(".");
      await job.stream(["\ud83d"]);
      await becomes(transcript, ["/bot go", ".".repeat(500)]);
      job.stream(`\ude42${long}`);
      job.stream("\ud83d");
      return { data: { text: job.text }, usage: { input_tokens: 1, output_tokens: 2 } };
    });
    const command = await cluster.post(channel, "/bot go");
    const { message, data } = await answerOf(command);
    assert.equal(message, `${".".repeat(500)}🙂${long}\ufffd`);
    assert.deepEqual(data, { text: "go" });
    assert.deepEqual((await jobOf(command)).usage, { input_tokens: 1, output_tokens: 2 });
    await until("the end", () => changes.at(-1)?.end);
    assert.ok(changes.length < 50, `${changes.length} changes`);
  });

  /** Streams outside and inside steps, asks, sleeps, and fails its first attempt at the end. */
  function longHandler(effects) {
    return async (job) => {
      await job.stream("a");
      for (const letter of "bc") {
        const result = await job.step("letter", async () => {
          await job.stream(letter);
          effects.push(letter);
          return { letter, at: new Date(0) };
        });
        assert.deepEqual(result, { letter, at: "1970-01-01T00:00:00.000Z" });
      }
      const { message } = await job.ask("Which?", { data: { choices: 2 } });
      await job.stream(message);
      await job.sleep(1);
      await job.step("last", () => void effects.push("last"));
      await job.stream(String(job.attempt));
      if (job.attempt === 1) {
        await becomes(async () => (await transcript())[1], "abcX1");
        throw new Error("sample failure");
      }
    };
  }

  async function checkLongJob(name, effects) {
    const command = await cluster.post(channel, `/${name} go`);
    await reply(command, "X");
    await answerOf(command);
    assert.deepEqual(await transcript(), [`/${name} go`, "abcX2", "Which?", "X"]);
    assert.deepEqual(effects, ["b", "c", "last"]);
  }

  it("repeats no step and no text after a wait, and writes all text again in a new attempt", async (t) => {
    const effects = [];
    const { ends } = work(t, longHandler(effects));
    await checkLongJob("bot", effects);
    await becomes(() => ends.map((end) => end.outcome), ["waiting", "waiting", "failed", "completed"]);
  });

  it("can be a webhook", async () => {
    const effects = [];
    onWebhook = async (request, response) => {
      runJob(cluster.urls, { body: await json(request), headers: request.headers }, longHandler(effects));
      response.writeHead(202).end();
    };
    await checkLongJob("hook", effects);
  });

  it("keeps a reply for the next attempt, and takes it for no other question", async (t) => {
    work(t, async (job) => {
      const first = await job.ask("First?");
      if (job.attempt === 1) throw new Error("sample failure");
      const second = await job.ask("Second?", { timeoutMs: 0 });
      return `${first.message} ${second}`;
    });
    const command = await cluster.post(channel, "/bot");
    await reply(command, "one");
    assert.equal((await answerOf(command)).message, "one undefined");
  });

  it("saves concurrent steps before it waits, also if they ask or are tried twice", async (t) => {
    const effects = [];
    let isFlaky = true;
    work(t, async (job) => {
      const flaky = () =>
        job.step("flaky", () => {
          if (!isFlaky) return effects.push("flaky");
          isFlaky = false;
          throw new Error("sample failure");
        });
      await flaky().catch(flaky);
      const ask = (name) => job.step(name, async () => (await job.ask(name)).message);
      const slow = async () => {
        await job.stream("slow ");
        await until("the text", async () => (await transcript()).includes("slow "));
        effects.push("slow");
      };
      const replies = await Promise.all([ask("A?"), ask("B?"), job.step("slow", slow)]);
      await job.stream(replies.join(""));
    });
    const command = await cluster.post(channel, "/bot");
    await reply(command, "a");
    await reply(command, "b");
    assert.equal((await answerOf(command)).message, "slow ab");
    assert.deepEqual(effects, ["flaky", "slow"]);
  });

  it("answers with the last run's text if that run does not reach the wait", async (t) => {
    let runs = 0;
    work(t, async (job) => {
      await job.stream(`run ${++runs}`);
      if (runs === 1) await job.sleep(0);
    });
    assert.equal((await answerOf(await cluster.post(channel, "/bot"))).message, "run 2");
  });

  it("does not retry what cannot succeed", async (t) => {
    const handlers = {
      permanent: () => Promise.reject(new PermanentError("No such order")),
      step: (job) => job.step("large", () => "x".repeat(300_000)).catch(() => "ignored"),
      json: (job) => job.step("bigint", () => 1n),
      result: () => ({ text: "mistyped" }),
      empty: () => {},
    };
    const errors = {
      permanent: /^(?!.*No such).*handler failed/,
      step: /step/,
      json: /BigInt/,
      result: /returns/,
    };
    work(t, (job) => handlers[job.text](job));
    for (const name of Object.keys(handlers)) {
      const job = await reaches(await cluster.post(channel, `/bot ${name}`), "failed");
      assert.equal(job.attempt, 1);
      assert.match(job.last_error, errors[name] ?? /message/);
    }
  });

  it("retries with the current state if its transaction is rejected", async (t) => {
    await define({ state: true });
    work(t, async (job) => {
      if (job.attempt === 1)
        await cluster.request(`${channel.path}/state`, { username: "sample-b", set: { count: 5 } });
      const { value = 0, version } = job.state.values.count ?? {};
      return { message: `${value + 1}`, state: { if: { count: version }, set: { count: value + 1 } } };
    });
    assert.equal((await answerOf(await cluster.post(channel, "/bot"))).message, "6");
  });

  slow("renews the lease of a silent handler, and aborts it when the job is cancelled", async (t) => {
    const { ends } = work(t, (job) => once(job.signal, "abort").then(() => "late"), { leaseMs: 15_000 });
    const command = await cluster.post(channel, "/bot");
    const { lease_expires_at } = await reaches(command, "running");
    await until("a renewal", async () => (await jobOf(command)).lease_expires_at > lease_expires_at);
    await cluster.request(`${channel.path}/jobs/${command.id}`, undefined, "DELETE");
    const { outcome, error, job } = await until("the end", () => ends[0]);
    assert.deepEqual([outcome, error.problem, job.signal.reason], ["lost", "/problems/lease-lost", error]);
    assert.ok(error instanceof AccordError);
    assert.deepEqual(await transcript(), ["/bot"]);
  });

  it("runs a limited number of jobs, and stops after they have finished or are released", async (t) => {
    const finish = new Map();
    const first = work(t, (job) => new Promise((resolve) => finish.set(job.text, resolve)), {
      concurrency: 2,
    });
    const commands = [];
    for (const text of "abc") {
      commands.push(await cluster.post(channel, `/bot ${text}`));
      if (text !== "c") await until("a handler", () => finish.has(text));
    }
    work(t, (job) => `second ${job.attempt}`);
    assert.equal((await answerOf(commands[2])).message, "second 1");
    first.stop({ graceMs: 600_000 });
    finish.get("a")("first");
    assert.equal((await answerOf(commands[0])).message, "first");
    await Promise.all([first.stop({ graceMs: 0 }), first.done]);
    assert.equal((await answerOf(commands[1])).message, "second 1");
  });

  it("releases a job that it claims while it stops", async (t) => {
    const command = await cluster.post(channel, "/bot");
    const { fetch } = globalThis;
    const spy = t.mock.method(globalThis, "fetch", async (url, init) => {
      const response = await fetch(url, init);
      if (url.endsWith("/claim") && response.status === 200 && !init.body.includes("peek"))
        first.stop({ graceMs: 600_000 });
      return response;
    });
    const first = work(t, () => "first", { leaseMs: 3_600_000 });
    await first.done;
    spy.mock.restore();
    work(t, (job) => `second ${job.attempt}`);
    assert.equal((await answerOf(command)).message, "second 1");
  });

  slow("reports a handler that hangs after its job's end, and frees its slot", async (t) => {
    const worker = work(t, (job) => job.text || job.ask("Sure?").catch(() => new Promise(() => {})), {
      concurrency: 1,
    });
    const problems = [];
    worker.on("warning", ({ problem }) => problems.push(problem));
    await cluster.post(channel, "/bot");
    await until("the end of the run", () => worker.ends[0]);
    assert.equal((await answerOf(await cluster.post(channel, "/bot next"))).message, "next");
    assert.ok(problems.includes("/problems/handler-hung"));
  });

  it("delays a retry, and shows the reason only to workers and managers", async (t) => {
    work(t, () => Promise.reject(new RetryLater(600_000, { cause: new Error("sample secret") })));
    const command = await cluster.post(channel, "/bot");
    await until("a failure", async () => (await jobOf(command)).last_error);
    const { last_error, last_error_detail, next_attempt_at } = await jobOf(command);
    assert.doesNotMatch(last_error, /secret/);
    assert.match(last_error_detail, /sample secret/);
    assert.ok(next_attempt_at > command.timestamp + 500_000);
  });

  it("keeps its lease and its text when its node and the leader die", async (t) => {
    const { leader } = await until("a leader", async () => {
      const group = await cluster.request(`/api/cluster/channels/${channel.id}`);
      return group.leader && group;
    });
    const urls = [cluster.node(leader).url, ...cluster.urls];
    let text = "";
    let isKilled = false;
    const worker = new Worker(urls, { token, agent: "bot", server: channel.server, shuffle: false }, (job) =>
      job.stream(tokens()),
    );
    t.after(() => worker.stop({ graceMs: 0 }));
    async function* tokens() {
      for (let after = 0; after < 5; after += Number(isKilled)) {
        await new Promise((resolve) => setTimeout(resolve, 20));
        const token = `${text.length} `;
        text += token;
        yield token;
      }
    }
    const command = await cluster.post(channel, "/bot");
    await until("some text", async () => (await transcript())[1]);
    await cluster.node(leader).kill();
    isKilled = true;
    assert.equal((await answerOf(command)).message, text);
    assert.equal((await answerOf(await cluster.post(channel, "/bot again"))).agent, "bot");
    assert.equal((await jobOf(command)).attempt, 1);
  });

  slow("gives up its lease while all nodes are down, and claims again when they return", async (t) => {
    let runs = 0;
    const handler = (job) => (++runs === 1 ? once(job.signal, "abort") : "recovered");
    const worker = work(t, handler, { leaseMs: 2_000 });
    const warnings = [];
    worker.on("warning", (error) => warnings.push(error));
    const command = await cluster.post(channel, "/bot");
    await until("the handler", () => runs);
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    await until("the end and a warning", () => worker.ends[0] && warnings[0]);
    assert.equal(worker.ends[0].outcome, "lost");
    await cluster.heal();
    assert.equal((await answerOf(command)).message, "recovered");
  });

  it("serves an agent of the cluster, with one whole message", async (t) => {
    const handler = async (job) => {
      await job.stream("before ");
      await job.sleep(0);
      await job.stream("after");
    };
    work(t, handler, { server: undefined, agent: "shared" });
    assert.equal((await answerOf(await cluster.post(channel, "/shared"))).message, "before after");
  });

  it("refuses a send beyond the daily limit at once", async (t) => {
    await define({ calls_per_user_per_day: 1 });
    const accord = connect(t, cluster.urls, { token: cluster.token("sample-a") });
    const chat = accord.channel(channel.server, channel.id);
    // The first two calls may fall on different days.
    const results = await Promise.allSettled([..."abc"].map((text) => chat.send(`/bot ${text}`)));
    assert.equal(results.find(({ reason }) => reason).reason.problem, "/problems/daily-limit");
    await chat.send("later");
  });

  it("stops if its claims are refused", async (t) => {
    const refusal = (options) => work(t, () => "", options).done;
    await assert.rejects(refusal({ agent: "nobody" }), { problem: "/problems/unknown-agent" });
    await assert.rejects(refusal({ token: cluster.token("sample-a") }), { status: 403 });
    await assert.rejects(refusal({ token: () => Promise.reject(new AccordError("Out", 401)) }), AccordError);
    assert.throws(() => refusal({ agent: "../bot" }), TypeError);
    assert.throws(() => refusal({ concurrency: 0 }), TypeError);
    assert.throws(() => runJob(cluster.urls, { body: {}, headers: {} }, () => ""), /Accord-Lease/);
  });

  it("runs API.md's examples, in a direct conversation too", async (t) => {
    const accord = connect(t, cluster.urls, { token: cluster.token("sample-a", { allow: ["manage"] }) });
    const [text] = read("API.md").match(/## Agents of a server.*?### Steps/s);
    const code = [...text.matchAll(/```js\n(.*?)```/gs)].map(([, block]) => block).join("");
    const names = { accord, server: { id: channel.server }, nodes: cluster.urls, token, putAgent, Worker };
    const body = `${code.replace(/^import .*/gm, "")}; return { worker, direct };`;
    const run = new (async () => {}).constructor(...Object.keys(names), body);
    const { worker, direct } = await run(...Object.values(names));
    t.after(() => worker.stop());
    assert.equal(direct.agent, "dice");
    const chat = accord.channel(channel.server, direct.id, { history: 10 });
    const find = (pattern) => chat.state.messages.find(({ message }) => pattern.test(message));
    await chat.send("Roll for me");
    await chat.send("yes", { replyTo: (await until("the question", () => find(/\?$/))).id });
    await until("the answer", () => find(/^You rolled \d\. Then you rolled \d\.$/));

    assert.deepEqual((await getAgent(accord, channel.server, "dice")).triggers, ["command", "direct"]);
    await deleteAgent(accord, channel.server, "bot");
    const agents = await listAgents(accord, channel.server);
    assert.deepEqual(
      agents.filter(({ scope }) => scope === "server").map(({ name }) => name),
      ["dice"],
    );
  });
});
