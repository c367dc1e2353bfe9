// The AI SDK's own chat on the transport, with a real node and a worker. examples/agent adds reloads and failures.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { Chat } from "@ai-sdk/react";
import { build } from "esbuild";
import { AccordChatTransport } from "../ai.js";
import { PermanentError, Worker } from "../worker.js";
import { becomes, connect } from "./support/clients.js";
import { inTime, until } from "./support/until.js";
import { createWorld, read } from "./support/world.js";

/** Each message as its role, followed by its texts and questions. */
const summary = (messages) =>
  messages.map(({ role, parts }) => [role, ...parts.map((part) => part.text ?? part.data)]);
const ended = (call) => inTime("the chat's call to end", call);

describe("the AI SDK's chat", () => {
  const world = createWorld({ size: 1, auth: "allowed_origins = ['loopback']\nanonymous_manage = true" });

  const define = (fields) =>
    world.cluster.request(
      `/api/servers/${world.channel.server}/agents/dice`,
      { kind: "worker", reply: "stream", ...fields },
      "PUT",
    );

  async function work(t, handler, fields) {
    await define(fields);
    const worker = new Worker(world.cluster.urls, { server: world.channel.server, agent: "dice" }, handler);
    worker.on("end", () => {});
    t.after(() => worker.stop({ graceMs: 0 }));
  }

  /** Does what a page does when it loads. */
  async function open(t, id = world.channel.id, options = { agent: "dice" }) {
    const accord = connect(t, world.cluster.urls, { username: "sample-a" });
    const transport = new AccordChatTransport(accord, world.channel.server, id, options);
    const chat = new Chat({ transport, messages: await transport.loadMessages() });
    const shows = (...messages) => becomes(() => summary(chat.messages), messages);
    const receives = async (text) => {
      const channel = accord.channel(world.channel.server, id);
      await until(`the message "${text}"`, () =>
        channel.state.messages.some(({ message }) => message === text),
      );
      channel.leave();
    };
    return { chat, transport, shows, receives };
  }

  for (const reply of ["stream", "message"]) {
    it(`replaces the text of a failed attempt, live and resumed, with reply = ${reply}`, async (t) => {
      const signals = new EventTarget();
      const handler = async (job) => {
        await job.stream(job.attempt === 1 ? "Wrong" : "Right");
        await once(signals, "next");
        if (job.attempt === 1) throw new Error("sample failure");
        await job.stream(" answer");
        return { data: job.command.data };
      };
      await work(t, handler, { reply });
      await world.cluster.post(world.channel, "Not part of this chat");
      const live = await open(t);
      const sending = live.chat.sendMessage({ text: "Why?" }, { body: { topic: "sky" } });
      await live.shows(["user", "Why?"], ["assistant", "Wrong"]);
      const resumed = await open(t);
      const resuming = resumed.chat.resumeStream();
      for (const text of ["Wrong", "Right"]) {
        for (const { shows } of [live, resumed]) await shows(["user", "Why?"], ["assistant", text]);
        signals.dispatchEvent(new Event("next"));
      }
      await ended(Promise.all([sending, resuming]));
      const loaded = await open(t);
      assert.equal(await loaded.transport.reconnectToStream(), null);
      for (const { chat, shows } of [live, resumed, loaded]) {
        await shows(["user", "Why?"], ["assistant", "Right answer"]);
        assert.deepEqual([chat.status, chat.lastMessage.metadata], ["ready", { data: { topic: "sky" } }]);
      }
    });
  }

  it("shows a question, and sends the next message as its reply, in a direct conversation", async (t) => {
    const handler = async (job) => {
      await job.stream("Well.");
      const { message } = await job.ask("Where?", { data: { kind: "path" } });
      await job.stream(` In ${message}.`);
    };
    await work(t, handler, { triggers: ["direct"] });
    const accord = connect(t, world.cluster.urls, { username: "sample-a" });
    const { id } = await accord.openDirect(world.channel.server, [], { agent: "dice" });
    const first = await open(t, id, {});
    await ended(first.chat.sendMessage({ text: "Save it" }));
    const second = await open(t, id, {});
    const question = { text: "Where?", data: { kind: "path" } };
    for (const { chat, shows } of [first, second]) {
      await shows(["user", "Save it"], ["assistant", "Well.", question]);
      await ended(chat.resumeStream());
      await shows(["user", "Save it"], ["assistant", "Well.", question]);
    }
    await ended(second.chat.sendMessage({ text: "/tmp" }));
    const answer = ["assistant", "Well. In /tmp.", { ...question, reply: "/tmp" }];
    for (const { shows } of [second, await open(t, id, {})])
      await shows(["user", "Save it"], answer, ["user", "/tmp"]);
    await ended(first.chat.resumeStream());
    await first.shows(["user", "Save it"], answer);
  });

  /** Returns a function that opens a tab on a new conversation. "Help" asks two questions, and returns the replies. */
  async function converse(t, kind, reply = "stream") {
    const handler = async (job) => {
      if (job.text !== "Help") return `Heard ${job.text}`;
      return `${(await job.ask("Refund?")).message}, ${(await job.ask("Close?")).message}`;
    };
    await work(t, handler, { triggers: [kind], reply });
    if (kind === "command") return () => open(t);
    const accord = connect(t, world.cluster.urls, { username: "sample-a" });
    const { id } = await accord.openDirect(world.channel.server, [], { agent: "dice" });
    return () => open(t, id, {});
  }
  const say = ({ chat }, text, messageId) => ended(chat.sendMessage({ text, messageId }));

  for (const kind of ["command", "direct"]) {
    it(`answers no question from a stale tab, by regenerating or by editing, with the ${kind} trigger`, async (t) => {
      const tab = await converse(t, kind);
      const [first, empty] = [await tab(), await tab()];
      await say(first, "Help");
      const stale = await tab();
      await say(first, "yes");
      const [regenerating, editing] = [await tab(), await tab()];
      await stale.receives("yes");
      await say(stale, "stale");
      assert.match(stale.chat.error.message, /already answered/);
      const asking = ["assistant", "", { text: "Refund?", reply: "yes" }, { text: "Close?" }];
      await stale.shows(["user", "Help"], asking, ["user", "stale"]);
      await ended(regenerating.chat.regenerate());
      await say(editing, "edited", editing.chat.lastMessage.id);
      await say(empty, "unaware");
      assert.deepEqual(
        [regenerating, editing, empty].map(({ chat }) => chat.lastMessage.parts[0].text),
        ["Heard yes", "Heard edited", "Heard unaware"],
      );
      await say(stale, "no");
      assert.deepEqual([stale.chat.status, stale.chat.messages[1].parts[0].text], ["ready", "yes, no"]);
    });
  }

  it("accepts one of two simultaneous replies, and reports the other", async (t) => {
    const tab = await converse(t, "direct");
    await say(await tab(), "Help");
    const tabs = [await tab(), await tab()];
    await Promise.all(tabs.map((each) => say(each, "yes")));
    assert.deepEqual(tabs.map(({ chat }) => chat.status).sort(), ["error", "ready"]);
    const asking = ["assistant", "", { text: "Refund?", reply: "yes" }, { text: "Close?" }];
    await (await tab()).shows(["user", "Help"], asking, ["user", "yes"]);
  });

  for (const reply of ["stream", "message"]) {
    it(`follows another tab, and restores no edited turn, with reply = ${reply}`, async (t) => {
      const tab = await converse(t, "direct", reply);
      const [one, other] = [await tab(), await tab()];
      for (const { chat, transport } of [one, other])
        t.after(transport.subscribe((update) => (chat.messages = update(chat.messages))));
      await say(one, "Help");
      await other.shows(["user", "Help"], ["assistant", "", { text: "Refund?" }]);
      await say(other, "yes");
      const refund = { text: "Refund?", reply: "yes" };
      await one.shows(["user", "Help"], ["assistant", "", refund, { text: "Close?" }], ["user", "yes"]);
      await say(one, "no");
      const answer = ["assistant", "yes, no", refund, { text: "Close?", reply: "no" }];
      for (const { shows } of [one, other])
        await shows(["user", "Help"], answer, ["user", "yes"], ["user", "no"]);
      await say(other, "A", other.chat.messages[0].id);
      await say(one, "B");
      await other.shows(["user", "A"], ["assistant", "Heard A"], ["user", "B"], ["assistant", "Heard B"]);
    });

    it(`marks a failure and a cut answer, live and after a reload, with reply = ${reply}`, async (t) => {
      const handler = ({ text }) => {
        if (text === "fail") throw new PermanentError("sample failure");
        return text === "long" ? "x".repeat(100_000) : "No answer is wrong.";
      };
      await work(t, handler, { reply });
      const live = await open(t);
      for (const text of ["fail", "fine", "long"]) await say(live, text);
      for (const { chat } of [live, await open(t)]) {
        const marks = chat.messages
          .filter(({ role }) => role === "assistant")
          .map(({ metadata }) => metadata);
        // A streamed reply holds the long answer whole.
        assert.deepEqual(marks, [{ failed: true }, {}, reply === "message" ? { truncated: true } : {}]);
      }
    });
  }

  it("cancels a job that is queued, running or waiting", async (t) => {
    await define();
    const { chat, transport, shows } = await open(t);
    const queued = chat.sendMessage({ text: "queued" });
    await until("the send", () => chat.status === "submitted");
    await ended(Promise.all([transport.stop(), queued]));
    await work(t, async (job) => {
      await job.stream(job.text);
      await (job.text === "waiting" ? job.ask("Sure?") : once(job.signal, "abort"));
    });
    const running = chat.sendMessage({ text: "running" });
    await shows(["user", "queued"], ["user", "running"], ["assistant", "running"]);
    await ended(Promise.all([transport.stop(), running]));
    assert.deepEqual([chat.status, chat.lastMessage.metadata], ["ready", { interrupted: true }]);
    await ended(chat.sendMessage({ text: "waiting" }));
    await ended(transport.stop());
    const jobs = await world.cluster.request(`${world.channel.path}/jobs`);
    assert.deepEqual(
      jobs.map(({ state }) => state),
      ["cancelled", "cancelled", "cancelled"],
    );
  });

  it("reports a message that it cannot send, or that no agent receives", async (t) => {
    const { chat } = await open(t);
    await ended(
      chat.sendMessage({
        text: "Look",
        files: [{ type: "file", mediaType: "text/plain", url: "data:," }],
      }),
    );
    assert.match(chat.error.message, /only text/);
    await ended(chat.sendMessage({ text: "Anyone?" }));
    assert.match(chat.error.message, /No agent/);
  });

  it("runs API.md's component in strict mode, and leaves the job running when it unmounts", async (t) => {
    let finish;
    await work(t, async (job) => {
      await job.stream("One");
      await new Promise((resolve) => (finish = resolve));
      await job.stream(" two");
    });
    const { server, id } = world.channel;
    const contents = `import { Accord } from "accord-client";
      import { StrictMode } from "react";
      import { createRoot } from "react-dom/client";
      const accord = new Accord(${JSON.stringify(world.cluster.urls)}, { username: "sample-a" });
      const [server, id] = ${JSON.stringify([server, id])};
      ${read("API.md").match(/```tsx\n(.*?)```/s)[1]}
      const root = createRoot(document.querySelector("main"));
      window.mount = async () =>
        root.render(<StrictMode><Assistant key={Math.random()} history={await transport.loadMessages()} /></StrictMode>);
      mount();`;
    const stdin = { contents, loader: "tsx", resolveDir: import.meta.dirname };
    const { outputFiles } = await build({
      stdin,
      jsx: "automatic",
      bundle: true,
      format: "esm",
      write: false,
    });
    const page = await world.tab();
    await page.addScriptTag({ content: outputFiles[0].text, type: "module" });
    const shows = (...texts) => becomes(() => page.locator("p").allTextContents(), texts);
    await page.getByRole("button", { name: "Ask" }).click();
    await shows("Roll for me", "One");
    const old = await page.locator("section").elementHandle();
    await page.evaluate(() => mount());
    await old.waitForElementState("hidden");
    finish();
    await shows("Roll for me", "One two");
  });
});
