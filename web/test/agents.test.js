// An agent's job, from its command to its reply.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { inTime, until } from "../../clients/js/test/support/until.js";
import { BUILTIN_AGENT, WEB_SECTION } from "./support/dev.js";
import { act, browse, click, committed, editor, gone, inspect, message, say, see, write } from "./support/page.js";

/** A model server, whose answer a test writes piece by piece. */
const model = createServer().unref();
let browser;
let cluster;
before(async () => {
  await once(model.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${model.address().port}/v1`;
  const agent = `[[agent]]\nname = 'ask'\nkind = 'openai'\nmodel = 'sample'\nbase_url = '${url}'\nconcurrency = 1\n`;
  // A test holds an answer open while it looks at the page.
  const patience = "idle_timeout_ms = 600000\n";
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, config: WEB_SECTION + BUILTIN_AGENT + agent + patience });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;
const job = (pane, text) => pane.locator(".message:not([data-seq])", { hasText: text });
const states = async (channel) => (await cluster.request(`${channel.path}/jobs`)).map(({ state }) => state);
const piece = (content, finish_reason) =>
  `data: ${JSON.stringify({ choices: [{ delta: { content }, finish_reason }] })}\n\n`;

/** Returns the model's response to the request that `action` causes. */
async function ask(action) {
  const requested = inTime("a request to the model", once(model, "request"));
  const [[, response]] = await Promise.all([requested, action()]);
  return response;
}

test("an agent is shown before its first word, its answer grows, and its reply replaces it", async () =>
  browse(browser, linkTo(await cluster.channel()), async (page) => {
    await write(page, "/aks why?");
    await see(page, "Did you mean /ask?");
    await editor(page).fill("/as");
    await click(page, "/ask");
    const response = await ask(() => page.keyboard.type("why is the sky blue?\n"));
    await job(page, "Thinking").getByRole("button", { name: "Stop" }).waitFor();
    response.writeHead(200, { "Content-Type": "text/event-stream" }).write(piece("Air scatters"));
    await see(job(page, "Answering"), "Air scatters");
    response.end(`${piece(" blue light.", "stop")}data: [DONE]\n\n`);
    await see(committed(page), "Air scatters blue light.");
    assert.equal(await job(page).count(), 0);
  }));

test("a page that opens later shows running and queued jobs, and stops them", async () => {
  const channel = await cluster.channel();
  const response = await ask(() => cluster.post(channel, "/ask first"));
  const aborted = once(response, "close");
  await cluster.post(channel, "/ask second");
  const third = await cluster.post(channel, "/ask third");
  // The commands are older than the history that the page loads.
  await Promise.all(Array.from({ length: 50 }, () => cluster.post(channel, "chatter")));
  await browse(browser, linkTo(channel), async (page) => {
    await see(job(page, "/ask first"), "Thinking");
    await see(job(page, "/ask second"), "Waiting to start");
    await inspect(page, "agent");
    // No frame reports this cancellation.
    await cluster.request(`${channel.path}/jobs/${third.id}`, undefined, "DELETE");
    await job(page, "/ask third").waitFor({ state: "detached" });
    await click(job(page, "/ask second"), "Stop");
    await job(page, "/ask second").waitFor({ state: "detached" });
    await click(job(page, "/ask first"), "Stop");
    await gone(page, "Thinking");
    await inTime("the request to the model to be aborted", aborted);
    assert.deepEqual(await states(channel), ["cancelled", "cancelled", "cancelled"]);
  });
});

test("a job in a thread is shown there, and disappears if it is cancelled between attempts", async () => {
  const channel = await cluster.channel();
  await browse(browser, linkTo(channel), async (page) => {
    await say(page, "root");
    await act(message(page, 1), "Reply in thread");
    const response = await ask(() => page.getByRole("textbox", { name: "Reply" }).pressSequentially("/ask why?\n"));
    await see(page.getByRole("log", { name: "Replies" }), "Thinking");
    await click(page, "Close thread");
    await see(job(page, "Thinking"), "In a thread");
    response.writeHead(429, { "Retry-After": "600" }).end();
    await until("the retry to be scheduled", async () => (await states(channel))[0] === "waiting");
    await see(job(page), /again/);
    await write(page, "/cancel");
    await committed(page).nth(2).waitFor();
    await job(page).waitFor({ state: "detached" });
  });
});
