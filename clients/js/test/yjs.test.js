// The Yjs provider against a real cluster.

import assert from "node:assert/strict";
import { createHash, randomInt } from "node:crypto";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as Y from "yjs";
import { decodeRecord, encodeRecord, listOrphans, listRecords, withDocument } from "../yjs/records.js";
import { AccordProvider } from "../yjs.js";
import { becomes, connect } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { until } from "./support/until.js";

let cluster;

async function replaceCluster() {
  await cluster?.stop();
  cluster = await startCluster({ tokens: true, config: "[rates]\nenabled = false" });
}

before(replaceCluster);
after(() => cluster?.stop());

let fillers = 0;
/** Text without repetitions, which is the same in every run. */
const filler = (bytes) =>
  createHash("shake128", { outputLength: bytes / 2 })
    .update(String(fillers++))
    .digest("hex");

/** `gate` is awaited before each of the provider's transactions. */
function open(t, room, { doc = new Y.Doc(), allow, gate, ...options } = {}) {
  const accord = connect(t, cluster.urls, { token: cluster.token(`sample-${randomInt(1e9)}`, { allow }) });
  const provider = new AccordProvider(accord, room.server, room.id, doc, { intervalMs: 1, ...options });
  const channel = accord.channel(room.server, room.id);
  const transact = channel.transact.bind(channel);
  channel.transact = async (transaction) => {
    await gate?.(transaction);
    return transact(transaction);
  };
  const warnings = [];
  provider.on("warning", (warning) => warnings.push(warning));
  t.after(() => doc.destroy());
  return { accord, provider, channel, doc, text: doc.getText(), warnings };
}

function append({ provider, text }, content) {
  text.insert(text.length, content);
  return provider.flush();
}

async function readValues(room) {
  const { values } = await cluster.request(`${room.path}/state`);
  return Object.fromEntries(Object.entries(values).map(([key, { value }]) => [key, value]));
}

function textOf(values) {
  return withDocument(listRecords(values).map(decodeRecord), true, (doc) => doc.getText().toString());
}

/** Waits until the editors have saved and the cluster has their text, and returns it. */
async function converge(room, editors) {
  await Promise.all(editors.map(({ provider }) => provider.flush()));
  const stored = textOf(await readValues(room));
  await until("equal texts", () => editors.every(({ text }) => text.toString() === stored));
  return stored;
}

/** Stores each piece as a record of its own, without compacting. */
async function seed(room, pieces) {
  const doc = new Y.Doc();
  const sets = [];
  doc.on("update", (update) => sets.push(encodeRecord(update).head));
  for (const piece of pieces) doc.getText().insert(doc.getText().length, piece);
  const size = Math.min(128, Math.floor(40_000 / pieces[0].length));
  for (let start = 0; start < sets.length; start += size)
    await cluster.request(`${room.path}/state`, {
      set: Object.assign({}, ...sets.slice(start, start + size)),
    });
  return pieces.join("");
}

/** A gate that lets `count` transactions pass, and holds the others until `resume`. */
function stallAfter(count) {
  const stall = { isReached: false };
  const resumed = new Promise((resolve) => {
    stall.resume = resolve;
  });
  stall.gate = () => {
    if (count-- > 0) return;
    stall.isReached = true;
    return resumed;
  };
  return stall;
}

test("a document's earlier content and deletions are saved, and a newcomer writes nothing", async (t) => {
  const room = await cluster.channel();
  const doc = new Y.Doc();
  doc.getText().insert(0, "Grüße 🙂 from before");
  const first = open(t, room, { doc });
  assert.equal(await converge(room, [first]), "Grüße 🙂 from before");
  first.provider.destroy();
  await assert.rejects(first.provider.flush(), { problem: "/problems/closed" });
  first.text.delete(8, 12);
  assert.equal(await converge(room, [open(t, room, { doc })]), "Grüße 🙂");

  const reader = open(t, room, { allow: ["read"] });
  assert.equal(await converge(room, [reader]), "Grüße 🙂");
  await assert.rejects(append(reader, "!"), { status: 403 });
  assert.equal(reader.provider.state.isSaved, false);
  await cluster.request(room.path, undefined, "DELETE");
  await becomes(() => [reader.provider.state.status, reader.provider.state.error?.status], ["closed", 404]);
});

test("edits are merged into at most one transaction per interval", async (t) => {
  const room = await cluster.channel();
  let transactions = 0;
  const editor = open(t, room, { intervalMs: 125, gate: () => void transactions++ });
  const start = performance.now();
  for (let count = 0; count < 500; count++) {
    editor.text.insert(count, "a");
    await sleep(1);
  }
  assert.equal(await converge(room, [editor]), "a".repeat(500));
  assert.ok(transactions <= 2 + (performance.now() - start) / 125, `${transactions} transactions`);
});

test("awareness reaches newcomers, ends with its provider, and reports a state that is too large", async (t) => {
  const room = await cluster.channel();
  const first = open(t, room);
  first.provider.awareness.setLocalState({ name: "first" });
  await first.provider.flush();
  const { provider, warnings } = open(t, room);
  const seen = () => provider.awareness.getStates().get(first.doc.clientID);
  await becomes(seen, { name: "first" });
  first.channel.signal(null);
  first.channel.signal({ yjs: "*" });
  await becomes(() => warnings[0]?.problem, "/problems/invalid-update");
  first.provider.awareness.setLocalState({ name: filler(2_000) });
  await becomes(() => first.warnings[0]?.problem, "/problems/awareness-too-large");
  first.provider.destroy();
  await becomes(seen, undefined);
});

test("the events and flags follow y-websocket, through a disconnect, a failover and a deletion", async (t) => {
  t.after(() => cluster.heal());
  const room = await cluster.channel();
  const editor = open(t, room, { connect: false });
  const { accord, provider, text } = editor;
  const events = [];
  for (const name of ["status", "synced", "sync", "connection-close", "closed"])
    provider.on(name, (value) => events.push(value?.status ?? `${name} ${value?.code ?? value}`));
  const expect = async (...expected) => {
    await becomes(() => events, expected);
    events.length = 0;
  };
  const flags = () => [provider.shouldConnect, provider.wsconnecting, provider.wsconnected, provider.synced];
  const [once, removed] = [t.mock.fn(), t.mock.fn()];
  provider.once("connection-close", once);
  provider.on("sync", removed);
  provider.off("sync", removed);
  const UP = ["connecting", "connected", "synced true", "sync true"];
  const DOWN = ["synced false", "sync false", "disconnected"];

  assert.deepEqual(flags(), [false, false, false, false]);
  provider.connect();
  provider.connect();
  assert.deepEqual(flags(), [true, true, false, false]);
  await expect(...UP);
  assert.deepEqual(flags(), [true, false, true, true]);

  provider.disconnect();
  await expect("connection-close null", ...DOWN);
  text.insert(0, "a");
  const other = open(t, room);
  await append(other, "b");
  assert.deepEqual(
    [textOf(await readValues(room)), text.toString(), provider.state.isSaved],
    ["b", "a", false],
  );
  provider.connect();
  await expect(...UP);
  assert.equal((await converge(room, [editor, other])).length, 2);

  await cluster.node(accord.state.node.id).kill();
  await until("the failover", () => events.includes("sync true"));
  assert.deepEqual(events.slice(0, 8), ["connection-close 1006", ...DOWN, ...UP]);
  await cluster.request(room.path, undefined, "DELETE");
  await becomes(() => events.at(-1), "closed 4404");
  assert.deepEqual(
    [once.mock.calls.map((call) => call.arguments), removed.mock.callCount()],
    [[[null, provider]], 0],
  );
});

for (const [when, prepare] of [
  ["before the document has loaded", () => {}],
  ["within the interval", (editor) => append(editor, "")],
]) {
  test(`edits are saved if the provider is destroyed ${when}, and later ones are not`, async (t) => {
    const room = await cluster.channel();
    const doc = new Y.Doc();
    doc.getText().insert(0, "pay 1");
    const editor = open(t, room, { doc, intervalMs: 600_000 });
    await prepare(editor);
    editor.text.insert(5, "00");
    editor.provider.destroy();
    editor.text.insert(7, "0");
    editor.channel.leave();
    await becomes(() => editor.channel.state.status, "closed");
    assert.equal(textOf(await readValues(room)), "pay 100");
  });
}

test("an upload in parts continues after the provider is destroyed, and a refusal is reported", async (t) => {
  const room = await cluster.channel();
  const stall = stallAfter(2);
  const [paster, viewer] = [open(t, room, { gate: stall.gate }), open(t, room, { allow: ["read"] })];
  const pasted = filler(100_000);
  paster.text.insert(0, pasted);
  await until("the stall", () => stall.isReached);
  paster.text.insert(0, "!");
  paster.doc.destroy();
  stall.resume();
  await until("the whole text", () => viewer.text.toString() === `!${pasted}`);
  viewer.text.insert(0, "?");
  viewer.provider.destroy();
  await becomes(() => viewer.warnings.map(({ status }) => status), [403]);
});

test("cursors reach a viewer, return with a new provider, and end with a crashed client", async (t) => {
  const room = await cluster.channel();
  const first = open(t, room);
  // Without the periodic renewal and timeout, only the provider can add or remove a cursor.
  const stopClock = ({ awareness }) => clearInterval(awareness._checkInterval);
  stopClock(first.provider);
  for (let x = 1; x <= 100; x++) first.provider.awareness.setLocalState({ x });
  await first.provider.flush();
  await append(first, "a");
  const viewer = open(t, room, { allow: ["read"] });
  stopClock(viewer.provider);
  const seen = () => viewer.provider.awareness.getStates().get(first.doc.clientID);
  await becomes(seen, { x: 100 });
  first.provider.destroy();
  await becomes(seen, undefined);

  const second = open(t, room, { doc: first.doc });
  second.provider.awareness.setLocalState({ x: 0 });
  await becomes(seen, { x: 0 });
  second.accord.close();
  await becomes(seen, undefined);
});

test("concurrent writers and compactors never remove stored text", async (t) => {
  const room = await cluster.channel();
  // With such a short lease, they often take the lock from each other.
  const editors = [20, 200, 10_000].map((leaseMs) => open(t, room, { leaseMs }));
  const { channel } = open(t, room);
  const lengths = [];
  channel.on("values", () => channel.isCaughtUp && lengths.push(textOf(channel.values).length));
  await Promise.all(
    editors.map(async (editor) => {
      for (let count = 0; count < 80; count++) await append(editor, filler(count === 40 ? 100_000 : 10));
    }),
  );
  assert.equal((await converge(room, editors)).length, 3 * (100_000 + 79 * 10));
  assert.deepEqual(
    lengths,
    lengths.toSorted((a, b) => a - b),
  );
  assert.ok(listRecords(channel.values).length < 200);
  assert.deepEqual(
    editors.flatMap(({ warnings }) => warnings),
    [],
  );
});

test("a paster that stalls at any step blocks nobody, and can still finish", async (t) => {
  // The lock, two parts, the head and the release.
  for (let steps = 1; steps < 5; steps++) {
    const room = await cluster.channel();
    const stall = stallAfter(steps);
    const paster = open(t, room, { gate: stall.gate });
    const [stalled, next] = [filler(80_000), filler(80_000)];
    paster.text.insert(0, stalled);
    await until("the stall", () => stall.isReached);
    const other = open(t, room, { leaseMs: 300 });
    await other.provider.flush();
    await append(other, next);
    const values = await readValues(room);
    assert.ok(textOf(values) === (steps < 4 ? next : stalled + next), `step ${steps}`);
    assert.deepEqual(listOrphans(values), []);
    stall.resume();
    const text = await converge(room, [paster, other]);
    assert.ok([stalled + next, next + stalled].includes(text), `step ${steps}`);
  }
});

test("a compactor that stalls at any step loses nothing, and another one finishes its work", async (t) => {
  // The edit, the lock, two parts, the head with 126 deletions, the other deletions and the release.
  for (let steps = 1; steps < 7; steps++) {
    const room = await cluster.channel();
    const seeded = await seed(
      room,
      Array.from({ length: 200 }, () => filler(300)),
    );
    const stall = stallAfter(steps);
    const compactor = open(t, room, { gate: stall.gate });
    await compactor.provider.flush();
    await append(compactor, "!");
    await until("the stall", () => stall.isReached);
    assert.ok(textOf(await readValues(room)) === `${seeded}!`, `step ${steps}`);

    const other = open(t, room, { leaseMs: 300 });
    await other.provider.flush();
    let typed = "";
    await until("a compaction", async () => {
      typed += ".";
      await append(other, ".");
      const { values } = other.channel;
      return values["yjs-lock"] === null && listRecords(values).length < 64;
    });
    assert.deepEqual(listOrphans(other.channel.values), []);
    stall.resume();
    await converge(room, [compactor, other]);
    await append(compactor, "?");
    assert.ok((await converge(room, [compactor, other])) === `${seeded}!${typed}?`, `step ${steps}`);
  }
});

test("a writer that learns of its own commit only after the lease keeps the parts", async (t) => {
  const room = await cluster.channel();
  const { WebSocket } = globalThis;
  t.after(() => Object.assign(globalThis, { WebSocket }));
  let isDelayed = false;
  const held = [];
  // The ack of the head arrives, but the changes from there on wait until the writer has sent another transaction.
  globalThis.WebSocket = class extends WebSocket {
    set onmessage(listener) {
      super.onmessage = (event) => {
        if (isDelayed && JSON.parse(event.data).type === "state") held.push(() => listener?.(event));
        else listener?.(event);
      };
    }
  };
  const gate = ({ set }) => {
    isDelayed = Object.entries(set).some(([key, value]) => key.startsWith("yjs/") && value === 2);
    for (const deliver of held.splice(0)) deliver();
    if (set["yjs-lock"] === null) releases.push(readValues(room));
    return releases.at(-1);
  };
  const releases = [];
  const editor = open(t, room, { gate, leaseMs: 1_000 });
  const pasted = filler(80_000);
  editor.text.insert(0, pasted);
  await until("the head", () => isDelayed);
  const index = releases.length;
  assert.ok(textOf(await until("the release", () => releases[index])) === pasted);
});

test("a document outlives more edits than the state holds, up to its size limit", async (t) => {
  const room = await cluster.channel();
  const editors = [open(t, room), open(t, room)];
  // The undo history keeps deleted text in this document, but must not keep it in the cluster.
  new Y.UndoManager(editors[0].text);
  for (let round = 0; round < 3; round++) {
    editors[0].text.delete(0, editors[0].text.length);
    await append(editors[0], filler(2_400_000));
  }
  await converge(room, editors);
  editors[1].text.delete(0, 2_000_000);
  await converge(room, editors);

  // Each of these pastes fits, but not both.
  const results = await Promise.allSettled(editors.map((editor) => append(editor, filler(1_400_000))));
  assert.deepEqual(results.map(({ reason }) => reason?.problem).sort(), [
    "/problems/document-too-large",
    undefined,
  ]);
  const [refused, accepted] = results[0].reason ? editors : editors.toReversed();
  await append(accepted, "still writable");
  accepted.text.delete(400_000, 1_400_000);
  await until("the refused paste to be saved", () => refused.provider.state.isSaved);
  assert.equal((await converge(room, editors)).length, 1_800_014);
});

test("malformed records are reported and kept, and a long history is compacted before the next edit", async (t) => {
  const room = await cluster.channel();
  const foreign = { "yjs/a": "*", "yjs/b": "/w==", "yjs/c": 1e15, "yjs/d": { a: 1 }, title: "Kept" };
  await cluster.request(`${room.path}/state`, { set: foreign });
  const seeded = await seed(room, Array(1_000).fill("a"));
  const editor = open(t, room);
  await editor.provider.flush();
  await append(editor, "b");
  assert.equal(editor.warnings.length, 2);
  const values = await readValues(room);
  for (const [key, value] of Object.entries(foreign)) {
    assert.deepEqual(values[key], value);
    delete values[key];
  }
  assert.deepEqual([listRecords(values).length, textOf(values)], [1, `${seeded}b`]);
});

test("an editor stores again what a recovery has lost", async (t) => {
  // The recovery would otherwise copy the large documents of the other tests.
  await replaceCluster();
  const room = await cluster.channel();
  const editor = open(t, room);
  await append(editor, "kept");
  await cluster.makeLag(room);
  await append(editor, ", lost");
  await cluster.recover(() => append(editor, ", new"));
  const { text } = open(t, room);
  await becomes(() => text.toString(), "kept, lost, new");
});
