// The export and the deletion of one user's data.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, follow, inspect, see, signIn } from "./support/page.js";

/** More than the 256 KiB of one page of an export. */
const MESSAGES = 80;
const PADDING = "x".repeat(3_900);

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, tokens: true, config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const dialog = (page, name) => page.getByRole("dialog", { name, exact: true });

async function askFor(page, user, allow) {
  await signIn(page, cluster.token("ada", { allow }));
  await follow(page, "Cluster");
  await click(page, "User data");
  await dialog(page, "User data").getByLabel("User name").fill(user);
  await click(dialog(page, "User data"), "Continue");
}

test("an administrator exports a user's data and deletes it", async () => {
  const [channel, user] = [await cluster.channel(), "cy/<b> "];
  const texts = Array.from({ length: MESSAGES }, (_, index) => `${index} ${PADDING}`);
  for (const message of texts) await cluster.post(channel, message, user);
  const exact = '{"id":1234567890123456789,"price":1.10}';
  const posted = await fetch(`${cluster.urls[0]}${channel.path}/messages`, {
    method: "POST",
    headers: { Authorization: `Bearer ${cluster.token(user)}`, "Content-Type": "application/json" },
    body: `{"message":"numbers","data":${exact}}`,
  });
  assert.equal(posted.status, 201);
  texts.push("numbers");
  await browse(browser, cluster.urls[0], async (page) => {
    await page.route(/export\?cursor=/, (route) => route.fulfill({ status: 503 }), { times: 1 });
    const data = dialog(page, "Data of a user");
    await askFor(page, user, ["manage", "impersonate"]);
    await see(data, user.trim());
    await see(data, "Nobody has asked");
    await inspect(page, "user-data");
    const [file] = await Promise.all([page.waitForEvent("download"), click(data, "Export")]);
    const lines = (await readFile(await file.path(), "utf8")).trimEnd().split("\n");
    assert.ok(lines.at(-2).includes(exact), lines.at(-2));
    const items = lines.map((line) => JSON.parse(line));
    assert.deepEqual(
      items.map((item) => item.message ?? item.type),
      ["user", ...texts, "end"],
    );

    await click(data, "Delete data…");
    await click(dialog(page, "Delete this user's data?"), "Delete");
    const progress = `/api/users/${encodeURIComponent(user)}/deletion`;
    await see(data.getByRole("status"), /^Delet/);
    await until("the deletion to end", async () => (await cluster.request(progress)).state === "done");
    await see(data, `Deleted and erased ${texts.length} messages`);
    assert.equal((await cluster.messages(channel)).filter(({ deleted }) => deleted).length, texts.length);
  });
});

test("a manager who may not impersonate is told so", async () => {
  await browse(browser, cluster.urls[0], async (page) => {
    await askFor(page, "cy", ["manage"]);
    await see(dialog(page, "User data").getByRole("alert"), "impersonate");
  });
});
