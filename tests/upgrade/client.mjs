// Uses the JavaScript client at the path given as argument during an upgrade (jepsen-tests/README.md).
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const PAUSE_MS = 50;
const RECEIVED_WITHIN_MS = 30_000;

/** @type {typeof import("../../clients/js/accord.js")} */
const { Accord } = await import(pathToFileURL(process.argv[2]).href);
const { ACCORD_URLS = "", ACCORD_SERVER = "", ACCORD_CHANNEL = "" } = process.env;

const accord = new Accord(ACCORD_URLS.split(","), { username: "javascript" });
const channel = accord.channel(ACCORD_SERVER, ACCORD_CHANNEL, { after: 0 });
/** @type {string[]} */
const received = [];
channel.on("message", ({ message }) => received.push(message));

/** @type {string[]} */
const sent = [];
process.stdin.resume();
while (!process.stdin.readableEnded) {
  sent.push(String(sent.length + 1));
  const { seq } = await channel.send(String(sent.length));
  assert.equal(seq, sent.length);
  await sleep(PAUSE_MS);
}

const deadline = performance.now() + RECEIVED_WITHIN_MS;
while (received.length < sent.length && performance.now() < deadline) await sleep(PAUSE_MS);
assert.deepEqual(received, sent);
accord.close();
console.log(sent.length);
