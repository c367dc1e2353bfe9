// A real AI SDK route behind a webhook agent. The stored reply must be what the SDK's own reader builds.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import {
  createUIMessageStream,
  dynamicTool,
  jsonSchema,
  pipeUIMessageStreamToResponse,
  readUIMessageStream,
  stepCountIs,
  streamText,
} from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { until } from "./support/until.js";
import { createWorld, serve } from "./support/world.js";

const block = (kind, delta) => [
  { type: `${kind}-start`, id: "0" },
  { type: `${kind}-delta`, id: "0", delta },
  { type: `${kind}-end`, id: "0" },
];
const call = (toolName) => ({ type: "tool-call", toolCallId: toolName, toolName, input: '{"a":1}' });
const finish = (unified) => ({
  type: "finish",
  finishReason: { unified },
  usage: { inputTokens: {}, outputTokens: {} },
});
const FIRST = [
  ...block("reasoning", "Look it up."),
  ...block("text", "One moment 🙂"),
  ...["weather", "broken", "dynamic", "denied", "unknown"].map(call),
  finish("tool-calls"),
];
const FAILED = [
  ...block("reasoning", "Wrong."),
  ...block("text", "It is h").slice(0, 2),
  { type: "error", error: "busy" },
];
const LAST = [
  { type: "source", sourceType: "url", id: "u", url: "https://example.org", title: "Oslo" },
  ...block("text", "It is cold."),
  { type: "source", sourceType: "document", id: "d", mediaType: "text/plain", title: "Report" },
  call("asks"),
  finish("tool-calls"),
];

function route(steps) {
  const response = { headers: { "retry-after-ms": "1" } };
  const model = new MockLanguageModelV4({
    doStream: async () => ({ stream: ReadableStream.from(steps.shift()), response }),
  });
  const weather = { inputSchema: jsonSchema({ type: "object" }), execute: () => ({ celsius: 4 }) };
  const broken = { ...weather, execute: () => Promise.reject(new Error("down")) };
  return createUIMessageStream({
    execute({ writer }) {
      writer.write({ type: "start" });
      for (const data of [1, 2]) writer.write({ type: "data-progress", id: "p", data });
      writer.write({ type: "data-toast", data: 3, transient: true });
      const result = streamText({
        model,
        prompt: "Weather?",
        tools: { weather, broken, dynamic: dynamicTool(weather), denied: weather, asks: weather },
        toolApproval: { denied: "denied", asks: "user-approval" },
        stopWhen: stepCountIs(2),
        streamRetries: 1,
        // As in docs/build/webhooks.md.
        async onError() {
          await new Promise((resolve) => setTimeout(resolve));
          writer.write({ type: "reset-step" });
        },
      });
      writer.merge(result.toUIMessageStream({ sendSources: true, sendStart: false }));
    },
  });
}

const url = await serve((_request, response) =>
  pipeUIMessageStreamToResponse({ response, stream: route([FIRST, FAILED, LAST]) }),
);
process.env.ROUTE_SECRET = "sample";
const config = `[[agent]]\nname = "bot"\nkind = "webhook"\nurl = "${url}"\nsecret_env = "ROUTE_SECRET"
reply = "stream"\nparts = true`;

const withoutIds = (parts) =>
  JSON.parse(JSON.stringify(parts, (key, value) => (key === "id" ? undefined : value)));

describe("an AI SDK route", () => {
  const world = createWorld({ size: 1, config });

  it("keeps its parts, except those of a step that the SDK has retried", async () => {
    await world.cluster.post(world.channel, "/bot Weather?");
    const reply = await until("the reply", async () =>
      (await world.cluster.messages(world.channel)).find(({ agent, streaming }) => agent && !streaming),
    );
    const said = "One moment 🙂\n\nIt is cold.";
    // Nobody can answer the last call's approval request.
    assert.deepEqual([reply.message, reply.truncated], [`${said} … (cut off)`, true]);
    const stored = reply.parts.flatMap(({ text_offset, ...part }, rank) => {
      const text = said.slice(text_offset, reply.parts[rank + 1]?.text_offset).trim();
      return text ? [part, { type: "text", text, state: "done" }] : [part];
    });
    let expected;
    for await (const { parts } of readUIMessageStream({ stream: route([FIRST, LAST]) })) expected = parts;
    assert.deepEqual(withoutIds(stored), withoutIds(expected));
    assert.deepEqual(
      stored.filter((part) => part.toolCallId).map(({ state }) => state),
      [
        "output-available",
        "output-error",
        "output-available",
        "output-denied",
        "output-error",
        "approval-requested",
      ],
    );
    assert.equal(stored[0].id, "p");
  });
});
