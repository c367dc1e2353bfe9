// Starts the game's backend and its cluster, and registers the referee as a webhook agent.

import { readSettings, runApp } from "../shared/app.js";
import { loadSecret } from "../shared/cluster.js";
import { referee } from "./referee.js";

const settings = readSettings(import.meta.dirname, 8100);
const secret = loadSecret(settings.folder, "referee.secret");
const turnMs = Math.round(1000 * Number(process.env.TURN_SECONDS ?? 30));
if (!(turnMs >= 1_000 && turnMs <= 86_400_000)) {
  console.error("TURN_SECONDS takes a number from 1 to 86400.");
  process.exit(2);
}

await runApp(settings, {
  routes: { "POST /referee": referee(secret, turnMs) },
  config: `[[agent]]
name = "referee"
kind = "webhook"
url = "http://127.0.0.1:${settings.port}/referee"
secret_file = "\${ACCORD_CONFIG_DIR}/referee.secret"
state = true
serial = true
context_messages = 0
`,
});
