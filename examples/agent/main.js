// Starts the cluster and the page, adds the agent to the server, and runs agent.js as a process of its own.

import { spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { putAgent } from "../../clients/js/agents.js";
import { readSettings, runApp } from "../shared/app.js";

const settings = readSettings(import.meta.dirname, 8300);
if (!process.env.OPENAI_BASE_URL || !process.env.OPENAI_MODEL) {
  console.error("Set OPENAI_BASE_URL and OPENAI_MODEL. See examples/agent/README.md.");
  process.exit(2);
}

const key = `acc_${randomBytes(32).toString("base64url")}`;
const { urls, backend, server } = await runApp(settings, {
  config: `[[api_key]]
name = "worker"
sha256 = "${createHash("sha256").update(key).digest("hex")}"
allow = ["work"]
`,
});
await putAgent(backend, server, "support", { kind: "worker", reply: "stream" });

/** @type {import("node:child_process").ChildProcess | undefined} */
let worker;
startWorker();
process.on("exit", () => worker?.kill("SIGKILL"));
console.log("Type w and Enter to kill or restart the worker.\n");
createInterface({ input: process.stdin, terminal: false }).on("line", (line) => {
  if (line.trim() !== "w") return;
  if (worker) worker.kill("SIGKILL");
  else startWorker();
});

function startWorker() {
  const env = {
    ...process.env,
    ACCORD_URLS: urls.join(","),
    ACCORD_KEY: key,
    ACCORD_SERVER: server,
    REFUNDS_FILE: join(settings.folder, "refunds.jsonl"),
  };
  const script = join(import.meta.dirname, "agent.js");
  worker = spawn(process.execPath, [script], { env, stdio: ["ignore", "inherit", "inherit"] });
  console.log("agent | the worker has started");
  worker.on("close", () => {
    worker = undefined;
    console.log("agent | the worker is down");
  });
}
