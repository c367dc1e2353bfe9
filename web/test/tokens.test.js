// Both pages on a cluster that asks for tokens.

import assert from "node:assert/strict";
import { after, before, beforeEach, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { inTime } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { act, browse, click, DESKTOP, follow, inspect, message, say, see, signIn } from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ tokens: true, auth: "cookie = 'session'", config: WEB_SECTION });
  await cluster.channel();
});
beforeEach(() => cluster.heal());
after(() => Promise.all([browser?.close(), cluster?.stop()]));

test("a token signs in, and holds on the next node", () =>
  browse(browser, cluster.urls[2], async (page) => {
    await signIn(page, "not-a-token");
    await see(page, "The token is not valid");
    await inspect(page, "sign-in");
    await signIn(page, cluster.token("ada"));
    await say(page, "signed in");
    await page.reload();
    await see(page.getByRole("log"), "ada");
    await follow(page, "Cluster");
    await see(page, "For operators only");
    await follow(page, "Chat");
    await cluster.node(3).kill();
    await say(page, "on another node");
    await click(page, "Sign out");
    await signIn(page, cluster.token("bea", { allow: ["manage"] }));
    await follow(page, "Cluster");
    await see(page, "Serving, with less redundancy");
  }));

test("a user without the right is told so, and nothing changes", async () => {
  const channel = await cluster.channel();
  await cluster.post(channel, "not yours");
  await browse(browser, `${cluster.urls[0]}/#/chat/${channel.server}/${channel.id}`, async (page) => {
    const dialog = page.getByRole("dialog");
    await signIn(page, cluster.token("ada", { allow: ["read"] }));
    await act(message(page, 1), "React with 👍");
    await see(page.locator(".alerts"), /write/);
    await click(page, "Sign out");
    await signIn(page, cluster.token("ada"));
    await act(message(page, 1), "Delete…");
    await click(dialog, "Delete");
    await see(dialog.getByRole("alert"), "Another user wrote this message");
    await click(dialog, "Cancel");
    await click(page, "Channel settings");
    await dialog.getByLabel("Name").fill("mine");
    await click(dialog, "Save");
    await see(dialog.getByRole("alert"), /manage/);
    await inspect(page, "no-right", [DESKTOP]);
    assert.equal((await cluster.request(channel.path)).name, "general");
    const [{ message: text, reactions }] = await cluster.messages(channel);
    assert.deepEqual([text, reactions], ["not yours", undefined]);
  });
});

test("the cookie signs in without a form", () =>
  browse(browser, cluster.urls[0], async (page) => {
    await see(page, "Sign in to");
    await page.context().addCookies([{ name: "session", value: cluster.token("cyrus"), url: cluster.urls[0] }]);
    await page.reload();
    await say(page, "by cookie");
    await see(page.getByRole("log"), "cyrus");
  }));

test("/docs sends requests, carries ids over, and opens streams and sockets", () =>
  browse(browser, `${cluster.urls[0]}/docs`, async (page) => {
    const response = page.getByRole("region", { name: "Response" });
    async function tryOut(operation, button = "Send request") {
      await page.click(`nav [href="#${operation}"]`);
      await page.waitForSelector(`[href="#${operation}"][aria-current]`);
      await click(page, button);
    }
    await see(page, "openapi.json");
    await inspect(page, "docs");
    await tryOut("listServers");
    await see(page.getByRole("status"), "401");
    await page.getByLabel("Token").fill(cluster.token("ada", { allow: ["manage"] }));
    await tryOut("createServer");
    await see(response, '"id": ');
    await tryOut("createChannel");
    await see(response, '"server_id": ');
    await tryOut("postMessage");
    await see(response, '"seq": 1');
    await inspect(page, "docs-operation");
    await tryOut("addReaction");
    await see(page.getByRole("status"), "204");
    await tryOut("editMessage");
    await see(response, '"edited_at": ');
    await see(response, '"key": "👍"');
    await tryOut("streamEvents");
    await see(response, "hello");
    await tryOut("connect", "Connect");
    await click(page, "Send frame");
    await see(response, '"joined"');
  }));

test("/docs shows every operation and schema, and finds them", () =>
  browse(browser, `${cluster.urls[0]}/docs`, async (page) => {
    await see(page, "openapi.json");
    const visiting = page.evaluate(async () => {
      const texts = [];
      for (const link of document.querySelectorAll("nav a")) {
        link.click();
        while (!link.ariaCurrent) await new Promise(requestAnimationFrame);
        texts.push(document.querySelector("main").textContent);
      }
      return texts;
    });
    const texts = await inTime("every link to open its view", visiting);
    assert.ok(texts.length > 80);
    for (const text of texts) assert.doesNotMatch(text, /undefined|\[object/);
    await page.getByRole("searchbox").fill("post upgrade");
    await page.waitForSelector('[href="#listServers"]', { state: "detached" });
    await page.waitForSelector('[href="#endUpgrade"]');
  }));
