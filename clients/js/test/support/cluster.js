// A real cluster of the program that $ACCORD names, on free ports and in a temporary folder.

import { execFileSync, spawn } from "node:child_process";
import { createHmac, randomBytes, randomInt, randomUUID } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logs } from "./failure.js";
import { until } from "./until.js";

const LOG_CHARS_MAX = 1_000_000;

/**
 * `auth` holds lines of `[auth]`, `config` further sections. `tokens` adds the secret that `token()` signs with.
 */
export async function startCluster({ size = 3, tokens = false, auth = "", config = "" } = {}) {
  if (!process.env.ACCORD) throw new Error("Set ACCORD to the path of the accord program.");
  const folder = mkdtempSync(join(tmpdir(), "accord-js-"));
  const file = join(folder, "cluster.toml");
  const secret = tokens ? randomBytes(32).toString("hex") : undefined;
  const lines = ["[cluster]", `name = "test-${randomInt(1e9)}"`, `replication = ${Math.min(size, 3)}`];
  const nodes = [];
  for (let id = 1; id <= size; id++) {
    const api = `127.0.0.1:${await freePort()}`;
    lines.push("[[node]]", `id = ${id}`, `api = "${api}"`, `peer = "127.0.0.1:${await freePort()}"`);
    lines.push(`data_dir = "${folder}/${id}"`);
    nodes.push(new Node(id, `http://${api}`, file));
  }
  if (secret) writeFileSync(join(folder, "secret"), secret, { mode: 0o600 });
  lines.push(
    "[auth]",
    secret ? `hmac_secret_file = "${folder}/secret"` : 'anonymous = "write"',
    auth,
    config,
  );
  writeFileSync(file, lines.join("\n"));
  const cluster = new Cluster(nodes, folder, secret);
  try {
    await cluster.heal();
  } catch (error) {
    await cluster.stop();
    throw error;
  }
  return cluster;
}

class Cluster {
  constructor(nodes, folder, secret) {
    Object.assign(this, { nodes, folder, secret, urls: nodes.map((node) => node.url) });
  }

  node(id) {
    return this.nodes[id - 1];
  }

  token(user, { allow = ["read", "write"], seconds = 3600, name, server = "*", channel = "*" } = {}) {
    const claims = {
      sub: user,
      name,
      jti: randomUUID(),
      exp: Math.ceil(Date.now() / 1000) + seconds,
      accord: allow.length > 0 ? [{ server, channel, allow }] : [],
    };
    const signed = [{ alg: "HS256", typ: "JWT" }, claims]
      .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
      .join(".");
    return `${signed}.${createHmac("sha256", this.secret).update(signed).digest("base64url")}`;
  }

  /** Asks a running node with all rights, without the client under test. */
  async request(path, body, method = body ? "POST" : "GET") {
    const headers = { "Content-Type": "application/json", "Idempotency-Key": randomUUID() };
    if (this.secret)
      headers.Authorization = `Bearer ${this.token("sample-admin", { allow: ["manage", "impersonate"] })}`;
    const response = await until(`an answer to ${path}`, async () => {
      const { url } = this.nodes.find((node) => node.isUp);
      // A pooled connection may be one to a process that was killed since.
      const answer = await fetch(url + path, { method, headers, body: JSON.stringify(body) }).catch(() => {});
      return ![429, 503].includes(answer?.status) && answer;
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
    return text && JSON.parse(text);
  }

  /** A new channel in a new server. */
  async channel(name = "general") {
    const { id: server } = await this.request("/api/servers", { name: "Sample server" });
    const { id } = await this.request(`/api/servers/${server}/channels`, { name });
    return { server, id, path: `/api/servers/${server}/channels/${id}` };
  }

  post(channel, message, username = "sample-poster") {
    return this.request(`${channel.path}/messages`, { username, message });
  }

  /** Oldest first. */
  messages(channel) {
    return this.request(`${channel.path}/messages?after=0&limit=1000`);
  }

  /** Stops node 2 once it has all that the channel holds now. */
  async makeLag(channel) {
    const headers = this.secret && { Authorization: `Bearer ${this.token("sample-reader")}` };
    const read = () => fetch(`${this.node(2).url}${channel.path}/messages`, { headers });
    await until("node 2 to catch up", async () => (await read()).ok);
    await this.node(2).kill("SIGTERM");
  }

  /** Destroys nodes 1 and 3, and recovers from node 2. `meanwhile` runs before node 3 returns. */
  async recover(meanwhile) {
    for (const id of [1, 3]) {
      await this.node(id).kill();
      rmSync(join(this.folder, String(id)), { recursive: true });
    }
    this.node(2).run("recover", "--yes");
    this.node(1).run("rejoin");
    await Promise.all([this.node(1).start(), this.node(2).start()]);
    await meanwhile();
    this.node(3).run("rejoin");
    await this.node(3).start();
  }

  async heal() {
    await Promise.all(this.nodes.map((node) => node.start()));
  }

  async stop() {
    await Promise.all(this.nodes.map((node) => node.kill()));
    rmSync(this.folder, { recursive: true, force: true });
  }
}

class Node {
  isUp = false;
  #child;
  #log = "";

  constructor(id, url, file) {
    Object.assign(this, { id, url, file });
    logs.set(`node-${id}-${new URL(url).port}`, () => this.#log);
  }

  get log() {
    return this.#log;
  }

  /** Starts or thaws the node, and waits until it is ready. */
  async start() {
    if (this.#child) this.#child.kill("SIGCONT");
    else this.#spawn();
    let answer;
    try {
      await until(`node ${this.id} to be ready`, async () => {
        if (!this.#child) throw new Error(`Node ${this.id} ended.`);
        const response = await fetch(`${this.url}/readyz`).catch(() => {});
        answer = await response?.text().catch(String);
        return response?.ok;
      });
    } catch (error) {
      throw new Error(`${error.message} Its last answer: ${answer}\n${this.#log.slice(-4000)}`);
    }
    this.isUp = true;
  }

  async kill(signal = "SIGKILL") {
    this.isUp = false;
    if (!this.#child) return;
    this.#child.kill(signal);
    await once(this.#child, "close");
  }

  run(command, ...flags) {
    execFileSync(process.env.ACCORD, [command, "--config", this.file, "--node", this.id, ...flags]);
  }

  freeze() {
    this.isUp = false;
    this.#child.kill("SIGSTOP");
  }

  #spawn() {
    const args = ["serve", "--config", this.file, "--node", this.id, "--exit-with-parent"];
    this.#child = spawn(process.env.ACCORD, args, { stdio: ["pipe", "ignore", "pipe"] });
    const log = (text) => {
      this.#log = (this.#log + text).slice(-LOG_CHARS_MAX);
    };
    this.#child.stderr.on("data", log);
    this.#child.on("error", log).on("close", () => {
      this.#child = undefined;
    });
  }
}

/**
 * Reserves `count` consecutive ports until this process ends, and returns the first.
 * Follows the rule of jepsen-tests/src/cluster/ports.rs.
 */
export function freePort(count = 1) {
  return until("a free port", async () => {
    const first = randomInt(12_000, 20_000 - count);
    const ports = Array.from({ length: count }, (_, index) => first + index);
    return (await Promise.all(ports.map(reserve))).every(Boolean) && first;
  });
}

function reserve(port) {
  return new Promise((resolve) => {
    const refuse = () => reservation.close(() => resolve(false));
    const reservation = createSocket("udp4").on("error", refuse).unref();
    reservation.bind(port, "127.0.0.1", () => {
      const server = createServer().on("error", refuse);
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
  });
}
