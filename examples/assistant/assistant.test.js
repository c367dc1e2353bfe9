// The example in Chromium, with a real cluster and a mock model. $PYTHON must have the Python client.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { after, afterEach, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { keepFailure } from "../../clients/js/test/support/failure.js";
import { PATIENCE_MS, until } from "../../clients/js/test/support/until.js";

const requests = [];
let browser, cluster, mock, backend, page;

/** Serves the page, and queues each request to the model for the test to answer. */
async function serve(request, response) {
  if (request.url === "/v1/chat/completions") {
    requests.push({ headers: request.headers, body: await json(request), response });
    return;
  }
  const html = readFileSync(join(import.meta.dirname, "index.html"), "utf8");
  response.setHeader("Content-Type", "text/html");
  response.end(html.replace(/http:\/\/127\.0\.0\.1:808(\d)/g, (_, id) => cluster.node(id).url));
}

before(async () => {
  cluster = await startCluster({ auth: 'allowed_origins = ["loopback"]' });
  mock = createServer(serve).listen(0, "127.0.0.1");
  await once(mock, "listening");
  const url = `http://127.0.0.1:${mock.address().port}`;
  const env = {
    ...process.env,
    no_proxy: "127.0.0.1",
    ACCORD_URLS: cluster.urls.join(),
    OPENAI_BASE_URL: `${url}/v1`,
    OPENAI_MODEL: "mock",
    OPENAI_API_KEY: "sample-key",
  };
  const script = join(import.meta.dirname, "backend.py");
  backend = spawn(process.env.PYTHON ?? "python3", [script], { env, stdio: ["ignore", "pipe", "inherit"] });
  await until("the backend to be ready", () => backend.stdout.read());
  browser = await launchBrowser();
  page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  await page.goto(url);
  await page.waitForFunction(() => document.querySelector("form").onsubmit);
});

afterEach((t) => t.passed || keepFailure(browser));

after(async () => {
  backend?.kill();
  mock?.close().closeAllConnections();
  await Promise.all([browser?.close(), cluster?.stop()]);
});

async function ask(question) {
  await page.getByLabel("Question").fill(question);
  await page.keyboard.press("Enter");
  const request = await until("a request to the model", () => requests.shift());
  const event = (data) => request.response.write(`data: ${JSON.stringify(data)}\r\n\r\n`);
  const chunk = (delta, finish_reason = null) =>
    event({ object: "chat.completion.chunk", choices: [{ index: 0, delta, finish_reason }] });
  request.response.writeHead(200, { "Content-Type": "text/event-stream" }).write(": keep-alive\n\n");
  event({ object: "chat.completion.chunk", choices: [] });
  chunk({ role: "assistant", content: null });
  return { ...request, event, chunk };
}

const seeAnswer = (text) =>
  page.waitForFunction(
    (text) => document.querySelector("p:last-child")?.textContent === `assistant: ${text}`,
    text,
  );

async function findLeader() {
  const [server] = await cluster.request("/api/servers");
  const [channel] = await cluster.request(`/api/servers/${server.id}/channels`);
  const group = () => cluster.request(`/api/cluster/channels/${channel.id}`);
  return cluster.node(await until("a leader", async () => (await group()).leader));
}

test("an answer continues through a page reload and the death of its leader", async () => {
  const { headers, body, response, chunk } = await ask("Count for me.");
  assert.equal(headers.authorization, "Bearer sample-key");
  const messages = [{ role: "user", content: "Count for me." }];
  assert.deepEqual(body, { model: "mock", messages, stream: true });

  let text = "";
  let count = 0;
  const write = (content) => {
    text += content;
    chunk({ content });
  };
  /** Runs `action` while the model writes, and then expects the whole text. */
  async function during(action) {
    const timer = setInterval(() => write(` ${++count}`), 20);
    await action().finally(() => clearInterval(timer));
    write(".");
    await seeAnswer(`${text} …`);
  }
  write("<b>Grüße</b> 🙂\u2028\n");
  await seeAnswer(`${text} …`);
  await during(() => page.reload());
  await during(async () => {
    await (await findLeader()).kill();
    const seen = count;
    await page.getByText(new RegExp(` ${seen + 10}\\b`)).waitFor();
  });
  await during(() => page.reload());
  chunk({}, "stop");
  response.end("data: [DONE]\n\n");
  await seeAnswer(text);
  assert.equal(await page.locator("p").count(), 2);
});

test("Stop interrupts the answer and cancels the request to the model", async () => {
  const earlier = await ask("Say hello.");
  earlier.chunk({ content: "Hello." }, "stop");
  earlier.response.end("data: [DONE]\n\n");
  await seeAnswer("Hello.");
  const { body, response, chunk } = await ask("Go on forever.");
  assert.deepEqual(body.messages.slice(-3), [
    { role: "user", content: "Say hello." },
    { role: "assistant", content: "Hello." },
    { role: "user", content: "Go on forever." },
  ]);
  chunk({ content: "Once" });
  await seeAnswer("Once …");
  await page.getByRole("button", { name: "Stop" }).click();
  await seeAnswer("Once (interrupted)");
  await until("the request to be cancelled", () => {
    chunk({ reasoning_content: "No text follows." });
    return response.closed;
  });
});

test("a model that fails or hangs up leaves an interrupted answer", async () => {
  for (const error of [{ message: "The mock is overloaded." }, undefined]) {
    const { response, event, chunk } = await ask("Try this.");
    chunk({ content: "Half" });
    await seeAnswer("Half …");
    if (error) event({ error });
    else response.end();
    await seeAnswer("Half (interrupted)");
  }
});
