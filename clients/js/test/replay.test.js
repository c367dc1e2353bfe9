// Replays of handlers, against a job in memory. Level 11 is a node without steps and `release`.

import assert from "node:assert/strict";
import { describe } from "node:test";
import { setImmediate as tick } from "node:timers/promises";
import { RetryLater } from "../worker.js";
import { FakeJob } from "./support/job.js";
import { generator } from "./support/random.js";
import { it } from "./support/tiers.js";

const SEED = Number(process.env.SEED || 1);
const CASES = Number(process.env.CASES || 80);

class Declined extends Error {
  code = "declined";
}
const decline = () => Promise.reject(new Declined("sample refusal"));

async function ticks(count) {
  for (let left = count; left > 0; left--) await tick();
}

/** Returns a list of calls, some of which hold further lists. */
function randomProgram(random, path = "") {
  const kinds = ["step", "flaky", "caught", "ask", "sleep", "tool", "nested", "parallel", "parallel"];
  return Array.from({ length: 1 + random(3) }, (_, index) => {
    const [id, kind] = [path + index, kinds[random(path.length < 4 ? kinds.length : 6)]];
    const branches = [...({ nested: "a", parallel: "abc" }[kind] ?? "")];
    return { id, kind, branches: branches.map((name) => randomProgram(random, id + name)) };
  });
}

async function checkRandomJob(seed) {
  const random = generator(seed);
  const program = randomProgram(random);
  const node = new FakeJob({ level: 11 + random(2) });
  const hasParts = node.level === 12;
  // A failed assertion within a handler would only fail an attempt.
  const faults = [];
  const [tried, fallbacks, results] = [new Set(), new Set(), new Map()];
  let interruptions = random(6);
  node.onAction = () => {
    if (random(50) === 0) node.level = 12;
    if (random(10) > 0 || interruptions-- <= 0) return;
    if (random(2)) node.expire();
    else node.run.stop(new Error("sample stop"), Promise.resolve());
  };

  async function step(job, id, action) {
    const result = await job.step(id, async () => {
      if (JSON.stringify(node.log).includes(`"${id} gave`)) faults.push(`saved step ${id} ran again`);
      if (fallbacks.has(id)) faults.push(`${id} ran after its fallback`);
      await action?.();
      await ticks(random(8));
      return `${id} gave ${random(1e9)}`;
    });
    if (result !== (results.get(id) ?? result)) faults.push(`${id} has two results`);
    results.set(id, result);
  }
  async function failOnce(id) {
    await ticks(random(8));
    if (!tried.has(id) && tried.add(id)) await decline();
  }
  const calls = {
    step: (job, { id }) => step(job, id, () => job.stream(`${id} `)),
    flaky: (job, { id }) => step(job, id, () => failOnce(id)),
    caught: (job, { id }) =>
      calls.flaky(job, { id }).catch((error) => {
        if (!(error instanceof Declined)) throw error;
        return step(job, `instead of ${id}`, () => fallbacks.add(id));
      }),
    async ask(job, { id }) {
      await ticks(random(4));
      const { message } = await job.ask("Approve?", { data: { id }, key: id.endsWith("0") ? id : undefined });
      if (message !== `re ${id}`) faults.push(`${id} got ${message}`);
    },
    async tool(job, { id }) {
      await job.part({ id, type: "called" });
      await ticks(random(12));
      await step(job, id, () => job.part({ id, type: "ran" }));
      await ticks(random(12));
      if (id.endsWith("0")) await job.part({ id, type: "shown" });
    },
    sleep: (job) => job.sleep(1),
    nested: (job, { id, branches }) => step(job, id, () => run(job, branches[0])),
    parallel: (job, { branches }) => Promise.all(branches.map((branch) => run(job, branch))),
  };
  async function run(job, list) {
    for (const call of list) await calls[call.kind](job, call);
  }

  await node.finish(async (job) => {
    await calls.flaky(job, { id: "first" }).catch(async (cause) => {
      await step(job, "report");
      throw new RetryLater(1, { cause });
    });
    await run(job, program);
  });
  const flatten = (list) => list.flatMap((call) => [call, ...call.branches.flatMap(flatten)]);
  const idsOf = (kind) => flatten(program).flatMap((call) => (call.kind === kind ? call.id : []));
  assert.deepEqual(faults, []);
  assert.equal(node.state, "done", node.log.at(-1).error);
  assert.deepEqual(node.questions.map(({ data }) => data.id).sort(), idsOf("ask"));
  if (hasParts)
    assert.deepEqual(
      [...node.parts.values()].map(({ id, type }) => `${id} ${type}`).sort(),
      idsOf("tool").map((id) => `${id} ${id.endsWith("0") ? "shown" : "ran"}`),
    );
  assert.deepEqual(node.text.split(" ").slice(0, -1).sort(), idsOf("step"));
}

it("ends random jobs, with each question, saved step, text and part once", async (t) => {
  // With a mock clock, the seed decides the order of all events.
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => 0);
  let clock = setImmediate(function advance() {
    t.mock.timers.tick(10);
    clock = setImmediate(advance);
  });
  t.after(() => clearImmediate(clock));
  for (let seed = SEED; seed < SEED + CASES; seed++)
    await checkRandomJob(Math.imul(seed, 0x9e3779b1)).catch((cause) => {
      throw new Error(`Replay with SEED=${seed} CASES=1 node --test test/replay.test.js`, { cause });
    });
});

describe("a question", () => {
  it("keeps its reply if a deploy adds one before it, or changes the text beside its key", async () => {
    const node = new FakeJob();
    const handler = (isNew) => async (job) => {
      const added = isNew && (await job.ask("Pay?", { key: "added" }));
      await job.stream("Replies: ");
      const { message } = await job.ask(isNew ? "Pay now?" : "Pay?", { key: "pay" });
      await job.stream(`${added.message}, ${message}`);
    };
    await node.runOnce(handler(false));
    await node.finish(handler(true));
    assert.deepEqual([node.text, node.questions.length], ["Replies: re added, re pay", 2]);
  });

  it("can be long and repeated, and the order of its data has no effect", async () => {
    const node = new FakeJob();
    node.reply = () => String(node.questions.length);
    await node.finish(async (job) => {
      const data = node.questions.length % 2 ? { a: 1, b: 2 } : { b: 2, a: 1 };
      const ask = async () => (await job.ask("?".repeat(2_000), { data })).message;
      return (await ask()) + (await ask());
    });
    assert.equal(node.text, "01");
  });

  it("fails the job if an equal one is open", async () => {
    const node = await new FakeJob().finish((job) =>
      Promise.allSettled([1, 9].map((n) => job.step(`${n}`, () => ticks(n)).then(() => job.ask("Sure?")))),
    );
    assert.deepEqual([node.state, node.questions], ["failed", []]);
    assert.match(node.log.at(-1).error, /own key/);
  });

  it("keeps its reply from an equal one that overtakes it, and gets it in another branch", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    for (const isEqual of [true, false]) {
      const [node, approved] = [new FakeJob(), []];
      async function tool(job, name, delay) {
        await delay;
        await job.ask(isEqual ? "Sure?" : name);
        approved.push(name);
      }
      await node.runOnce((job) =>
        Promise.all([tool(job, "mail"), tool(job, "delete", new Promise(() => {}))]),
      );
      node.runOnce((job) =>
        Promise.all([isEqual && tool(job, "mail", ticks(20)), tool(job, isEqual ? "delete" : "mail")]),
      );
      for (let count = 0; count < 100; count++) await tick().then(() => t.mock.timers.tick(100));
      assert.deepEqual(approved, isEqual ? [] : ["mail"]);
      assert.equal(/own key/.test(node.log.at(-1).error), isEqual);
    }
  });

  it("takes the reply in an older worker's checkpoint only if the posted question is equal", async () => {
    const checkpoint = {
      saved: { '["step","a",0]': { value: 7 } },
      waiting: { key: '["ask","Sure?",0]', attempt: 1 },
    };
    const [x, y] = [..."xy"].map((id) => ({ data: { id } }));
    const posted = { id: "q", seq: 2, agent: "bot", message: "Sure?", ...x };
    const input = { seq: 3, message: "yes", reply_to: "q" };
    for (const [questions, fields, text] of [
      [[x], {}, "7,yes"],
      [[{}], { messages: undefined }, "7,yes"],
      [[x], { input: { seq: 3, message: "yes", thread: 2 } }, "7,yes"],
      [[y, x], {}, "7,re y,yes"],
      [[{ ...x, key: "added" }, x], {}, "7,re x,yes"],
      [[{ key: "added" }, { key: "old" }], { messages: undefined }, "7,re added,re old"],
      [[y, x], { messages: undefined }, "7,re y,re x"],
      [[x], { messages: [{ ...posted, message: "Other?" }] }, "7,re x"],
      [[y, x], { messages: undefined, question: posted }, "7,re y,yes"],
      [[y, x], { input: undefined, question: posted }, "7,re y,"],
      [[x], { input: undefined }, "7,"],
      [[{ key: "added" }], { input: undefined }, "7,re added"],
    ])
      for (const isParallel of [false, true]) {
        const node = new FakeJob({
          checkpoint,
          state: "waiting",
          attempt: 1,
          input,
          messages: [posted],
          ...fields,
        });
        await node.finish(async (job) => {
          const results = [await job.step("a", () => 8)];
          for (const options of questions) {
            const asking = job.ask("Sure?", options).then((reply) => reply?.message);
            results.push(isParallel ? asking : await asking);
          }
          return `${await Promise.all(results)}`;
        });
        assert.equal(node.text, text);
      }
  });

  it("fails the job if it differs in each run, but not if its branch is slow", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const clock = setInterval(() => t.mock.timers.tick(10), 1);
    t.after(() => clearInterval(clock));
    let at = 0;
    const changing = (key) => (job) => job.ask("Ok?", { key, data: { at: at++ } }).then(() => "ok");
    const node = await new FakeJob().finish(changing());
    assert.deepEqual([node.state, node.questions.length], ["failed", 4]);
    assert.match(node.log.at(-1).error, /constant key/);
    assert.equal((await new FakeJob().finish(changing("ok"))).text, "ok");

    const slow = new FakeJob();
    await slow.finish(async (job) => {
      const ask = (_, n) => ticks(n < slow.questions.length ? 50 : 0).then(() => job.ask(`${n}?`));
      await Promise.all(Array.from({ length: 9 }, ask));
    });
    assert.deepEqual([slow.state, slow.questions.length], ["done", 9]);
  });
});

describe("a replay", () => {
  it("has the same winner of a race", async () => {
    const node = await new FakeJob().finish(async (job) => {
      const winner = await Promise.race([9, 1].map((n) => job.step(`${n}`, () => ticks(n).then(() => n))));
      await job.sleep(1);
      return `${winner}`;
    });
    assert.equal(node.text, "1");
  });

  it("runs a step again whose error was caught and then thrown", async () => {
    const node = await new FakeJob().finish((job) =>
      job
        .step("pay", () => (job.attempt === 1 ? decline() : "paid"))
        .catch(async (cause) => {
          await job.sleep(1);
          throw new RetryLater(1e9, { cause });
        }),
    );
    assert.deepEqual([node.text, node.attempt], ["paid", 2]);
    assert.equal(node.log.find(({ action }) => action === "fail").retry_after_ms, 3_600_000);
  });

  it("keeps a caught failure that is not the cause of a RetryLater", async () => {
    const later = () => Promise.reject(new RetryLater(1));
    for (const end of [later, (job) => job.step("ship", later), (job) => job.sleep(1).then(later)]) {
      const handler = async (job) => {
        const result = await job
          .step("pay", () => (job.attempt === 1 ? decline() : "paid"))
          .catch(() => job.step("handle", () => "handled"));
        return job.attempt === 1 ? end(job) : result;
      };
      for (const each of [handler, (job) => job.step("outer", () => handler(job))])
        assert.equal((await new FakeJob().finish(each)).text, "handled", `${end}`);
    }
  });

  it("runs a failed step again after another step only for a RetryLater", async () => {
    const later = (cause) => Promise.reject(new RetryLater(1, { cause }));
    const saga = (job) =>
      job
        .step("pay", () => (job.attempt < 3 ? decline() : "paid"))
        .catch(async (error) => {
          await job.step("undo", () => {});
          throw error;
        });
    for (const handler of [saga, (job) => job.step("outer", () => saga(job))]) {
      const { state, attempt, log } = await new FakeJob().finish(handler);
      assert.deepEqual([state, attempt], ["failed", 1]);
      assert.match(log.at(-1).detail, /sample refusal.*"pay".*RetryLater/);
      const retried = await new FakeJob().finish((job) => handler(job).catch(later));
      assert.deepEqual([retried.text, retried.attempt], ["paid", 3]);
      const node = new FakeJob();
      await node.runOnce((job) => handler(job).catch(decline));
      assert.match(node.log.at(-1).detail, /"pay".*RetryLater/);
    }
  });

  it("runs a step again after a loop of tries and sleeps", async () => {
    for (const giveUp of [(last) => last, () => new RetryLater(1), () => new Error("sample failure")]) {
      const node = await new FakeJob().finish(async (job) => {
        for (let tries = 1; ; tries++) {
          const result = await job
            .step("pay", () => (job.attempt === 1 ? decline() : "paid"))
            .catch((error) => error);
          if (result === "paid") return result;
          await job.sleep(1);
          if (tries === 3) throw giveUp(result);
        }
      });
      assert.deepEqual([node.text, node.attempt], ["paid", 2]);
    }
  });

  it("runs failed steps again for a RetryLater without a cause, unless a result has followed", async () => {
    const later = () => Promise.reject(new RetryLater(1));
    for (const [fallback, text] of [
      [(job) => job.step("b", decline).catch(later), "a"],
      [(job) => job.step("b", decline).catch((cause) => Promise.reject(new RetryLater(1, { cause }))), "b"],
      [(job) => job.step("b", later), "b"],
      [(job) => job.step("b", () => job.step("inner", () => {}).then(decline)).catch(later), "b"],
      [(job) => Promise.all([job.step("b", () => ticks(9)), ticks(5).then(later)]), "b"],
      [(job) => job.ask("By invoice?").then(later), "b"],
    ]) {
      const node = await new FakeJob().finish((job) =>
        job
          .step("a", () => (job.attempt === 1 ? decline() : "a"))
          .catch(() => (job.attempt === 1 ? fallback(job) : "b")),
      );
      assert.equal(node.text, text, `${fallback}`);
    }
  });

  it("keeps a failure if a later attempt ends before it reaches the fallback", async () => {
    for (const error of [new RetryLater(1), new Error("sample failure"), undefined]) {
      const node = await new FakeJob().finish((job) =>
        job
          .step("card", () => (job.attempt === 1 ? decline() : "paid twice"))
          .catch(async (caught) => {
            await job.sleep(1);
            if (job.attempt === 2) throw error ?? caught;
            await job.step("invoice", () => {});
            return job.attempt === 1 ? decline() : "paid once";
          }),
      );
      assert.deepEqual([node.state, node.text], error ? ["done", "paid once"] : ["failed", ""]);
    }
  });

  it("does not shift the results of a loop's steps into the place of a failure", async () => {
    for (const wrap of [(cause) => cause, (cause) => new RetryLater(1, { cause }), () => new RetryLater(1)]) {
      const sent = [];
      const { log } = await new FakeJob().finish(async (job) => {
        const errors = [];
        for (const to of "ab")
          await job.step("mail", () => (to === "a" ? decline() : sent.push(to))).catch((e) => errors.push(e));
        if (job.attempt === 1) throw wrap(errors[0]);
      });
      assert.deepEqual(sent, ["b"]);
      assert.match(log.find(({ action }) => action === "fail").detail, /"mail".*own name/);
    }
  });

  it("follows a failure although another step hangs", async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const node = new FakeJob();
    node.runOnce((job) => Promise.all([job.step("a", () => new Promise(() => {})), job.step("b", decline)]));
    for (let seconds = 0; seconds < 600; seconds++) await tick().then(() => t.mock.timers.tick(1_000));
    assert.equal(node.log.at(-1).detail, "sample refusal");
  });

  it("is not needed for a sleep that has lost a race", async () => {
    const node = new FakeJob();
    await node.runOnce((job) => Promise.race([job.step("a", () => "a"), job.sleep(60_000)]));
    assert.deepEqual([node.state, node.text], ["done", "a"]);
  });

  it("lets no step win a race that it has lost to a timer", async () => {
    const node = await new FakeJob().finish(async (job) => {
      const slow = job.step("slow", () => ticks(40).then(() => "slow"));
      const winner = await Promise.race([slow, ticks(9).then(() => "timer")]);
      await job.ask(winner);
      return winner;
    });
    assert.equal(node.text, "timer");
  });

  it("keeps the markers and the inner errors of a failure", async () => {
    const marker = Symbol.for("sample");
    const node = await new FakeJob().finish(async (job) => {
      const thrown = Object.assign(new AggregateError([new Error("inner")]), { [marker]: true });
      const error = await job.step("a", () => Promise.reject(thrown)).catch((caught) => caught);
      await job.sleep(1);
      return `${error[marker]} ${error.errors[0].message}`;
    });
    assert.equal(node.text, "true inner");
  });

  it("stops if an error of an unknown class leads to another path", async () => {
    const tests = {
      done: (error) => error.code === "declined",
      failed: (error) => error instanceof Declined,
    };
    for (const [state, isDeclined] of Object.entries(tests)) {
      const node = new FakeJob();
      const handler = (job) =>
        job.step("pay", decline).catch((error) => (isDeclined(error) ? job.sleep(1) : Promise.reject(error)));
      await node.runOnce(handler);
      node.steps = JSON.parse(JSON.stringify(node.steps).replace("Declined", "OfAnotherProcess"));
      await node.finish(handler);
      assert.deepEqual([node.state, node.attempt], [state, 1]);
    }
  });
});

describe("parts", () => {
  const large = "x".repeat(60_000);
  async function handler(job) {
    await job.stream("🙂");
    await job.step("tools", async () => {
      for (const id of "abcdea") await job.part({ id, type: "sample", large }).then(() => job.stream(id));
    });
    await job.sleep(1);
    if (job.attempt === 1) throw new Error("sample failure");
  }

  it("keep their places in a new attempt, and are not sent again after a wait", async () => {
    const { parts, log } = await new FakeJob().finish(handler);
    assert.equal(`${[...parts.values()].map(({ id, at }) => id + at)}`, "a2,b3,c4,d5,e6");
    assert.ok(!log.some(({ restart }) => restart));
  });

  it("fail the job at once if they are invalid or too large", async () => {
    for (const part of [{ id: "a" }, { id: "a", type: "sample", large: large + large }]) {
      const node = new FakeJob();
      await node.runOnce((job) => job.step("tool", () => job.part(part)));
      assert.equal(node.state, "failed");
    }
  });

  it("are left out with a warning on an older node, and refused without a streamed reply", async (t) => {
    const warn = t.mock.fn();
    const older = await new FakeJob({ level: 11 }).finish(handler, { warn });
    assert.deepEqual([older.text, warn.mock.callCount()], ["🙂abcdea", 1]);
    const { state, attempt } = await new FakeJob({ reply: "message" }).finish(handler);
    assert.deepEqual([state, attempt], ["failed", 1]);
  });
});

it("replaces half a surrogate pair, and lets a handler mark its answer as cut", async () => {
  const half = "🙂"[0];
  const node = await new FakeJob().finish(async (job) => {
    const { message } = await job.ask(half, { data: { half } });
    return { message: message + (await job.step("a", () => [half, "\\ud83d"])) + half, truncated: true };
  });
  assert.deepEqual([node.text, node.log.at(-1).truncated], ["re \ufffd\ufffd,\\ud83d\ufffd", true]);
});

it("uploads each step once, also with a long text", async () => {
  const text = "🙂".repeat(200_000);
  const node = await new FakeJob().finish(async (job) => {
    for (const letter of "abc") await job.step(letter, () => letter.repeat(200_000));
    await job.step("text", () => job.stream(text));
    if (job.attempt === 1) throw new Error("sample failure");
  });
  assert.ok(node.text === text);
  const uploads = node.log.filter(({ action }) => action !== "append");
  assert.ok(Buffer.byteLength(JSON.stringify(uploads)) < 1_410_000);
});

for (const level of [11, 12])
  describe(`at feature level ${level}`, () => {
    it("an edit ends a job that has a result, unless edits are allowed", async () => {
      const edited = async (handler, options) => {
        const node = new FakeJob({ level });
        await node.runOnce(handler);
        node.edit("5000");
        return (await node.finish((job) => job.text, options)).log.at(-1);
      };
      const ask = (job) => job.ask("Sure?");
      const { error, reason } = await edited(ask);
      assert.match(error, /edited/);
      assert.equal(reason, level === 12 ? "edited" : undefined);
      assert.equal((await edited(ask, { allowEdits: true })).message, "5000");
      assert.equal((await edited(decline)).message, "5000");
    });

    it("a sleep does not depend on the worker's clock", async () => {
      const node = new FakeJob({ level });
      await node.runOnce((job) => job.sleep(60_000), { claimedAt: 0 });
      const { until, for_ms = until } = node.log.at(-1);
      assert.ok(for_ms >= 60_000 && for_ms < 86_400_000);
    });

    it("a large answer is whole, or cut and marked", async () => {
      const [long, huge] = [10_000, 400_000].map((count) => "€".repeat(count));
      for (const [reply, handler, lengthMin, isCut] of [
        ["stream", () => long, long.length, false],
        ["stream", (job) => job.stream(long).then(() => long), long.length, false],
        [
          "stream",
          (job) => job.stream("Thinking").then(() => long),
          level === 12 ? long.length : 5_400,
          level < 12,
        ],
        ["stream", () => huge, 349_500, true],
        ["message", () => ({ message: long, data: { a: 1 } }), 5_400, true],
        ["message", (job) => job.stream(long).then(() => job.sleep(1)), 5_400, true],
      ]) {
        const { text, log, state } = await new FakeJob({ level, reply }).finish(handler);
        assert.ok(state === "done" && text.length >= lengthMin, `${handler}`);
        assert.equal(text.replaceAll("€", ""), isCut && level === 11 ? " … (cut off)" : "");
        assert.equal(log.at(-1).truncated ?? false, isCut && level === 12);
      }
    });
  });
