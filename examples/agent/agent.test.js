// The example in Chromium, started with its own command, with a model whose every token the test writes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { becomes } from "../../clients/js/test/support/clients.js";
import { inTime, until } from "../../clients/js/test/support/until.js";
import { inspect, startExample } from "../shared/testing.js";

const calls = [];
const model = createServer(async (request, response) => {
  const { messages } = await json(request);
  response.writeHead(200, { "Content-Type": "text/event-stream" });
  const send = (chunk) => response.write(`data: ${JSON.stringify(chunk)}\n\n`);
  const end = (delta, finish_reason) => {
    send({ choices: [{ delta, finish_reason }], usage: { prompt_tokens: 10, completion_tokens: 3 } });
    response.end("data: [DONE]\n\n");
  };
  calls.push({
    messages,
    closed: once(response, "close"),
    say: (content) => send({ choices: [{ delta: { content } }] }),
    end: (content) => end({ content }, "stop"),
    refund(input) {
      const call = { index: 0, id: "call-1", function: { name: "refund", arguments: JSON.stringify(input) } };
      end({ tool_calls: [call] }, "tool_calls");
    },
  });
});
let example;

before(async () => {
  await once(model.listen(0, "127.0.0.1").unref(), "listening");
  const url = `http://127.0.0.1:${model.address().port}/v1`;
  example = await startExample("agent", { OPENAI_BASE_URL: url, OPENAI_MODEL: "sample", OPENAI_API_KEY: "" });
});
after(() => example?.stop());

const nextCall = () => until("a call of the model", () => calls.shift());
const isReady = (page) => page.locator('[role=log][aria-busy="false"]').waitFor({ state: "attached" });
const shows = (page, ...texts) => becomes(() => page.locator("article p").allTextContents(), texts);
const showsTool = (page, text) => becomes(() => page.locator(".tool").allTextContents(), [text]);

async function send(page, text) {
  await isReady(page);
  await page.getByRole("textbox").fill(text);
  await page.getByRole("button", { name: "Send" }).click();
}

async function read(page, route) {
  const { urls, server, channel, token } = await example.session(page);
  const url = `${urls[0]}/api/servers/${server}/channels/${channel}/${route}`;
  return (await fetch(url, { headers: { Authorization: `Bearer ${token}` } })).json();
}

function refunds(order) {
  const file = join(example.folder, "refunds.jsonl");
  const lines = existsSync(file) ? readFileSync(file, "utf8").trim().split("\n") : [];
  return lines.filter((line) => JSON.parse(line).order === order);
}

test("a job survives the death of all nodes while it waits, and of its worker while it answers", async (t) => {
  const page = await example.open(t);
  await send(page, "Refund order A7");
  const plan = await nextCall();
  plan.say("I can do that.");
  plan.refund({ order: "A7", amount: 20 });
  await page.getByText("Refund $20 for order A7? Reply yes or no.").waitFor();
  await showsTool(page, 'refund({"order":"A7","amount":20}) needs approval');
  await inspect(page, "agent-question");

  await example.crashAndRestart();
  await page.reload();
  await page.getByText("Refund $20 for order A7?").waitFor();
  assert.deepEqual(refunds("A7"), []);
  await send(page, "yes");
  (await nextCall()).say("This text is lo");
  await shows(page, "Refund order A7", "I can do that.", "yes", "This text is lo");

  await example.enter("w", "the worker is down");
  await example.enter("w", "the worker has started");
  const retry = await nextCall();
  assert.deepEqual(JSON.parse(retry.messages.at(-1).content), {
    status: "refunded",
    order: "A7",
    amount: 20,
  });
  retry.end("You have your $20 back.");
  const answer = "I can do that.\n\nYou have your $20 back.";
  await shows(page, "Refund order A7", "I can do that.", "yes", "You have your $20 back.");
  await showsTool(page, 'refund({"order":"A7","amount":20}) done');
  await isReady(page);

  assert.equal(refunds("A7").length, 1);
  const [job] = await read(page, "jobs");
  assert.deepEqual([job.state, job.usage], ["done", { input_tokens: 20, output_tokens: 6 }]);
  const answers = (await read(page, "messages?after=0")).filter(({ reply_to }) => reply_to === job.id);
  assert.deepEqual(
    answers.map(({ message, streaming }) => [message, streaming]),
    [[answer, undefined]],
  );
  assert.deepEqual(calls, []);
});

test("a declined refund is not made, and Stop ends the request to the model", async (t) => {
  const page = await example.open(t);
  await send(page, "Refund order B2");
  (await nextCall()).refund({ order: "B2", amount: 5 });
  await page.getByText("Refund $5 for order B2?").waitFor();
  await send(page, "no");
  const call = await nextCall();
  call.say("As you wish");
  await shows(page, "Refund order B2", "no", "As you wish");
  await showsTool(page, 'refund({"order":"B2","amount":5}) declined');
  await page.getByRole("button", { name: "Stop" }).click();
  await page.getByText("Stopped").waitFor();
  await inTime("the call of the model to be aborted", call.closed);
  assert.deepEqual(refunds("B2"), []);
});

test("useChat shows the exact text through a reload and a leader's death", async (t) => {
  const page = await example.open(t);
  const kill = await example.prepareKill(page);
  await send(page, "Count");
  const call = await nextCall();
  let text = "";
  const count = () => {
    const token = `${text.length} 🙂 `;
    text += token;
    call.say(token);
  };
  const counting = setInterval(count, 20);
  t.after(() => clearInterval(counting));
  const grows = async () => {
    const { length } = text;
    await until("more text", async () => {
      const [, shown = ""] = await page.locator("article p").allTextContents();
      assert.ok(text.startsWith(shown), shown);
      return shown.length > length;
    });
  };
  await grows();
  await page.reload();
  await grows();
  await kill();
  await grows();
  clearInterval(counting);
  call.end("Done.");
  await isReady(page);
  await shows(page, "Count", `${text}Done.`);
  await page.reload();
  await shows(page, "Count", `${text}Done.`);
});
