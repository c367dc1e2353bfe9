// Runs an example with its real command, for the tests. EXAMPLE_SHOTS=DIR saves screenshots.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach } from "node:test";
import { promisify } from "node:util";
import { AXE_PATH, launchBrowser } from "../../clients/js/test/support/browser.js";
import { freePort } from "../../clients/js/test/support/cluster.js";
import { keepFailure, logs } from "../../clients/js/test/support/failure.js";
import { PATIENCE_MS, until } from "../../clients/js/test/support/until.js";

const PORTS = 7;

/** The `check` function of the running example. */
let checkRunning;
// This hook runs before those of `open`, so the test's pages are still open.
afterEach((t) => checkRunning?.(t.passed));

export async function startExample(name, env = {}) {
  const folder = mkdtempSync(join(tmpdir(), "accord-example-"));
  const port = await freePort(PORTS);
  const url = `http://127.0.0.1:${port}`;
  let child;
  let closed;
  let output;
  const printed = (text, from = 0) =>
    until(`the output "${text}"`, () => {
      assert.equal(child.exitCode, null, output);
      return output.includes(text, from);
    });
  let browser;
  const errors = [];
  const clusterLog = join(folder, "cluster.log");
  logs.set("example", () => output);
  logs.set("cluster", () => (existsSync(clusterLog) ? readFileSync(clusterLog, "utf8") : ""));

  function start() {
    child = spawn(join(import.meta.dirname, "../run"), [name, "--port", port, "--data-dir", folder], {
      env: { ...process.env, ...env },
    });
    closed = once(child, "close");
    output = "";
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
    return printed(`Open ${url}/`);
  }

  /** Types a line into the example's terminal, and waits for its result. */
  function enter(line, result) {
    child.stdin.write(`${line}\n`);
    return printed(result, output.length);
  }

  /** Keeps the evidence of a failure. Fails if a page had an uncaught error since the last call. */
  async function check(passed) {
    const uncaught = errors.splice(0);
    if (uncaught.length > 0) console.error(uncaught);
    if (!passed || uncaught.length > 0) await keepFailure(browser);
    assert.deepEqual(uncaught, []);
  }

  async function stop(passed = true) {
    checkRunning = undefined;
    try {
      await check(passed);
    } finally {
      child.kill();
      await Promise.all([closed, browser?.close()]);
      rmSync(folder, { recursive: true, force: true });
    }
  }

  try {
    await start();
    browser = await launchBrowser();
  } catch (error) {
    await stop(false);
    throw error;
  }
  checkRunning = check;

  return {
    url,
    folder,
    stop,
    enter,

    /** Kills all nodes at once, which ends the example. Then starts it with the same data. */
    async crashAndRestart() {
      const nodes = childrenOf(child.pid).flatMap(childrenOf);
      assert.equal(nodes.length, 3);
      for (const pid of nodes) process.kill(pid, "SIGKILL");
      await closed;
      await start();
    },

    /** Opens a page as a new guest. `prepare` runs before it loads. */
    async open(t, address = url, prepare = () => {}) {
      const page = await browser.newPage({ viewport: { width: 1000, height: 720 } });
      t.after(() => page.close());
      page.setDefaultTimeout(PATIENCE_MS);
      page.on("pageerror", (error) => errors.push(error.stack));
      await prepare(page);
      await page.goto(address);
      await page.waitForURL(/#./);
      return page;
    },

    /** Returns the session of a page's guest. */
    async session(page) {
      const previous = await page.evaluate(() => sessionStorage.getItem("token"));
      const body = JSON.stringify({ room: new URL(page.url()).hash.slice(1), previous });
      return (await fetch(`${url}/session`, { method: "POST", body })).json();
    },

    /** Finds the leader of a page's room. Returns a function that kills it, and returns one that restarts it. */
    async prepareKill(page) {
      const { urls, channel } = await this.session(page);
      const headers = { Authorization: `Bearer ${await operatorToken(folder)}` };
      const group = () => fetch(`${urls[0]}/api/cluster/channels/${channel}`, { headers });
      const leader = await until("a leader", async () => (await (await group()).json()).leader);
      const toggle = (result) => enter(leader, `node ${leader} ${result}`);
      return async () => {
        await toggle("is down");
        return () => toggle("is ready");
      };
    },
  };
}

/** Checks the page's accessibility, and saves a screenshot if asked to. */
export async function inspect(page, name) {
  await page.evaluate(readFileSync(AXE_PATH, "utf8"));
  const { violations } = await page.evaluate(() => axe.run());
  if (process.env.EXAMPLE_SHOTS)
    await page.screenshot({ path: join(process.env.EXAMPLE_SHOTS, `${name}.png`) });
  assert.deepEqual(
    violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)),
    [],
  );
}

function childrenOf(parent) {
  const isChild = (pid) => {
    try {
      return readFileSync(`/proc/${pid}/status`, "utf8").includes(`\nPPid:\t${parent}\n`);
    } catch {
      // The process has exited.
      return false;
    }
  };
  return readdirSync("/proc").map(Number).filter(Boolean).filter(isChild);
}

async function operatorToken(folder) {
  const args = ["token", "--config", join(folder, "cluster.toml"), "--user", "operator", "--allow", "manage"];
  return (await promisify(execFile)(process.env.ACCORD, args)).stdout.trim();
}
