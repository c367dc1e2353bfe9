// `accord dev` on free ports and in a temporary folder.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { freePort } from "../../../clients/js/test/support/cluster.js";
import { logs } from "../../../clients/js/test/support/failure.js";
import { until } from "../../../clients/js/test/support/until.js";

const WEB = fileURLToPath(new URL("../..", import.meta.url));
export const WEB_SECTION = process.env.WEB_LIVE ? `[web]\ndir = '${WEB}'\n` : "";
export const BUILTIN_AGENT = "[[agent]]\nname = 'accord'\nkind = 'builtin'\n";

export async function startDev() {
  const folder = mkdtempSync(join(tmpdir(), "accord-web-"));
  const lines = ["[cluster]", "name = 'dev'", "[auth]", "anonymous = 'write'", "anonymous_from = 'loopback'"];
  lines.push("anonymous_manage = true");
  const urls = [];
  for (const id of [1, 2, 3]) {
    const api = `127.0.0.1:${await freePort()}`;
    urls.push(`http://${api}`);
    lines.push("[[node]]", `id = ${id}`, `data_dir = '${folder}/${id}'`);
    lines.push(`api = '${api}'`, `peer = '127.0.0.1:${await freePort()}'`);
  }
  writeFileSync(join(folder, "cluster.toml"), [...lines, BUILTIN_AGENT, WEB_SECTION].join("\n"));
  const child = spawn(process.env.ACCORD, ["dev", "--data-dir", folder], { stdio: ["ignore", "pipe", "inherit"] });
  const closed = once(child, "close");
  let output = "";
  child.stdout.on("data", (text) => {
    output += text;
  });
  logs.set("dev", () => output);
  /** Starts the first three nodes if they are down, and waits until they are ready. */
  async function heal() {
    const request = (url, method) => fetch(url, { method }).catch(() => undefined);
    const start = (id) => Promise.all(urls.map((url) => request(`${url}/api/dev/nodes/${id}/start`, "POST")));
    const isReady = async (url, index) => {
      const response = await request(`${url}/readyz`);
      if (!response) await start(index + 1);
      return response?.ok;
    };
    await until("the nodes to be ready", async () => (await Promise.all(urls.map(isReady))).every(Boolean));
  }
  async function stop() {
    child.kill();
    await closed;
    rmSync(folder, { recursive: true, force: true });
  }
  try {
    return { link: await until("the link", () => output.match(/^Open (http\S+) /m)?.[1]), folder, heal, stop };
  } catch (cause) {
    await stop();
    throw new Error(output, { cause });
  }
}
