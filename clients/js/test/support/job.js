// One job of a node, in memory. It follows docs/build/workers.md, and stands in for a worker's `Cluster`.

import assert from "node:assert/strict";
import { setImmediate as tick } from "node:timers/promises";
import { AccordError } from "../../accord.js";
import { Run } from "../../worker/run.js";

const ID = "00000000-0000-7000-8000-000000000000";
const MESSAGE_BYTES_MAX = 16_384;
const STEP_BYTES_MAX = 262_144;
const LEVEL_12_FIELDS = [
  "steps",
  "key",
  "for_ms",
  "detail",
  "retry_after_ms",
  "truncated",
  "part",
  "restart",
  "reason",
];

export class FakeJob {
  state = "retrying";
  attempt = 0;
  text = "";
  parts = new Map();
  steps = {};
  /** The channel's messages, if the worker may read them. */
  messages;
  /** The accepted actions. */
  log = [];
  /** Called before and after each action. */
  onAction = () => {};
  /** Returns the user's reply. */
  reply = ({ message, data, key }) => `re ${data?.id ?? key ?? message}`;
  #command = "go";
  #revision = 0;
  #lease = 0;
  #index = 0;

  constructor({ level = 12, reply = "stream", ...fields } = {}) {
    this.level = level;
    this.bytesMax = reply === "stream" ? 2 ** 20 : MESSAGE_BYTES_MAX;
    Object.assign(this, fields);
  }

  get questions() {
    return this.log.filter(({ action, message }) => action === "wait" && message);
  }

  edit(command) {
    this.#command = command;
    this.#revision++;
  }

  expire() {
    if (this.state === "running") this.state = "retrying";
  }

  claim() {
    if (this.state === "retrying") this.attempt++;
    if (this.state !== "waiting") this.#restart();
    this.state = "running";
    this.#index = 0;
    const { attempt, checkpoint, input, question, steps } = this;
    const command = { message: this.#command };
    const claim = {
      job: ID,
      server: ID,
      channel: ID,
      text: command.message,
      command,
      attempt,
      checkpoint,
      input,
    };
    const limits = { message_bytes_max: MESSAGE_BYTES_MAX, answer_bytes_max: this.bytesMax };
    if (this.level >= 12) Object.assign(claim, limits, { steps, question, command_revision: this.#revision });
    return { ...structuredClone(claim), lease: String(++this.#lease) };
  }

  runOnce(handler, options) {
    const claim = this.claim();
    this.run = new Run(this, claim, { secret: claim.lease, leaseMs: 3_600_000, warn() {}, ...options });
    return this.run.execute(handler);
  }

  async finish(handler, options) {
    for (let runs = 0; this.state !== "done" && this.state !== "failed"; runs++) {
      assert.ok(runs < 200, "The job does not end.");
      await this.runOnce(handler, options);
    }
    return this;
  }

  async request(path, { body, headers }) {
    if (path.includes("/messages?"))
      return this.messages ?? Promise.reject(new AccordError("Forbidden.", 403));
    const [action, fields] = [path.split("/").at(-1), JSON.parse(JSON.stringify(body))];
    await tick();
    this.onAction();
    if (this.state !== "running" || headers["Accord-Lease"] !== String(this.#lease))
      throw new AccordError("The lease is lost.", 409, "/problems/lease-lost");
    this.#check(action, fields);
    this.#apply(action, fields);
    this.log.push({ action, ...fields });
    this.onAction();
  }

  #check(action, fields) {
    if (this.level < 12 && (action === "release" || LEVEL_12_FIELDS.some((name) => name in fields)))
      throw new AccordError("Not finalized.", 501);
    if ((fields.part || fields.restart) && this.bytesMax === MESSAGE_BYTES_MAX)
      throw new AccordError("Not streamed.", 409, "/problems/not-streaming");
    if (action === "append") assert.equal(fields.index, this.#index);
    const { steps = {}, checkpoint = {}, text = "", message, data } = fields;
    const draft = action === "complete" && this.bytesMax === MESSAGE_BYTES_MAX ? this.text : "";
    const sizes = [
      [this.text + text, this.bytesMax],
      [(message ?? draft) + (JSON.stringify(data) ?? ""), MESSAGE_BYTES_MAX],
      [JSON.stringify([steps, checkpoint]), 2 * STEP_BYTES_MAX],
      ...[checkpoint, ...Object.values(steps)].map((value) => [JSON.stringify(value), STEP_BYTES_MAX]),
      ...Object.keys(steps).map((name) => [name, 1_024]),
    ];
    if (sizes.some(([each, max]) => Buffer.byteLength(each) > max)) throw new AccordError("Too large.", 413);
  }

  #restart() {
    this.text = "";
    this.parts.clear();
  }

  #append({ text = "", part, restart }) {
    if (restart) this.#restart();
    this.#index++;
    this.text += text;
    if (part) this.parts.set(part.id, { ...part, at: this.parts.get(part.id)?.at ?? this.text.length });
  }

  #apply(action, fields) {
    Object.assign(this.steps, fields.steps);
    this.checkpoint = fields.checkpoint ?? this.checkpoint;
    if (action === "append") this.#append(fields);
    if (action === "wait") this.question = fields.message && { message: fields.message, data: fields.data };
    if (action === "complete") this.text = fields.message ?? this.text;
    if (action === "wait") this.input = fields.message && { message: this.reply(fields) };
    const fail = fields.retry ? "retrying" : "failed";
    this.state = { wait: "waiting", release: "released", complete: "done", fail }[action] ?? "running";
  }
}
