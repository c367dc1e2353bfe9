// Chromium and one node that asks for tokens: what a chat application uses.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import { until } from "./support/until.js";
import { createWorld, serve, startSite, texts } from "./support/world.js";

let completion;
const model = await serve((_request, response) => {
  completion = response.writeHead(200, { "Content-Type": "text/event-stream" });
});
const say = (content) =>
  completion.write(`data: ${JSON.stringify({ choices: [{ delta: { content } }] })}\n\n`);
const config = `[[agent]]\nname = "ask"\nkind = "openai"\nbase_url = "${model}/v1"\nmodel = "sample"`;

describe("a chat", () => {
  const world = createWorld({ size: 1, tokens: true, config });
  const join = (user, options) => world.join({ token: world.cluster.token(user) }, options);

  it("begins with history or after a seq, and loads older messages", async () => {
    for (const text of "abcde") await world.cluster.post(world.channel, text);
    const page = await join("sample-a", { history: 2 });
    await page.evaluate(() => Promise.all([channel.loadOlder(2), channel.loadOlder(2), channel.send("f")]));
    assert.deepEqual(texts(await page.evaluate(() => channel.state.messages)), [..."bcdef"]);
    assert.deepEqual(texts(await page.evaluate(() => channel.loadOlder())), ["a"]);
    assert.equal(await page.evaluate(() => channel.state.hasOlder), false);
    assert.deepEqual(texts(await page.evaluate(() => seen)), [..."def"]);

    const other = await join("sample-b", { after: 1 });
    await page.evaluate(() => channel.schedule("g", new Date()));
    await other.waitForFunction(() => seen.length === 6);
    assert.deepEqual(texts(await other.evaluate(() => seen)), [..."bcdefg"]);
  });

  it("shows who is present, who types, and an agent's growing answer", async () => {
    const [a, b] = [await join("sample-a"), await join("sample-b")];
    await a.waitForFunction(() => String(channel.state.presence.users) === "sample-a,sample-b");
    // Typing fades within seconds, so a listener records it.
    await a.evaluate(() => void channel.on("state", ({ typing }) => (window.typist ??= typing[0])));
    await b.evaluate(() => channel.sendTyping());
    await a.waitForFunction(() => window.typist === "sample-b");
    await b.evaluate(() => channel.send("/ask why?"));
    await until("the question", () => completion);
    say("🙂 Because");
    await a.waitForFunction(() => channel.state.answers[0]?.text === "🙂 Because");
    const late = await join("sample-c");
    say(" of light");
    for (const page of [a, late])
      await page.waitForFunction(() => channel.state.answers[0]?.text === "🙂 Because of light");
    completion.end("data: [DONE]\n\n");
    await a.waitForFunction(() => seen[1]?.message === "🙂 Because of light");
    assert.deepEqual(await a.evaluate(() => [channel.state.answers, channel.state.typing]), [[], []]);
  });

  it("keeps the order under a rate limit, and across leaving and joining", async () => {
    const page = await join("sample-fast");
    const written = Array.from({ length: 50 }, (_, index) => String(index));
    await page.evaluate(
      (written) =>
        Promise.all(
          written.map((text, index) => {
            if (index % 10 === 1) {
              channel.leave();
              window.channel = accord.channel(channel.server, channel.id);
            }
            return channel.send(text);
          }),
        ),
      written,
    );
    assert.deepEqual(texts(await world.cluster.messages(world.channel)), written);
  });

  it("rejects blank and oversized messages, and sends the next", async () => {
    const page = await join("sample-a");
    const outcomes = await page.evaluate(() =>
      Promise.all(
        [" ", "x".repeat(20_000), "x".repeat(70_000), "x".repeat(3e6), "fine"].map((text) =>
          channel.send(text).then(
            ({ seq }) => seq,
            ({ status }) => status,
          ),
        ),
      ),
    );
    assert.deepEqual(outcomes, [400, 400, 413, 413, 1]);
  });

  it("replaces a refused token, and renews an expiring one on the same socket", async () => {
    const page = await world.tab();
    const tokens = [{ seconds: -3600 }, { seconds: 4, allow: ["read"] }];
    await page.exposeFunction("getToken", () => world.cluster.token("sample-a", tokens.shift()));
    let isRenewed = false;
    page.on("websocket", (socket) =>
      socket.on("framereceived", ({ payload }) => {
        isRenewed ||= JSON.parse(payload).type === "authenticated";
      }),
    );
    await world.connect(page);
    await until("the renewal", () => isRenewed);
    assert.equal((await page.evaluate(() => channel.send("only the third token may write"))).seq, 1);
    assert.deepEqual(await page.evaluate(() => states.map(({ status, code }) => `${status} ${code}`)), [
      "connecting 4401",
      "connected 4401",
    ]);
  });

  it("closes for a bad token and for a foreign origin", async () => {
    const bad = await world.join({ token: "not.a.token" });
    const foreign = await world.join(
      { token: world.cluster.token("sample-a") },
      {},
      await world.tab(await startSite()),
    );
    const end = () => [accord.state.status, accord.state.code, channel.state.error.status];
    assert.deepEqual(await bad.evaluate(end), ["closed", 4401, 401]);
    assert.deepEqual(await foreign.evaluate(end), ["closed", 4403, 403]);
  });

  it("closes only the channel that is unknown or bans the user", async () => {
    const page = await join("sample-a");
    const sendTo = ({ server, id }) =>
      accord
        .channel(server, id)
        .send("Hello")
        .then(
          () => "sent",
          ({ status }) => status,
        );
    assert.equal(await page.evaluate(sendTo, { ...world.channel, id: randomUUID() }), 404);
    await world.cluster.request(`${world.channel.path}/bans/sample-a`, undefined, "PUT");
    await page.waitForFunction(() => channel.state.status === "closed" && channel.state.error.status === 403);
    assert.equal(await page.evaluate(sendTo, await world.cluster.channel()), "sent");
    assert.equal(await page.evaluate(() => states.length), 1);
  });
});
