// The page and the node's log behind a real nginx with a common mistake in its configuration.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { freePort, startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, see } from "./support/page.js";

const LOCATION = `location / {
  proxy_pass http://accord;
  proxy_http_version 1.1;
  proxy_set_header Host $http_host;
  proxy_set_header Upgrade $http_upgrade;
  proxy_set_header Connection $http_connection;
}`;
const PREFIXED = LOCATION.replace("/", "/chat/");
const UPGRADE = "pass the Upgrade and Connection headers";
const HOST = "pass Host unchanged";
const PREFIX = "without a path prefix";

/** Each has a location, the text on the page, and the text in the log. */
const MISTAKES = {
  "HTTP/1.0": [LOCATION.replace("1.1", "1.0"), UPGRADE, "proxy_http_version 1.1"],
  "a dropped Upgrade": [LOCATION.replace(/.*Upgrade.*/, ""), UPGRADE, "must pass both headers"],
  "a dropped Connection": [LOCATION.replace(/.*Connection.*/, ""), UPGRADE, "must pass both headers"],
  "the upstream's name as Host": [LOCATION.replace(/.*Host.*/, ""), HOST, "unknown host"],
  "a Host without its port": [LOCATION.replace("$http_host", "$host"), HOST, "origin differs"],
  "a path prefix": [PREFIXED, PREFIX, "passes a path prefix"],
  "a stripped path prefix": [PREFIXED.replace("accord", "accord/"), PREFIX, "strips a path prefix"],
};

const skip = !process.env.CI && spawnSync("nginx", ["-v"]).status !== 0 && "it needs nginx";

let browser;
before(async () => {
  browser = await launchBrowser();
});
after(() => browser?.close());

test("a correct proxy causes no warning", { skip }, (t) =>
  browseBehind(t, LOCATION, async (page, node) => {
    await see(page, "Connected to node 1");
    await node.kill("SIGTERM");
    assert.doesNotMatch(node.log, /network\.md/);
  }),
);

for (const [name, [location, shown, logged]] of Object.entries(MISTAKES)) {
  test(`the page and the log name ${name}`, { skip }, (t) =>
    browseBehind(t, location, async (page, node) => {
      await see(page, shown);
      await until("the node's warning", () => node.log.includes(logged));
    }),
  );
}

/** Starts a node behind nginx, and opens the location's path. */
async function browseBehind(t, location, body) {
  const auth = "allowed_origins = []\nallowed_hosts = ['loopback']";
  const cluster = await startCluster({ size: 1, auth, config: WEB_SECTION });
  t.after(() => cluster.stop());
  const address = `127.0.0.1:${await freePort()}`;
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`);
  const config = `daemon off; master_process off; pid nginx.pid; events {}
    http {
      access_log off; ${temporary.join(" ")}
      upstream accord { server ${new URL(cluster.urls[0]).host}; }
      server { listen ${address}; location = /started { return 204; } ${location} }
    }`;
  writeFileSync(join(cluster.folder, "nginx.conf"), config);
  const nginx = spawn("nginx", ["-p", cluster.folder, "-c", "nginx.conf", "-e", "nginx.log"], { stdio: "ignore" });
  await once(nginx, "spawn");
  try {
    await until("nginx", () => fetch(`http://${address}/started`).catch(() => {}));
    await browse(browser, `http://${address}${location.split(" ")[1]}`, (page) => body(page, cluster.node(1)));
  } finally {
    nginx.kill("SIGKILL");
  }
}
