// The durable subscriptions of a server and of the cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, follow, inspect, see, signIn } from "./support/page.js";

let browser;
let cluster;
const indexer = createServer((_, response) => response.writeHead(503, { Connection: "close" }).end());
before(async () => {
  browser = await launchBrowser();
  process.env.INDEXER_SECRET = "a secret of the endpoint that always fails";
  await once(indexer.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${indexer.address().port}/`;
  const endpoint = `[[endpoint]]\nname = 'indexer'\nurl = '${url}'\nsecret_env = 'INDEXER_SECRET'\nbackoff_ms = 20\n`;
  cluster = await startCluster({ size: 1, tokens: true, config: endpoint + WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop(), indexer.close()]));

const dialog = (page, name) => page.getByRole("dialog", { name, exact: true });

test("a server's manager adds a subscription, watches its lag, and deletes it", async () => {
  const channel = await cluster.channel();
  const path = `/api/servers/${channel.server}/subscriptions`;
  await cluster.post(channel, "history");
  await browse(browser, `${cluster.urls[0]}/#/chat/${channel.server}`, async (page) => {
    const [list, form] = [dialog(page, "Subscriptions"), dialog(page, "Add a subscription")];
    await signIn(page, cluster.token("ada", { allow: ["manage"], server: channel.server }));
    await click(page, "Server settings");
    await click(page, "Subscriptions…");
    await see(list, "No subscriptions yet");
    await click(list, "Add subscription");
    await form.getByLabel("Name").fill("..");
    await click(form, "Add");
    await see(form.getByRole("alert"), "A name has");
    await form.getByLabel("Name").fill("search");
    await form.getByLabel("Start with").selectOption("start");
    await form.getByText("Types of event").click();
    await form.getByLabel("reaction").uncheck();
    await inspect(page, "new-subscription");
    await click(form, "Add");
    await see(list, "1 channel behind");

    await click(list, "Add subscription");
    await form.getByLabel("Name").fill("search");
    await click(form, "Add");
    await see(form.getByRole("alert"), "This name is taken");
    await click(form, "Cancel");
    const { from, types } = await cluster.request(`${path}/search`);
    assert.deepEqual([from, types.includes("message"), types.includes("reaction")], ["start", true, false]);

    await until("the backend to catch up", async () => {
      const { batches } = await cluster.request(`${path}/search/pull`, {});
      const receipts = batches.map(({ receipt }) => receipt);
      if (receipts.length > 0) await cluster.request(`${path}/search/ack`, { receipts });
      return list.getByText("Up to date").isVisible();
    });
    await click(list, "Delete search");
    await click(dialog(page, "Delete this subscription?"), "Delete");
    await see(list, "No subscriptions yet");
    assert.deepEqual(await cluster.request(path), []);
  });
});

test("the cluster view shows why a push fails, and isolates and skips an event", async () => {
  const channel = await cluster.channel();
  await cluster.post(channel, "undeliverable");
  await browse(browser, cluster.urls[0], async (page) => {
    const [list, form] = [dialog(page, "Subscriptions"), dialog(page, "Add a subscription")];
    await signIn(page, cluster.token("ada", { allow: ["manage"] }));
    await follow(page, "Cluster");
    await click(page, "Subscriptions");
    await click(list, "Add subscription");
    await form.getByLabel("Name").fill("index");
    await form.getByLabel("Start with").selectOption("start");
    await form.getByLabel("Endpoint").fill("misspelled");
    await click(form, "Add");
    await see(form.getByRole("alert"), /endpoint/i);
    await form.getByLabel("Endpoint").fill("indexer");
    await click(form, "Add");
    await see(list, "Pushed to indexer");
    await see(list, /Push fails: .*503/);
    const failing = list.locator(".notice", { has: page.locator(`a[href$="${channel.id}"]`) });
    await see(failing, "A batch of 2 events");
    await inspect(page, "subscriptions");
    await click(failing, "Isolate…");
    await click(dialog(page, "Find the failing event?"), "Isolate");
    await see(failing, "The event at position 0");
    await click(failing, "Skip…");
    await click(dialog(page, "Skip this event?"), "Skip");
    await see(failing, "The event at position 1");
  });
});
