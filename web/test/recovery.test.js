// A window that stays open through `accord recover`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, committed, inspect, say, see } from "./support/page.js";

let browser;
let cluster;
let channel;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ tokens: true, config: WEB_SECTION });
  channel = await cluster.channel();
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

test("the page says that the channel was recovered, and shows what it holds now", () =>
  browse(browser, cluster.urls[2], async (page) => {
    await page.getByLabel("Token").fill(cluster.token("ada"));
    await click(page, "Sign in");
    await say(page, "kept");
    await cluster.makeLag(channel);
    await say(page, "lost");
    await cluster.recover(() => cluster.post(channel, "new"));
    await see(committed(page), "new");
    await say(page, "afterwards");
    assert.deepEqual(await committed(page).allInnerTexts(), ["kept", "new", "afterwards"]);
    const warning = page.locator(".conversation").getByText("recovered from an older copy");
    await warning.waitFor();
    await inspect(page, "recovered");
    await click(page, "Dismiss warning");
    await warning.waitFor({ state: "detached" });
  }));
