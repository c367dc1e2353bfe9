// Agents of a server: their management, streamed replies, questions and direct conversations.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { freePort, startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { BUILTIN_AGENT, WEB_SECTION } from "./support/dev.js";
import {
  act,
  browse,
  click,
  committed,
  editor,
  gone,
  inspect,
  message,
  PHONE,
  say,
  see,
  shows,
  signIn,
  write,
} from "./support/page.js";

let browser;
let cluster;
before(async () => {
  const url = `http://127.0.0.1:${await freePort()}/v1`;
  const provider = `[[agent]]\nname = 'llm'\nkind = 'openai'\nmodel = 'sample'\nbase_url = '${url}'\nshared = true\n`;
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, tokens: true, config: WEB_SECTION + BUILTIN_AGENT + provider });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const agentPath = ({ server }, name = "research") => `/api/servers/${server}/agents/${name}`;
const placeholders = (page) => page.locator(".message:not([data-seq])", { hasText: "agent" });
const dialog = (page, name) => page.getByRole("dialog", { name, exact: true });
const hasText = (entry, text) => entry.locator(".text").getByText(text, { exact: true }).waitFor();

async function channelWithAgent() {
  const channel = await cluster.channel();
  await cluster.request(
    agentPath(channel),
    { kind: "worker", reply: "stream", triggers: ["command", "reply", "direct"] },
    "PUT",
  );
  return channel;
}

function visit({ server, id }, user, body, allow = ["read", "write"]) {
  return browse(browser, `${cluster.urls[0]}/#/chat/${server}/${id}`, async (page) => {
    await signIn(page, cluster.token(user, { allow }));
    await body(page);
  });
}

/** Claims the next job. `act` sends an action with its lease. */
async function claim(channel) {
  const body = { wait_ms: 1_000, lease_ms: 600_000 };
  const job = await until("a job", () => cluster.request(`${agentPath(channel)}/claim`, body));
  const url = `${cluster.urls[0]}/api/servers/${job.server}/channels/${job.channel}/jobs/${job.job}`;
  const headers = { "Accord-Lease": job.lease, "Content-Type": "application/json" };
  const act = async (action, fields) => {
    const response = await fetch(`${url}/${action}`, { method: "POST", headers, body: JSON.stringify(fields) });
    assert.equal(response.status, 200, await response.text());
  };
  return { ...job, act };
}

test("a streamed reply is one message through a new attempt, a reload and Stop, and its asker deletes it", async () => {
  const channel = await channelWithAgent();
  await visit(channel, "ada", async (page) => {
    await write(page, "/research tides");
    const first = await claim(channel);
    await see(placeholders(page), "Thinking");
    await first.act("append", { index: 0, text: "A false start" });
    await hasText(message(page, 2), "A false start");
    assert.equal(await placeholders(page).count(), 0);
    await first.act("fail", { error: "sample failure" });
    const second = await claim(channel);
    await second.act("append", { index: 0, text: "The moon" });
    await hasText(message(page, 2), "The moon");
    await see(message(page, 2), "Writing");
    await page.reload();
    await hasText(message(page, 2), "The moon");
    await second.act("append", { index: 1, text: " pulls" });
    await hasText(message(page, 2), "The moon pulls");
    await click(message(page, 2), "Stop");
    await see(message(page, 2), "Interrupted");
    assert.deepEqual(await page.locator(".text").allInnerTexts(), ["/research tides", "The moon pulls"]);
    await act(message(page, 2), "Delete…");
    await click(page.getByRole("dialog"), "Delete");
    await see(message(page, 2), "Message deleted");
  });
});

test("a failure notice and a cut answer are marked", async () => {
  const channel = await channelWithAgent();
  await visit(channel, "ada", async (page) => {
    for (const [seq, action, fields, mark] of [
      [2, "fail", { error: "sample failure", retry: false }, "Failed"],
      [4, "complete", { truncated: true }, "Cut off"],
    ]) {
      await write(page, "/research tides");
      const job = await claim(channel);
      await job.act("append", { index: 0, text: "The moon" });
      await hasText(message(page, seq), "The moon");
      await job.act(action, fields);
      await see(message(page, seq).locator(".state"), mark);
    }
    await inspect(page, "answer-marks");
  });
});

test("a question waits for its asker without polling, and a reply to the answer starts a job", async () => {
  const channel = await channelWithAgent();
  await cluster.post(channel, "/research refund order 7", "ada");
  const first = await claim(channel);
  await first.act("append", { index: 0, text: "Order 7 costs 12." });
  await first.act("wait", { message: "Refund it?" });
  await visit(channel, "bea", async (page) => {
    await see(message(page, 3), "Waiting for an answer from ada");
    assert.equal(await page.getByRole("button", { name: "Answer" }).count(), 0);
    let reads = 0;
    await page.clock.install();
    await page.reload();
    await see(message(page, 3), "Waiting for an answer from ada");
    page.on("request", (request) => {
      if (request.url().endsWith("/jobs")) reads++;
    });
    const polled = page.waitForRequest(/\/members\?/);
    await page.clock.runFor(6_000);
    await polled;
    assert.ok(reads <= 1, `${reads} reads`);
  });
  await visit(channel, "ada", async (page) => {
    await see(message(page, 3), "Waiting for your answer");
    await click(message(page, 3), "Answer");
    await page.keyboard.press("Escape");
    await gone(page, "Replying to");
    await click(message(page, 3), "Answer");
    await page.keyboard.type("yes");
    await inspect(page, "question");
    assert.equal(await placeholders(page).count(), 0);
    await page.keyboard.press("Enter");
    const second = await claim(channel);
    assert.equal(second.input.message, "yes");
    await gone(page, "Waiting for your answer");
    await second.act("wait", { until: Date.now() + 1_500 });
    const third = await claim(channel);
    await third.act("append", { index: 0, text: " Refunded." });
    await third.act("complete", {});
    await hasText(message(page, 2), "Order 7 costs 12. Refunded.");
    await page.getByRole("button", { name: "Stop" }).waitFor({ state: "detached" });
    await act(message(page, 2), "Reply");
    await page.keyboard.type("and order 8?\n");
    await (await claim(channel)).act("wait", { until: Date.now() + 3_600_000 });
    await see(message(page, 5), "research continues at");
    await click(message(page, 5), "Stop");
    await gone(page, "research continues at");
  });
});

test("a question in a closed thread is answered on a phone", async () => {
  const channel = await channelWithAgent();
  await cluster.post(channel, "root");
  await cluster.request(`${channel.path}/messages`, { username: "ada", message: "/research this", thread: 1 });
  await visit(channel, "ada", async (page) => {
    await page.setViewportSize(PHONE);
    await (await claim(channel)).act("wait", { message: "How deep?" });
    await see(placeholders(page), "Waiting for your answer");
    await click(placeholders(page), "Answer");
    await see(page.getByRole("group", { name: "Replying to" }), "How deep?");
    await inspect(page, "question-thread", [PHONE]);
    await page.keyboard.type("very\n");
    const { input } = await claim(channel);
    assert.deepEqual([input.message, input.thread], ["very", 1]);
  });
});

test("in a direct conversation with an agent, the next message answers its question", async () => {
  const channel = await channelWithAgent();
  await visit(channel, "ada", async (page) => {
    await click(page, "New direct message");
    await dialog(page, "New direct message").getByLabel("Agent").selectOption("research");
    await click(page, "Open");
    await see(page, "your direct conversation with the agent research");
    await see(page.getByRole("list", { name: "Direct messages" }).getByRole("link", { name: "research" }), "agent");
    await say(page, "Plan a trip");
    await see(placeholders(page), "Waiting to start");
    const first = await claim(channel);
    await first.act("wait", { message: "Where to?" });
    await see(page, "Replying to");
    await inspect(page, "agent-direct");
    await say(page, "Lisbon");
    const second = await claim(channel);
    assert.deepEqual([second.job, second.input.message], [first.job, "Lisbon"]);
  });
});

test("a reply shows its parts, each approval answers its own question, and superseded turns are marked", async () => {
  const channel = await channelWithAgent();
  await visit(channel, "ada", async (page) => {
    await click(page, "New direct message");
    await dialog(page, "New direct message").getByLabel("Agent").selectOption("research");
    await click(page, "Open");
    await see(page, "your direct conversation with the agent research");
    await say(page, "Refund order 7");
    const first = await claim(channel);
    await say(page, "Close my account");
    const second = await claim(channel);
    const tool = { type: "tool-refund", toolCallId: "a", state: "input-available", input: { order: "<b>7</b>" } };
    for (const [index, { before: text, ...part }] of [
      tool,
      { before: "I found **order 7**.", type: "reasoning", text: "It is " },
      { type: "reasoning", text: "unused.", continues: true },
      { type: "source-url", url: "https://shop.invalid/terms", title: "Refund terms" },
      { type: "source-url", url: "javascript:void 0", title: { toString: 1 } },
      { type: "<b>sample</b>", value: 1 },
    ].entries())
      await first.act("append", { index, text, part: { id: `${index}`, ...part } });
    await first.act("wait", { message: "Refund $20?", data: { toolCallId: "a" } });
    await second.act("wait", { message: "Close it?", data: { toolCallId: "b" } });
    const reply = message(page, 3);
    const outline = (status, rest) =>
      shows(reply.locator("summary, .text"), [
        `Tool refund ${status}`,
        "I found order 7.",
        "Reasoning",
        "<b>sample</b>",
        rest,
      ]);
    await outline("Needs approval", "");
    await see(reply, '"order": "<b>7</b>"');
    await reply.getByText("Reasoning").click();
    await see(reply, "It is unused.");
    await shows(reply.getByRole("link"), ["Refund terms"]);
    await inspect(page, "approval");

    for (const [seq, name, { job }, text, data] of [
      [4, "Approve", first, "yes", { toolCallId: "a", approved: true }],
      [5, "Deny", second, "no", { toolCallId: "b", approved: false }],
    ]) {
      await click(message(page, seq), name);
      const next = await claim(channel);
      assert.deepEqual([next.job, next.input.message, next.input.data], [job, text, data]);
      const state = data.approved ? "output-available" : "output-denied";
      await next.act("append", { index: 0, text: "As you wish.", part: { ...tool, id: "0", state } });
      await next.act("complete", {});
    }
    await outline("Done", "As you wish.");
    const post = { username: "ada", message: "Keep my account", supersedes: 2 };
    await cluster.request(`/api/servers/${first.server}/channels/${first.channel}/messages`, post);
    await page.reload();
    await outline("Done", "As you wish.");
    await see(message(page, 2), "Superseded");
    const marked = await page.locator(".superseded").evaluateAll((all) => all.map(({ dataset }) => dataset.seq));
    assert.deepEqual(marked, [..."25678"]);
    await see(reply, "Partly superseded");
  });
});

test("a manager adds, edits and deletes an agent, and allows a worker", async () => {
  const channel = await cluster.channel();
  const grants = `/api/servers/${channel.server}/grants`;
  await cluster.request(`${grants}/runner`, { allow: ["read"] }, "PUT");
  const manage = async (page) => {
    const [list, add, edit] = ["Agents", "Add an agent", "Edit research"].map((name) => dialog(page, name));
    await editor(page).waitFor();
    await click(page, "Agents");
    await click(list, "Add agent");
    await add.getByLabel("Name").fill("llm");
    await click(add, "Add");
    await see(add, "already exists");
    await add.getByLabel("Name").fill("research");
    await add.getByLabel("Description").fill("Finds <b>sources</b>.");
    await click(add, "Add");
    await see(list, "Finds <b>sources</b>.");
    const added = await cluster.request(agentPath(channel));
    assert.deepEqual([added.kind, added.reply, added.triggers], ["worker", "stream", ["command"]]);

    await click(list, "Edit research");
    await edit.getByLabel("Kind").selectOption("model");
    await edit.getByLabel("System prompt").fill("Be brief.");
    await edit.getByLabel("A reply to its answer").check();
    await edit.getByText("Access").click();
    await edit.getByLabel("Only some users").check();
    await edit.getByLabel("Allowed callers").fill("ada, bea");
    await edit.getByLabel("Calls per user and day").fill("5");
    await edit.getByText("Retries and order").click();
    await edit.getByLabel("Attempts per job").fill("30");
    await edit.getByLabel("Longest delay").fill("1.5");
    await edit.getByLabel("One job at a time").check();
    await inspect(page, "agent-form");
    await click(edit, "Save");
    await edit.waitFor({ state: "detached" });
    const changes = { provider: "llm", system_prompt: "Be brief.", callers: ["ada", "bea"], calls_per_user_per_day: 5 };
    const edited = await cluster.request(agentPath(channel));
    assert.deepEqual(edited, { ...edited, ...changes, kind: "model", triggers: ["command", "reply"] });
    assert.deepEqual([edited.attempts_max, edited.backoff_max_ms, edited.serial], [30, 1_500, true]);
    await click(list, "Edit research");
    await click(edit, "Save");
    await edit.waitFor({ state: "detached" });
    assert.deepEqual(await cluster.request(agentPath(channel)), edited);

    await click(list, "Allow workers");
    await page.keyboard.type("runner\n");
    await dialog(page, "Allow workers").waitFor({ state: "detached" });
    assert.deepEqual((await cluster.request(grants)).find(({ username }) => username === "runner").allow, [
      "read",
      "work",
    ]);
    await inspect(page, "agents");
    await click(list, "Revoke work from runner");
    await gone(list, "runner");
    assert.deepEqual((await cluster.request(grants)).find(({ username }) => username === "runner").allow, ["read"]);
    await click(list, "Delete research");
    await click(dialog(page, "Delete this agent?"), "Delete");
    await gone(list, "Finds");
    await click(list, "Close");

    // Another manager adds this one while the page is open.
    await cluster.request(agentPath(channel, "review"), { kind: "worker", description: "Reviews code." }, "PUT");
    await editor(page).pressSequentially("/re");
    await see(page.getByRole("group", { name: "Commands" }), "/review");
    assert.equal(await page.getByRole("button", { name: "/research" }).count(), 0);
    await write(page, "/help");
    await see(committed(page), "Reviews code.");
  };
  await visit(channel, "ada", manage, ["manage"]);
});
