// The cluster view under `accord dev`: the last backup and scrub, and the buttons that add and remove nodes.

import { execFile } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { until } from "../../clients/js/test/support/until.js";
import { startDev } from "./support/dev.js";
import { browse, click, follow, gone, inspect, say, see } from "./support/page.js";

let browser;
let dev;
before(async () => {
  browser = await launchBrowser();
  dev = await startDev();
});
after(() => Promise.all([browser?.close(), dev?.stop()]));

test("the view shows when the last backup began", (context) =>
  browse(browser, dev.link, async (page) => {
    const folder = mkdtempSync(join(tmpdir(), "accord-backup-"));
    context.after(() => rmSync(folder, { recursive: true }));
    await follow(page, "Cluster");
    await see(page, "No backup yet");

    const command = ["backup", "create", folder, "--json", "--urls", new URL(dev.link).origin];
    const { began } = JSON.parse((await promisify(execFile)(process.env.ACCORD, command)).stdout);
    const format = (time) => new Date(time).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });
    await see(page, `Last backup: ${await page.evaluate(format, began)}`);
    await gone(page, "No backup yet");
  }));

test("the view shows the last scrub, and a node's repair of a damaged file", () =>
  browse(browser, dev.link, async (page) => {
    const scrub = () =>
      promisify(execFile)(process.env.ACCORD, ["cluster", "scrub", "--wait", "--urls", new URL(dev.link).origin]);
    await follow(page, "Cluster");
    await see(page, "No scrub yet");
    await scrub();
    await see(page, "Last scrub: ");

    const folder = join(dev.folder, "2", "db");
    const file = join(
      folder,
      readdirSync(folder)
        .filter((name) => name.endsWith(".sst"))
        .sort()
        .at(-1),
    );
    const bytes = readFileSync(file);
    bytes[0] ^= 1;
    writeFileSync(file, bytes);
    const card = page.getByRole("region", { name: "Node 2", exact: true });
    // The node reports the damage only for seconds, so the page gets that report until it has shown it.
    const nodeReport = `${dev.link}api/cluster`;
    const findDamage = async () => {
      const report = await (await fetch(nodeReport)).json();
      return report.nodes.some(({ scrub }) => scrub?.files_damaged > 0) && report;
    };
    const showDamage = async () => {
      const json = await until("the damage", findDamage);
      await page.route(nodeReport, (route) => route.fulfill({ json }));
      await see(card, "Damaged: 1 file");
      await page.unroute(nodeReport);
    };
    await Promise.all([scrub(), showDamage()]);
    await see(card, "Repaired: 1 file");
    await see(page, "All is well");
  }));

test("a new node replaces the one that served the page", () =>
  browse(browser, dev.link, async (page) => {
    const region = (name) => page.getByRole("region", { name, exact: true });
    await click(page, "Start chatting");
    await say(page, "Before the change.");
    await follow(page, "Cluster");

    await click(page, "Remove node 1");
    await click(page.getByRole("dialog"), "Remove");
    await see(page.getByRole("dialog"), "3 replicas need 3 nodes; 2 would be left");
    await click(page, "Cancel");

    await click(page, "Add node");
    await see(region("Node 4"), /^Up$/);
    await see(region("Node 4"), "Disk free");

    await click(page, "Remove node 1");
    await click(page.getByRole("dialog"), "Remove");
    await page.waitForURL((url) => !url.href.startsWith(dev.link));
    await see(page, "3 of 3 nodes up");
    await gone(page, /^Node 1$/);
    await see(page, "All is well");
    await follow(page, "general");
    await see(page, "Before the change.");

    // A real move ends too soon to be looked at.
    await page.route("**/api/cluster", async (route) => {
      const response = await route.fetch();
      const report = { ...(await response.json()), moves_pending: 12 };
      report.nodes[0].state = "leaving";
      await route.fulfill({
        response,
        json: { ...report, nodes: report.nodes.with(0, { ...report.nodes[0], id: 7 }) },
      });
    });
    const move = { name: "<b>news</b>", from: [7, 3, 4], to: [2, 3, 4], bytes_left: 2048, stuck: "node 2 is down" };
    await page.route("**/api/cluster/moves", (route) => route.fulfill({ json: { waiting: null, moves: [move] } }));
    await follow(page, "Cluster");
    await see(region("Node 7"), "Leaving");
    await see(region("Moves"), "12 pending");
    await see(region("Moves"), /#<b>news<\/b> from 3, 4, 7 to 2, 3, 4\s+Stuck node 2 is down/);
    await inspect(page, "moves");
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }));
