// The transport's chunks, read by the AI SDK's own chat.

import assert from "node:assert/strict";
import { exchangesOf } from "../ai/messages.js";
import { Writer } from "../ai/writer.js";
import { withPart } from "../src/changes.js";
import { generator } from "./support/random.js";
import { slow } from "./support/tiers.js";

const STATES = [
  "input-streaming",
  "input-available",
  "approval-requested",
  "output-available",
  "output-error",
  "output-denied",
];

/** Makes one random change of a turn. */
function change({ answer, questions }, pick, time) {
  const last = questions.at(-1);
  const toolCallId = pick(["a", "b"]);
  if (last?.isOpen) {
    last.isOpen = false;
    last.reply = pick([undefined, { message: "", data: { toolCallId, approved: pick([true, false]) } }]);
    return;
  }
  const put = (part) => {
    answer.parts = withPart(answer.parts, {
      id: pick([..."uvwx"]),
      text_offset: answer.message.length,
      ...part,
    });
  };
  const call = { toolCallId, state: pick(STATES), input: time, output: time, errorText: "sample" };
  const place = { answer_offset: answer.message.length, answer_parts: answer.parts.length };
  const question = { id: `q${time}`, message: "Sure?", timestamp: time, data: { toolCallId }, ...place };
  pick([
    () => (answer.message += "🙂"),
    () =>
      put({
        type: "reasoning",
        text: pick(["a", "ab"]),
        state: pick(["streaming", "done"]),
        continues: pick([true, false]),
      }),
    () => put({ ...call, type: "tool-roll", title: pick([undefined, "Roll"]) }),
    () => put({ ...call, type: "dynamic-tool", toolName: "roll", preliminary: pick([undefined, true]) }),
    () =>
      put({
        type: pick(["data-sample", "source-url", "source-document", "step-start"]),
        data: time,
        title: `${time}`,
      }),
    () => questions.push({ question, isOpen: true }),
    () => pick([true, false]) && Object.assign(answer, { message: "", parts: [], edited_at: time }),
  ])();
}

slow("the chunks of a changing answer add up to the message that a reload shows", async () => {
  const { Chat } = await import("@ai-sdk/react");
  const random = generator(1);
  const pick = (items) => items[random(items.length)];
  for (let round = 1; round <= 300; round++) {
    const turn = {
      command: { id: "job" },
      answer: { message: "", parts: [], streaming: true },
      questions: [],
    };
    const writer = new Writer();
    const chunks = [];
    for (let time = 1; time <= 1 + (round % 20); time++) {
      change(turn, pick, time);
      chunks.push(...writer.write(exchangesOf(turn)[0].response));
    }
    const chat = new Chat({ transport: { sendMessages: async () => ReadableStream.from(chunks) } });
    await chat.sendMessage({ text: "Go" });
    const parts = JSON.parse(JSON.stringify(chat.lastMessage.parts));
    assert.deepEqual([round, chat.error, parts], [round, undefined, exchangesOf(turn)[0].response.parts]);
  }
});
