// The AI SDK's own chat on the transport, with a real node and a worker. use-chat.test.js adds a browser and failures.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { Chat } from "@ai-sdk/react";
import { lastAssistantMessageIsCompleteWithApprovalResponses } from "ai";
import { AccordChatTransport } from "../ai.js";
import { PermanentError, Worker } from "../worker.js";
import { becomes, connect } from "./support/clients.js";
import { inTime, until } from "./support/until.js";
import { createWorld } from "./support/world.js";

/** Each message as its role, followed by its texts, questions and tool calls. */
const summary = (messages) =>
  messages.map(({ role, parts }) => [
    role,
    ...parts.map((part) => part.text ?? part.data ?? part.url ?? `${part.input} ${part.state}`),
  ]);
const contents = ({ chat }) => JSON.parse(JSON.stringify(chat.messages.map(({ parts }) => parts)));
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
  async function open(t, id = world.channel.id, options = { agent: "dice" }, chatOptions = {}) {
    const accord = connect(t, world.cluster.urls, { username: "sample-a" });
    const transport = new AccordChatTransport(accord, world.channel.server, id, options);
    const messages = await transport.loadMessages();
    const { generateId, sendAutomaticallyWhen } = transport;
    const chat = new Chat({ transport, messages, generateId, sendAutomaticallyWhen, ...chatOptions });
    const follow = () => t.after(transport.subscribe((update) => (chat.messages = update(chat.messages))));
    const shows = (...messages) => becomes(() => summary(chat.messages), messages);
    const receives = async (text) => {
      const channel = accord.channel(world.channel.server, id);
      await until(`the message "${text}"`, () =>
        channel.state.messages.some(({ message }) => message === text),
      );
      channel.leave();
    };
    return { chat, transport, shows, receives, follow, join: () => accord.channel(world.channel.server, id) };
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
    const [before, after] = [
      ["assistant", "Well.", { ...question, reply: "/tmp" }],
      ["assistant", " In /tmp."],
    ];
    for (const { shows } of [second, await open(t, id, {})])
      await shows(["user", "Save it"], before, ["user", "/tmp"], after);
    await first.receives("/tmp");
    await ended(first.chat.resumeStream());
    assert.deepEqual(summary(first.chat.messages).at(-1), after);
  });

  async function help(job) {
    if (job.text !== "Help") return `Heard ${job.text}`;
    return `${(await job.ask("Refund?")).message}, ${(await job.ask("Close?")).message}`;
  }
  const refund = [
    ["user", "Help"],
    ["assistant", { text: "Refund?" }],
  ];
  const refunded = [
    ["user", "Help"],
    ["assistant", { text: "Refund?", reply: "yes" }],
  ];
  const close = ["assistant", { text: "Close?" }];
  const heard = (text) => [
    ["user", text],
    ["assistant", `Heard ${text}`],
  ];

  /** Returns a function that opens a tab on a new conversation. */
  async function converse(t, kind, reply = "stream", handler = help) {
    await work(t, handler, { triggers: [kind], reply });
    if (kind === "command")
      return (chatOptions, options) => open(t, undefined, { agent: "dice", ...options }, chatOptions);
    const accord = connect(t, world.cluster.urls, { username: "sample-a" });
    const { id } = await accord.openDirect(world.channel.server, [], { agent: "dice" });
    return (chatOptions, options = {}) => open(t, id, options, chatOptions);
  }
  const say = ({ chat }, text, messageId) => ended(chat.sendMessage({ text, messageId }));
  const jobStates = async ({ join }) =>
    (await join().request("/jobs")).sort((one, other) => one.seq - other.seq).map(({ state }) => state);

  for (const kind of ["command", "direct"]) {
    it(`answers no question from a stale tab, with the ${kind} trigger`, async (t) => {
      const tab = await converse(t, kind);
      const [first, empty] = [await tab(), await tab()];
      await say(first, "Help");
      const stale = await tab();
      await say(first, "yes");
      await say(stale, "stale");
      assert.match(stale.chat.error.message, /already answered/);
      await stale.shows(...refunded, ["user", "stale"], close);
      await say(empty, "unaware");
      await empty.shows(...heard("unaware"));
      await (await tab()).shows(...refunded, ["user", "yes"], close, ...heard("unaware"));
      await say(stale, "no");
      assert.deepEqual([stale.chat.status, stale.chat.lastMessage.parts[0].text], ["ready", "yes, no"]);
    });

    it(`cancels a job instead of answering it when a reply is resent, with the ${kind} trigger`, async (t) => {
      const tab = await (await converse(t, kind))();
      tab.follow();
      for (const text of ["Help", "yes"]) await say(tab, text);
      await ended(tab.chat.regenerate());
      const closed = [
        ["user", "Help"],
        ["assistant", { text: "Refund?", closed: true }],
      ];
      await tab.shows(...refund);
      await say(tab, "yes");
      await say(tab, "edited", tab.chat.messages.at(-2).id);
      await tab.shows(...closed, ...heard("edited"));
      assert.deepEqual(await jobStates(tab), ["cancelled", "cancelled", "done"]);
    });
  }

  it("accepts one of two simultaneous replies, and reports the other", async (t) => {
    const tab = await converse(t, "direct");
    await say(await tab(), "Help");
    const tabs = [await tab(), await tab()];
    await Promise.all(tabs.map((each) => say(each, "yes")));
    assert.deepEqual(tabs.map(({ chat }) => chat.status).sort(), ["error", "ready"]);
    await (await tab()).shows(...refunded, ["user", "yes"], close);
  });

  it("sends a queued message as a command, and answers an earlier question by its id", async (t) => {
    const tab = await (await converse(t, "direct"))({ experimental_queue: true });
    await Promise.all([say(tab, "Help"), say(tab, "early")]);
    await tab.shows(...refund, ...heard("early"));
    const metadata = { replyTo: tab.chat.messages[1].parts[0].id };
    await ended(tab.chat.sendMessage({ text: "yes", metadata }));
    await tab.shows(...refunded, ...heard("early"), ["user", "yes"], close);
  });

  it("repeats the command with its data, also after a reply, a refused reply or a reload", async (t) => {
    const tab = await converse(t, "direct", "stream", async (job) => {
      await job.ask(`${job.text} ${job.command.data?.doc}?`);
      return "Done";
    });
    const asks = ({ shows }, text, doc) => shows(["user", text], ["assistant", { text: `${text} ${doc}?` }]);
    const first = await tab();
    const refused = "x".repeat(20_000);
    await ended(first.chat.sendMessage({ text: refused }, { body: { doc: 1 } }));
    await say(first, "Read", first.chat.lastMessage.id);
    for (const text of ["yes", refused]) {
      await ended(first.chat.sendMessage({ text }, { body: { doc: "reply" } }));
      await ended(first.chat.regenerate());
      await asks(first, "Read", 1);
    }
    await say(first, "yes");
    const loaded = await tab();
    await ended(loaded.chat.regenerate());
    await asks(loaded, "Read", 1);
    await ended(loaded.chat.regenerate({ body: { doc: 2 } }));
    await say(loaded, "Print", loaded.chat.messages[0].id);
    for (const each of [loaded, await tab()]) await asks(each, "Print", 2);
  });

  /** Asks for the approval of one call for each word. */
  async function runTools(job) {
    const calls = job.text.split(" ").map((id) => ({ id, type: "tool-run", toolCallId: id, input: id }));
    for (const call of calls) await job.part({ ...call, state: "input-available" });
    for (const call of calls) {
      await job.ask("Sure?", { data: { toolCallId: call.id } });
      await job.part({ ...call, state: "output-available", output: "done" });
    }
  }
  const callsOf = ({ chat }) => chat.messages.flatMap(({ parts }) => parts.filter(({ input }) => input));
  const hasCalls = (tab, ...calls) =>
    becomes(() => callsOf(tab).map(({ input, state }) => `${input} ${state}`), calls);
  async function approve(tab, name, reason) {
    const find = () => callsOf(tab).find(({ input }) => input === name)?.approval;
    const { id } = await until("the request", find);
    await tab.chat.addToolApprovalResponse({ id, approved: true, reason });
  }

  for (const isSubscribed of [true, false]) {
    const mode = `${isSubscribed ? "with" : "without"} subscribe`;

    it(`sends approvals of earlier messages, also those given during a stream, ${mode}`, async (t) => {
      const handler = async (job) => {
        if (job.text === "loud") await job.stream("Wait");
        await (job.text.length === 1 ? runTools(job) : once(job.signal, "abort"));
      };
      const load = await converse(t, "direct", "stream", handler);
      const tabs = await Promise.all([..."abcde"].map(() => load()));
      for (const [index, each] of tabs.entries()) await say(each, "abcde"[index]);
      await tabs[4].transport.stop();
      const tab = await load();
      if (isSubscribed) tab.follow();
      const finished = () =>
        callsOf(tab)
          .flatMap(({ input, output }) => (output ? input : []))
          .join("");
      await approve(tab, "a");
      await becomes(() => [finished(), tab.chat.status], ["a", "ready"]);
      // The chat then ends with an assistant message, or with the user's.
      for (const [text, names, all] of [
        ["loud", "bc", "abc"],
        ["silent", "d", "abcd"],
      ]) {
        const sending = say(tab, text);
        await tab.receives(text === "loud" ? "Wait" : text);
        for (const name of names) await approve(tab, name);
        await Promise.all([tab.transport.stop(), sending]);
        assert.deepEqual([finished(), tab.chat.status], [all, "ready"]);
      }
      const view = (each) => [
        contents(each),
        each.chat.messages.map(({ metadata }) => !metadata?.interrupted),
      ];
      await becomes(() => view(tab), view(await load()));
    });

    it(`undoes a refused edit, regeneration or approval, ${mode}`, async (t) => {
      const handler = (job) => (job.text === "a" ? runTools(job) : help(job));
      const load = await converse(t, "direct", "stream", handler);
      const tab = await load();
      if (isSubscribed) tab.follow();
      for (const text of ["Old", "Older"]) await say(tab, text);
      await say(tab, "Help", tab.chat.messages[0].id);
      for (const text of ["yes", "no", "a"]) await say(tab, text);
      const [{ chat }, before, large] = [tab, contents(await load()), "x".repeat(20_000)];
      const messageId = chat.messages[0].id;
      for (const refused of [
        () => say(tab, large, messageId),
        () => chat.sendMessage({ parts: [{ type: "data-sample" }], messageId }),
        () => chat.regenerate({ messageId: chat.messages[3].id, body: { large } }),
        () => approve(tab, "a", large),
      ]) {
        chat.clearError();
        await refused();
        await becomes(() => [chat.status, contents(tab)], ["error", before]);
      }
      await approve(tab, "a");
      await hasCalls(tab, "a output-available");
    });
  }

  it("keeps the calls in order and in one message, after a stop and a deleted approval", async (t) => {
    const load = await converse(t, "direct", "stream", runTools);
    const tab = await load();
    await say(tab, "a b c");
    await approve(tab, "a");
    await hasCalls(tab, "a output-available", "b approval-requested");
    await tab.transport.stop();
    const channel = tab.join();
    await channel.delete(channel.state.messages.find(({ message }) => message === "yes").seq);
    const loaded = await load();
    await hasCalls(loaded, "a output-available", "b output-error", "c output-error");
    assert.equal(loaded.chat.messages.length, 2);
  });

  it("loads whole turns for any history, and does not count superseded ones", async (t) => {
    const load = await converse(t, "direct");
    const tab = await load();
    for (const text of ["Help", "yes", "no", "Help", "yes", "no"]) await say(tab, text);
    for (let history = 1; history <= 12; history++) {
      const loaded = contents(await load({}, { history }));
      assert.deepEqual(loaded, contents(tab).slice(history > 6 || loaded.length > 6 ? 0 : 6));
    }
    await say(tab, "Again");
    for (let count = 0; count < 4; count++) await ended(tab.chat.regenerate());
    assert.deepEqual(contents(await load({}, { history: 3 })).slice(-8), contents(tab).slice(-8));
  });

  it("loads a waiting turn that is older than the history", async (t) => {
    const load = await converse(t, "command");
    await say(await load(), "Help");
    for (const text of "abc") await world.cluster.post(world.channel, text);
    await (await load({}, { history: 2 })).shows(...refund);
  });

  it("shows an answer's own data-question parts, and takes none for a question", async (t) => {
    const tab = await (
      await converse(t, "direct", "stream", async (job) => {
        await job.part({ id: "q", type: "data-question", data: job.text === "A" ? { text: "Quiz" } : null });
      })
    )();
    for (const text of "ABA") await say(tab, text);
    assert.deepEqual(
      tab.chat.messages.map(({ parts: [part] }) => part?.text ?? part?.data),
      ["A", { text: "Quiz" }, "B", null, "A", { text: "Quiz" }],
    );
  });

  it("resumes with the turns that were stored since the load", async (t) => {
    const load = await converse(t, "direct");
    const tab = await load();
    await say(tab, "Old");
    const late = await load();
    await say(tab, "A", tab.chat.messages[0].id);
    await say(tab, "B");
    await late.receives("Heard B");
    const loaded = late.chat.messages;
    // React's strict mode resumes twice, which aborts the first call.
    await ended(Promise.all([late.chat.resumeStream(), late.chat.resumeStream()]));
    await late.shows(...heard("A"), ...heard("B"));
    assert.notEqual(late.chat.messages, loaded, "React renders only a new array");
  });

  it("stops no job of another tab", async (t) => {
    const tab = await converse(t, "direct");
    const tabs = [await tab(), await tab()];
    for (const each of tabs) await say(each, "Help");
    await ended(tabs[0].transport.stop());
    assert.deepEqual(await jobStates(tabs[0]), ["cancelled", "waiting"]);
  });

  it("drops an answer that is regenerated while it streams", async (t) => {
    let runs = 0;
    const tab = await converse(t, "direct", "stream", async (job) => {
      await job.stream(`Run ${++runs}`);
      if (runs === 1) await once(job.signal, "abort");
    });
    const { chat, shows } = await tab();
    const sending = chat.sendMessage({ text: "Go" });
    await shows(["user", "Go"], ["assistant", "Run 1"]);
    await ended(Promise.all([chat.regenerate(), sending]));
    await shows(["user", "Go"], ["assistant", "Run 2"]);
  });

  it("has the same parts live, resumed and in another tab, through a new attempt", async (t) => {
    const signals = new EventTarget();
    const tab = await converse(t, "direct", "stream", async (job) => {
      const call = { id: "c", type: "tool-roll", toolCallId: "c", input: job.attempt };
      await job.part({ id: "r1", type: "reasoning", text: "Think", state: "done" });
      await job.part({ id: "r2", type: "reasoning", text: "ing", state: "done", continues: true });
      await job.stream("🙂 One");
      await job.part({ ...call, state: "input-available" });
      await job.part({ id: "s", type: "step-start" });
      await job.part({ id: "d", type: "data-progress", data: 0 });
      await once(signals, "next");
      if (job.attempt === 1) throw new Error("sample failure");
      await job.part({ ...call, state: "output-available", output: 6 });
      await job.part({ id: "d", type: "data-progress", data: 1 });
      await job.part({ id: "u", type: "source-url", url: "urn:sample" });
      await job.stream("Two");
    });
    const [live, other] = [await tab(), await tab()];
    other.follow();
    const turn = (...rest) => [
      ["user", "Go"],
      ["assistant", "Thinking", "🙂 One", ...rest],
    ];
    const sending = say(live, "Go");
    await live.shows(...turn("1 input-available", 0));
    const resumed = await tab();
    const resuming = resumed.chat.resumeStream();
    for (const attempt of [1, 2]) {
      for (const { shows } of [live, other, resumed]) await shows(...turn(`${attempt} input-available`, 0));
      signals.dispatchEvent(new Event("next"));
    }
    await ended(Promise.all([sending, resuming]));
    const loaded = await tab();
    await loaded.shows(...turn("2 output-available", 1, "urn:sample", "Two"));
    for (const each of [live, other, resumed]) await becomes(() => contents(each), contents(loaded));
  });

  it("gives each parallel approval its own response, and refuses that of a stale tab", async (t) => {
    const tab = await converse(t, "direct", "stream", async (job) => {
      const calls = ["mail", "erase"].map((id) => ({ id, type: "tool-run", toolCallId: id, input: id }));
      for (const call of calls) await job.part({ ...call, state: "input-available" });
      const replies = await Promise.all(
        calls.map(({ toolCallId }) => job.ask("Sure?", { data: { toolCallId } })),
      );
      await job.part({ ...calls[0], state: "output-available", output: "sent" });
      await job.stream(replies.map(({ data }) => `${data.approved} ${data.reason}`).join());
    });
    const respond = async ({ chat }, approved, reason) => {
      await until("the question", () => chat.status === "ready");
      const { approval } = chat.lastMessage.parts.find(({ state }) => state === "approval-requested");
      await chat.addToolApprovalResponse({ id: approval.id, approved, reason });
    };
    const asked = (toolCallId, more) => ({ text: "Sure?", data: { toolCallId }, ...more });
    const turn = (...parts) => [
      ["user", "Go"],
      ["assistant", ...parts],
    ];
    const live = await tab({ sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses });
    await say(live, "Go");
    const stale = await tab();
    await stale.shows(...turn("mail approval-requested", asked("mail")));
    const mail = asked("mail", { reply: "yes" });
    for (const each of [live, stale]) {
      await respond(each, true, "fine");
      await each.shows(...turn("mail approval-responded", mail, "erase approval-requested", asked("erase")));
    }
    assert.match((await until("the refusal", () => stale.chat.error)).message, /already answered/);
    await respond(live, false, "never");
    const erase = asked("erase", { reply: "no" });
    await live.shows(
      ...turn("mail output-available", mail, "erase output-denied", erase, "true fine,false never"),
    );
    await becomes(() => live.chat.status, "ready");
    assert.deepEqual(contents(live), contents(await tab()));
  });

  for (const reply of ["stream", "message"]) {
    it(`follows another tab's replies, edits and deletions, with reply = ${reply}`, async (t) => {
      const tab = await converse(t, "direct", reply);
      const [one, other] = [await tab(), await tab()];
      for (const { follow } of [one, other]) follow();
      const allShow = async (...messages) => {
        for (const { shows } of [one, other, await tab()]) await shows(...messages);
      };
      await say(one, "Help");
      await allShow(...refund);
      await say(other, "yes");
      await allShow(...refunded, ["user", "yes"], close);
      await say(one, "no");
      const closed = ["assistant", { text: "Close?", reply: "no" }];
      await allShow(...refunded, ["user", "yes"], closed, ["user", "no"], ["assistant", "yes, no"]);
      await say(other, "A", other.chat.messages[0].id);
      await say(one, "B");
      await allShow(...heard("A"), ...heard("B"));
      await ended(other.chat.regenerate());
      await becomes(() => one.chat.lastMessage.id, other.chat.lastMessage.id);
      await allShow(...heard("A"), ...heard("B"));
      const channel = one.join();
      const seqOf = (text) => channel.state.messages.findLast(({ message }) => message === text).seq;
      await channel.delete(seqOf("A"));
      await channel.edit(seqOf("B"), "C");
      await allShow(["assistant", "Heard A"], ["user", "C"], ["assistant", "Heard B"]);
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
});
