// The inbox, mentions, and the search in a server.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, committed, editor, follow, gone, inspect, see, signIn } from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, tokens: true, config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const list = (page, name) => page.getByRole("list", { name, exact: true });
const titled = (page, title) => until(`the title ${title}`, async () => (await page.title()) === title);

async function addChannel({ server }, fields) {
  const { id } = await cluster.request(`/api/servers/${server}/channels`, fields);
  return { server, id, path: `/api/servers/${server}/channels/${id}` };
}

test("the inbox follows new messages and mentions, and mutes and marks channels", async () => {
  const general = await cluster.channel();
  const plans = await addChannel(general, { name: "plans", private: true, members: ["ada", "bea"] });
  await cluster.request(`${general.path}/members/ada`, undefined, "PUT");
  await cluster.request(`${plans.path}/messages`, { username: "bea", message: "@ada lunch?", mentions: ["ada"] });
  await browse(browser, `${cluster.urls[0]}/#/inbox`, async (page) => {
    const rows = list(page, "Conversations").getByRole("listitem");
    await signIn(page, cluster.token("ada"));
    await see(rows.first(), "bea: @ada lunch?");
    await see(rows.first(), "1 mention");
    await cluster.post(general, "newer, and much too long for one line of a phone's screen");
    await see(rows.first(), "newer");
    await titled(page, "(2) Inbox · Accord");
    await click(page, "Actions for general");
    await click(page, "Mute");
    await titled(page, "(1) Inbox · Accord");
    await inspect(page, "inbox");

    await rows.last().getByRole("link").click();
    await see(page.locator(".mention"), "lunch?");
    await titled(page, "#plans · Accord");
    await see(list(page, "Members"), "bea");
    await editor(page).fill("yes @b");
    await inspect(page, "mention");
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await see(committed(page), "yes @bea");
    assert.deepEqual((await cluster.messages(plans)).at(-1).mentions, ["bea"]);

    await follow(page, "Inbox");
    await click(page, "Actions for plans");
    await click(page, "Mark as unread");
    await see(list(page, "Channels"), "marked as unread");
    await page.reload();
    await see(list(page, "Channels"), "marked as unread");
    await follow(list(page, "Channels"), "plans");
    await titled(page, "#plans · Accord");
    await gone(page, "marked as unread");

    await follow(page, "Inbox");
    await see(rows.first(), "yes @bea");
    await cluster.request(`${plans.path}/members/ada`, undefined, "DELETE");
    await gone(page, "yes @bea");
  });
});

test("a server's search covers the user's channels, continues, and opens its results", async () => {
  const general = await cluster.channel();
  const [food, hidden] = await Promise.all([
    addChannel(general, { name: "food" }),
    addChannel(general, { name: "hidden", private: true, members: ["eve"] }),
  ]);
  await cluster.post(food, "The Café opens at nine", "bea");
  await cluster.post(hidden, "a secret cafe", "eve");
  await Promise.all(Array.from({ length: 25 }, (_, index) => cluster.post(general, `cafe number ${index}`)));
  await browse(browser, `${cluster.urls[0]}/#/chat/${general.server}`, async (page) => {
    await signIn(page, cluster.token("cyrus"));
    await follow(page, "Search");
    await page.locator("[name=q]:focus").fill("cafe");
    await page.keyboard.press("Enter");
    await click(page, "Search older messages");
    await see(page, "26 results, newest first");
    await page.getByLabel("Author").fill("bea");
    await click(page, "Search");
    await see(page, "1 result,");
    assert.equal(await page.locator("mark").textContent(), "Café");
    await inspect(page, "server-search");
    await follow(page, "opens at nine");
    await see(page.locator(".target"), "opens at nine");

    await cluster.request(`${food.path}/messages/1`, undefined, "DELETE");
    await page.goBack();
    await see(page, "No results.");
    assert.equal(await page.getByLabel("Search words").inputValue(), "cafe");
  });
});
