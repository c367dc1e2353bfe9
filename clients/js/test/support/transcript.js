// Prints a chat page's requests and frames, for a fixed script of actions, a scripted node and a virtual clock.
// The model user of `make bench-community` replays these transcripts (benches/load/tests/community).
//
// Usage: node transcript.js CLIENT_MODULE [FEATURE...]. The node announces the features in `hello`.

import { setImmediate as settle } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const [clientModule, ...features] = process.argv.slice(2);
const SERVER = "00000000-0000-7000-8000-000000000000";
const CHANNELS = [1, 2, 3, 4].map((number) => SERVER.slice(0, -1) + number);
const [GENERAL, LOBBY, TEAM, CONVERSATION] = CHANNELS.keys();
const ERA = "0-0";
const LATENCY_MS = 10;
const MARK_LATENCY_MS = 2_003;
const HEARTBEAT_MS = 2_200;
const END_MS = 48_000;

/** The user's actions, the posts of another user, and a failure of the socket. */
const SCRIPT = [
  [0, "do", GENERAL, "open"],
  [0, "do", TEAM, "show"],
  [3_001, "do", TEAM, "type"],
  [3_502, "do", TEAM, "type"],
  [5_103, "do", TEAM, "type"],
  [6_004, "do", TEAM, { post: "Hello" }],
  [7_105, "do", TEAM, { edit: "Hello, all" }],
  [8_506, "other", TEAM],
  [8_707, "other", TEAM],
  [8_908, "other", TEAM],
  [9_209, "other", GENERAL],
  [13_001, "do", TEAM, "load_older"],
  [13_502, "do", TEAM, { search: "hello" }],
  [14_003, "do", LOBBY, { set_member: true }],
  [14_504, "do", LOBBY, { set_member: false }],
  [15_005, "do", GENERAL, "show"],
  [15_206, "do", TEAM, { post: "/ask why" }],
  [15_307, "do", CONVERSATION, "show"],
  [19_008, "do", CONVERSATION, "leave"],
  [19_008, "do", GENERAL, "show"],
  [21_509, "other", GENERAL],
  [22_801, "do", TEAM, { post: "Sent twice" }],
  [22_802, "drop"],
];

let now = 0;
const timers = new Set();
const nonces = [];
const channels = CHANNELS.map(() => ({ seq: 120, changes: 0, mark: 100 }));
/** The user's open channels, by index. */
const open = new Map();
let shown;
let socket;

function log(...entry) {
  const named = (key, value) => {
    if (key !== "nonce") return value;
    if (!nonces.includes(value)) nonces.push(value);
    return `n${nonces.indexOf(value)}`;
  };
  console.log(JSON.stringify([now, ...entry], named));
}

function position({ seq, changes }) {
  return changes ? `${seq}.${changes}` : String(seq);
}

function addMessage(index, username, message) {
  const channel = channels[index];
  Object.assign(channel, { seq: channel.seq + 1, changes: 0 });
  return { channel: CHANNELS[index], id: "m", timestamp: 1, username, message, seq: channel.seq };
}

class ScriptedSocket {
  #hasHeartbeats;
  #heartbeat;

  constructor(url) {
    socket = this;
    this.#hasHeartbeats = features.includes("readiness") && url.includes("heartbeats=true");
    log("dial", url.slice(url.indexOf("/api")));
    this.push({ type: "hello", node: 1, username: "ada", ...(features.length > 0 && { features }) });
  }

  close() {}

  send(text) {
    const frame = JSON.parse(text);
    log("send", frame);
    setTimeout(() => socket === this && this.#respond(frame), LATENCY_MS);
  }

  push(frame, delayMs = LATENCY_MS) {
    return setTimeout(() => {
      if (socket !== this) return;
      log("receive", frame);
      clearTimeout(this.#heartbeat);
      if (this.#hasHeartbeats) this.#heartbeat = this.push({ type: "pong" }, HEARTBEAT_MS);
      this.onmessage({ data: JSON.stringify(frame) });
    }, delayMs);
  }

  #respond({ type, channel: id, nonce, seq, message, readiness }) {
    const index = CHANNELS.indexOf(id);
    const channel = channels[index];
    if (type === "ping") {
      this.push({ type: "pong", ready: readiness });
    } else if (type === "join") {
      const pos = position(channel);
      this.push({ type: "joined", channel: id, seq: channel.seq, pos, era: ERA, count: 1, users: ["ada"] });
    } else if (type === "typing") {
      this.push({ type, channel: id, username: "ada" });
    } else if (type === "send") {
      const posted = addMessage(index, "ada", message);
      this.push({ type: "ack", nonce, ...posted });
      this.push({ type: "message", ...posted, pos: position(channel) });
    } else if (type === "edit") {
      channel.changes++;
      this.push({ type: "ack", channel: id, nonce, seq, pos: position(channel) });
      this.push({ type: "edited", channel: id, seq, message, pos: position(channel) });
    } else if (type === "read") {
      channel.mark = seq;
      this.push({ type, channel: id, nonce, seq }, MARK_LATENCY_MS);
    }
  }
}

/** Returns the headers and the body of a response. A page has only its two outermost messages. */
function route(method, url, body) {
  const channel = channels[CHANNELS.findIndex((id) => url.pathname.includes(id))];
  if (url.pathname.endsWith("/read")) channel.mark = JSON.parse(body).seq;
  if (method !== "GET" || url.pathname === "/readyz") return [{}, null];
  const json = { "content-type": "application/json" };
  if (url.pathname === "/api/me/channels") {
    const items = channels.map(({ seq, mark }, index) => ({
      id: CHANNELS[index],
      head: seq,
      read_seq: mark,
    }));
    return [json, items.filter((_, index) => index !== LOBBY)];
  }
  const before = Number(url.searchParams.get("before") ?? channel.seq + 1);
  const page = [before - Number(url.searchParams.get("limit")), before - 1].map((seq) => ({ seq }));
  return [{ ...json, "accord-pos": position(channel), "accord-era": ERA, link: "<older>" }, page];
}

async function scriptedFetch(address, { method = "GET", headers: sent = new Headers(), body }) {
  const url = new URL(address);
  const line = `${method} ${url.pathname}${url.search}`;
  log("request", line, body ? JSON.parse(body) : null, sent.has("Idempotency-Key"));
  await new Promise((resolve) => setTimeout(resolve, LATENCY_MS));
  const [headers, result] = route(method, url, body);
  log("response", line, headers, result);
  const text = async () => (result ? JSON.stringify(result) : "");
  return { ok: true, status: result ? 200 : 204, headers: new Headers(headers), text };
}

/** Marks the messages on the screen after the next draw, as web/chat/reading.js does. */
function redraw() {
  setTimeout(() => {
    const channel = open.get(shown);
    const seq = channel?.state.messages.at(-1)?.seq;
    if (channel?.state.status === "joined" && seq > memberships.get(channel.id)?.read_seq) channel.markRead();
  }, 0);
}

function act(index, action) {
  const id = CHANNELS[index];
  if (["open", "show"].includes(action) && !open.has(index)) {
    open.set(index, accord.channel(SERVER, id, action === "show" ? { history: 50 } : {}));
    open.get(index).on("state", redraw);
  }
  const channel = open.get(index);
  if (action === "show") shown = index;
  else if (action === "leave" && open.delete(index)) channel.leave();
  else if (action === "type") channel.sendTyping();
  else if (action === "load_older") channel.loadOlder();
  else if (action.post) channel.send(action.post);
  else if (action.edit) channel.edit(channel.state.messages.at(-1).seq, action.edit);
  else if (typeof action.search === "string") channel.search(action.search);
  else if (action.set_member === true) accord.joinChannel(SERVER, id);
  else if (action.set_member === false) accord.leaveChannel(SERVER, id);
  redraw();
}

function perform(kind, index, action) {
  if (kind === "other") {
    const message = addMessage(index, "bea", "Hi");
    return socket.push({ type: "message", ...message, pos: position(channels[index]) });
  }
  if (kind === "drop") {
    log(kind);
    return socket.onclose({ code: 1006 });
  }
  log(kind, index, action);
  act(index, action);
}

Object.assign(globalThis, {
  WebSocket: ScriptedSocket,
  fetch: scriptedFetch,
  setTimeout(action, delayMs) {
    const timer = { at: now + delayMs, action };
    timers.add(timer);
    return timer;
  },
  clearTimeout: (timer) => timers.delete(timer),
});
Date.now = () => 1_800_000_000_000 + now;
// Removes the jitter of retries.
Math.random = () => 0;

const { Accord } = await import(pathToFileURL(clientModule));
const accord = new Accord(["https://one.test", "https://two.test"], { token: "token", shuffle: false });
const memberships = accord.memberships();
memberships.on("state", redraw);
for (const [at, ...step] of SCRIPT) setTimeout(() => perform(...step), at);
for (;;) {
  await settle();
  const next = [...timers].reduce((first, timer) => (timer.at < first.at ? timer : first));
  if (next.at > END_MS) break;
  timers.delete(next);
  now = next.at;
  next.action();
}
now = END_MS;
log("end");
