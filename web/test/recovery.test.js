// A window that stays open through `accord recover`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import { act, answerDialog, browse, click, committed, inspect, message, say, see } from "./support/page.js";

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
    // Each window has a dialog or the menu of the lost message open.
    const [reacting, choosing] = [await openWindow(page), await openWindow(page)];
    await act(message(page, 2), "Delete…");
    await act(message(reacting, 2), "Other reaction…");
    await click(message(choosing, 2), "Message actions");
    await cluster.recover(() => cluster.post(channel, "new"));
    const windows = [page, reacting, choosing];
    for (const window of windows) await see(committed(window), "new");
    await click(page, "Delete");
    await answerDialog(reacting, "late");
    await click(choosing, "React with 👍");
    for (const window of windows) await see(window, "Choose the message again.");
    await click(page, "Cancel");
    await say(page, "afterwards");
    assert.deepEqual(await committed(page).allInnerTexts(), ["kept", "new", "afterwards"]);
    const warning = page.locator(".conversation").getByText("recovered from an older copy");
    await warning.waitFor();
    await inspect(page, "recovered");
    await click(page, "Dismiss warning");
    await warning.waitFor({ state: "detached" });

    const deletion = page.waitForRequest((request) => request.method() === "DELETE");
    await act(message(page, 2), "Delete…");
    await click(page, "Delete");
    assert.match((await deletion).url(), /\/messages\/2\?era=./);
  }));

async function openWindow(opener) {
  const [window] = await Promise.all([opener.waitForEvent("popup"), opener.evaluate(() => void open(location.href))]);
  return window;
}
