// A support agent on the AI SDK. It streams its answer, and refunds an order once the customer has approved.
//
// Accord runs `answer` again after each wait and each crash. Steps that have finished then return their saved result.

import { appendFile } from "node:fs/promises";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { streamText, tool } from "ai";
import { z } from "zod";
import { PermanentError, Worker } from "../../clients/js/worker.js";

/** @import { ModelMessage, ToolContent } from "ai" */
/** @import { Job } from "../../clients/js/worker.js" */

const { ACCORD_URLS = "", ACCORD_KEY, ACCORD_SERVER, REFUNDS_FILE = "refunds.jsonl" } = process.env;
const { OPENAI_BASE_URL: baseURL = "", OPENAI_API_KEY: apiKey, OPENAI_MODEL = "" } = process.env;
const model = createOpenAICompatible({ name: "model", baseURL, apiKey, includeUsage: true })(OPENAI_MODEL);
/** Ends the job of a model that keeps calling tools. */
const TURNS_MAX = 8;

/** @param {Job} job */
async function answer(job) {
  /** @type {ModelMessage[]} */
  const messages = [...job.history, { ...job.command, message: job.text }]
    .filter(({ message, failed }) => message && !failed)
    .map(({ agent, message }) => ({ role: agent ? "assistant" : "user", content: message }));
  const usage = { input_tokens: 0, output_tokens: 0 };
  for (let turns = 0; turns < TURNS_MAX; turns++) {
    const turn = await job.step("model", () => callModel(job, messages));
    messages.push(...turn.messages);
    usage.input_tokens += turn.usage.inputTokens ?? 0;
    usage.output_tokens += turn.usage.outputTokens ?? 0;
    if (!turn.hasToolCalls) return { usage };
    /** @type {ToolContent} */
    const content = [];
    for (const { approvalId, toolCall } of turn.approvals) {
      const { order, amount } = /** @type {z.infer<typeof refundSchema>} */ (toolCall.input);
      const reply = await job.ask(`Refund $${amount} for order ${order}? Reply yes or no.`, {
        // The id is part of a saved step, so it names the same call in each run.
        key: approvalId,
        data: { toolCallId: toolCall.toolCallId },
      });
      const approved = /^\s*y(es)?\W*$/i.test(reply?.message ?? "");
      if (!approved) await showCall(job, toolCall, { state: "output-denied" });
      content.push({ type: "tool-approval-response", approvalId, approved, reason: reply?.message });
    }
    if (content.length > 0) messages.push({ role: "tool", content });
  }
  throw new PermanentError(`The model did not finish in ${TURNS_MAX} turns.`);
}

/**
 * Runs the tool calls that were approved, and streams one response of the model.
 * @param {Job} job
 * @param {ModelMessage[]} messages
 */
async function callModel(job, messages) {
  const result = streamText({
    model,
    instructions: "You help the customers of a shop. Do not repeat a refund that the customer has declined.",
    messages,
    tools: { refund: refundTool(job) },
    toolApproval: { refund: "user-approval" },
    abortSignal: job.signal,
  });
  for await (const part of result.stream) {
    if (part.type === "error") throw part.error;
    if (part.type === "text-delta") await job.stream(part.text);
    if (part.type === "tool-call") await showCall(job, part, { state: "input-available" });
    if (part.type === "tool-result")
      await showCall(job, part, { state: "output-available", output: part.output });
    if (part.type === "tool-error")
      await showCall(job, part, { state: "output-error", errorText: "The tool failed." });
  }
  const hasToolCalls = (await result.toolCalls).length > 0;
  if (hasToolCalls && (await result.text)) await job.stream("\n\n");
  const approvals = (await result.content).filter((part) => part.type === "tool-approval-request");
  return { messages: await result.responseMessages, usage: await result.usage, hasToolCalls, approvals };
}

/**
 * Adds a tool call to the answer, or updates it.
 * @param {Job} job
 * @param {{toolCallId: string, toolName: string, input: unknown}} call
 * @param {object} progress
 */
function showCall(job, { toolCallId, toolName, input }, progress) {
  return job.part({ id: toolCallId, type: `tool-${toolName}`, toolCallId, input, ...progress });
}

const refundSchema = z.object({ order: z.string(), amount: z.number().positive() });

/** @param {Job} job */
function refundTool(job) {
  return tool({
    description: "Refunds an amount in dollars for an order.",
    inputSchema: refundSchema,
    execute: (input, { toolCallId }) =>
      job.step(`refund ${toolCallId}`, async () => {
        // A crash before its result is saved repeats a step, so give a real payment service this idempotency key.
        const refund = { key: `${job.id}/${toolCallId}`, customer: job.command.username, ...input };
        await appendFile(REFUNDS_FILE, `${JSON.stringify(refund)}\n`);
        return { status: "refunded", ...input };
      }),
  });
}

// The short lease hands a dead worker's job to the next one after five seconds.
const options = { token: ACCORD_KEY, server: ACCORD_SERVER, agent: "support", leaseMs: 5_000 };
const worker = new Worker(ACCORD_URLS.split(","), options, answer);
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => worker.stop());
await worker.done;
