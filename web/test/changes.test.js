// Messages, channels and servers that change while the page shows them.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { becomes } from "../../clients/js/test/support/clients.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import {
  act,
  answerDialog,
  browse,
  click,
  committed,
  DESKTOP,
  editor,
  focused,
  gone,
  inspect,
  message,
  PHONE,
  say,
  see,
  shows,
} from "./support/page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, auth: "anonymous_manage = true", config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;
const post = (channel, fields) => cluster.request(`${channel.path}/messages`, { username: "bea", ...fields });
const change = (channel, method, path, body) =>
  cluster.request(`${channel.path}/messages/${path}?username=bea`, body, method);

test("messages are edited, reacted to, streamed and deleted, by keyboard too", async () => {
  const channel = await cluster.channel();
  await post(channel, { message: "The build is green.", data: { build: 1412, note: MARKUP } });
  await browse(browser, linkTo(channel), async (page) => {
    const { keyboard } = page;
    await say(page, "Shall we shp it?");
    await keyboard.press("ArrowUp");
    await keyboard.type(" never mind");
    await keyboard.press("Escape");
    await focused(editor(page));
    await keyboard.press("ArrowUp");
    const field = page.getByLabel("Edited text");
    assert.equal(await field.inputValue(), "Shall we shp it?");
    await field.fill("long ".repeat(4000));
    await keyboard.press("Enter");
    await see(message(page, 2), "Not saved");
    await field.fill("Shall we ship it?");
    await keyboard.press("Enter");
    await see(message(page, 2), "Shall we ship it? (edited)");
    await focused(editor(page));

    for (const key of ["Shift+Tab", "Enter", "ArrowRight", "ArrowRight", "ArrowRight", "Enter"])
      await keyboard.press(key);
    await message(page, 2).getByRole("button", { name: "🎉 1", pressed: true }).waitFor();
    await change(channel, "PUT", `2/reactions/${encodeURIComponent("🎉")}`);
    await click(page, "🎉 2");
    await page.getByRole("button", { name: "🎉 1", pressed: false }).waitFor();
    await act(message(page, 1), "Other reaction…");
    await answerDialog(page, MARKUP);
    await see(message(page, 1).locator(".reaction"), MARKUP);

    await post(channel, { streaming: true });
    await change(channel, "POST", "3/append", { index: 0, text: "Release notes: " });
    await see(message(page, 3), "Release notes:");
    await page.reload();
    await see(message(page, 3), "Writing…");
    await change(channel, "POST", "3/append", { index: 1, text: "faster starts" });
    await see(message(page, 3), "Release notes: faster starts");
    await page.getByRole("button", { name: `${MARKUP} 1`, pressed: true }).waitFor();
    await message(page, 1).locator("summary").click();
    await see(message(page, 1).locator("pre"), `"note": "${MARKUP}"`);
    await act(message(page, 2), "Edit");
    await inspect(page, "changes");
    await click(page, "Cancel");
    await click(page, "Stop");
    await see(message(page, 3), "Interrupted");
    assert.equal(await page.locator("[onerror]").count(), 0);

    await post(channel, { message: "The password is hunter2" });
    await click(message(page, 4), "Message actions");
    assert.equal(await page.getByRole("button", { name: "Edit", exact: true }).count(), 0);
    await inspect(page, "message-menu");
    await click(page, "Delete…");
    await focused(page.getByRole("button", { name: "Cancel" }));
    await click(page, "Delete");
    await see(message(page, 4), "Message deleted");
    await focused(message(page, 4));
    // The live region had the text too.
    await gone(page, "hunter2");
    await act(message(page, 2), "Delete…");
    await click(page, "Delete");
    await see(message(page, 2), "Message deleted");
    const stored = (await cluster.messages(channel)).map(({ deleted, interrupted }) => deleted ?? interrupted);
    assert.deepEqual(stored, [undefined, true, true, true]);
  });
});

test("a thread has its own pane and draft, and does not crowd out the channel", async () => {
  const channel = await cluster.channel();
  await post(channel, { message: "Where shall we eat?" });
  await post(channel, { message: "Count to sixty" });
  await Promise.all(Array.from({ length: 60 }, (_, index) => post(channel, { message: `${index}`, thread: 2 })));
  await browse(browser, linkTo(channel), async (page) => {
    const panel = page.getByRole("region", { name: "Thread" });
    const field = panel.getByRole("textbox", { name: "Reply" });
    await see(message(page, 2), "60 replies");
    await act(message(page, 1), "Reply in thread");
    await see(panel, "No replies yet");
    await page.keyboard.type("At the noodle bar\n");
    await see(committed(panel), "At the noodle bar");
    await post(channel, { message: "It is closed", thread: 1 });
    await change(channel, "PATCH", "64", { message: "It is closed today" });
    await see(panel, "It is closed today (edited)");
    await field.fill("Pizza, then");
    await inspect(page, "thread");
    await page.keyboard.press("Escape");
    await panel.waitFor({ state: "detached" });
    await focused(message(page, 1).getByRole("button", { name: "Message actions" }));
    assert.deepEqual(await committed(page).allTextContents(), ["Where shall we eat?", "Count to sixty"]);
    assert.equal(await editor(page).inputValue(), "");
    await click(page, "2 replies");
    assert.equal(await field.inputValue(), "Pizza, then");
  });
});

test("new replies in an old thread are pointed out until it is opened", async () => {
  const channel = await cluster.channel();
  const unread = async () =>
    (await cluster.request("/api/me/channels?username=ada")).find(({ id }) => id === channel.id).unread;
  await post(channel, { message: "May I ship on Friday?", username: "ada" });
  await Promise.all(Array.from({ length: 60 }, () => post(channel, { message: "The build is green" })));
  await post(channel, { message: "Already read", thread: 2 });
  await cluster.request(`${channel.path}/members/ada`, undefined, "PUT");
  await post(channel, { message: "Legal has not signed", thread: 1 });
  await post(channel, { message: "My own reply", thread: 3, username: "ada" });
  await browse(browser, "about:blank", async (page) => {
    const notices = page.locator(".new-thread .quote");
    await page.addInitScript(() => sessionStorage.setItem("accord.page.name", "ada"));
    await page.goto(linkTo(channel));
    await shows(notices, ["bea: Legal has not signed"]);
    await becomes(unread, 0);
    await inspect(page, "new-replies");
    await click(page, "New in a thread");
    await see(page.getByRole("log", { name: "Replies" }), "Legal has not signed");
    await click(page, "Close thread");
    await shows(notices, []);
    const { seq } = await post(channel, { message: "Now they have", thread: 1 });
    await shows(notices, ["bea: Now they have"]);
    await change(channel, "DELETE", seq);
    await shows(notices, []);
  });
});

test("an emoji is one reaction with and without a variation selector", async () => {
  const channel = await cluster.channel();
  const stored = async () => (await cluster.messages(channel))[0].reactions.map(({ key, count }) => [key, count]);
  const react = (username, key) =>
    cluster.request(
      `${channel.path}/messages/1/reactions/${encodeURIComponent(key)}?username=${username}`,
      undefined,
      "PUT",
    );
  await post(channel, { message: "Shipped" });
  await react("bea", "👍\ufe0f");
  await react("ada", "👍");
  await browse(browser, "about:blank", async (page) => {
    const chips = page.locator(".reaction");
    await page.addInitScript(() => sessionStorage.setItem("accord.page.name", "ada"));
    await page.goto(linkTo(channel));
    await shows(chips, ["👍\ufe0f 2"]);
    await page.locator('.reaction[aria-pressed="true"]').click();
    await shows(chips, ["👍\ufe0f 1"]);
    await act(message(page, 1), "React with 👍");
    await becomes(stored, [["👍\ufe0f", 2]]);
  });
});

test("search continues, jumps to old messages and replies, and drops deleted text", async () => {
  const channel = await cluster.channel();
  await post(channel, { message: `The first (Needle) ${MARKUP}` });
  await post(channel, { message: "A secret (needle)" });
  await post(channel, { message: "A reply with a (needle)", thread: 1 });
  const fill = (length, text) => Promise.all(Array.from({ length }, () => post(channel, { message: text })));
  await fill(130, "hay");
  await fill(25, "another (needle)");
  await browse(browser, linkTo(channel), async (page) => {
    const panel = page.getByRole("region", { name: "Search" });
    const result = (name) => panel.getByRole("button", { name });
    const reached = async (locator) => {
      await focused(locator);
      const { y } = await locator.boundingBox();
      assert.ok(y > 0 && y < PHONE.height, `The message is at ${y}.`);
    };
    await click(page, "Search messages");
    await page.keyboard.type("straw\n");
    await see(panel, "No results.");
    await page.getByRole("searchbox").fill("(NEEDLE");
    await page.keyboard.press("Enter");
    await see(panel, "25 results so far");
    await click(panel, "Search older messages");
    await see(panel, "28 results, newest first");
    assert.equal(await result("The first").locator("mark").textContent(), "(Needle");

    await result("The first").click();
    await reached(message(page, 1));
    await inspect(page, "search");
    await change(channel, "DELETE", "2");
    await see(message(page, 2), "Message deleted");
    await gone(page, "A secret");
    await click(page, "Show newer messages");
    await reached(message(page, 52));
    await click(page, "Jump to newest");
    await message(page, 158).waitFor();

    await page.setViewportSize(PHONE);
    await result("A reply").click();
    await reached(page.getByRole("log", { name: "Replies" }).locator('[data-seq="3"]'));
    await click(page, "Close thread");
    await focused(result("A reply"));
    await result("another").last().click();
    await reached(message(page, 134));
    assert.equal(await page.locator("[onerror]").count(), 0);
  });
});

test("a thread whose root has expired can be read and answered", async () => {
  const channel = await cluster.channel();
  await post(channel, { message: "root" });
  await post(channel, { message: "still here", thread: 1 });
  await cluster.request(channel.path, { retention: { max_messages: 1 } }, "PATCH");
  await browse(browser, linkTo(channel), async (page) => {
    const replies = page.getByRole("log", { name: "Replies" });
    await click(page, "In a thread");
    await see(replies, "The first message of this thread is no longer kept.");
    await see(replies, "still here");
    await page.getByRole("textbox", { name: "Reply" }).fill("solved");
    await page.keyboard.press("Enter");
    await replies.locator('[data-seq="3"]').waitFor();
  });
});

test("channels and servers are renamed, trimmed and deleted, here and elsewhere", async () => {
  const channel = await cluster.channel();
  const server = `/api/servers/${channel.server}`;
  await cluster.request(`${server}/channels`, { name: "random" });
  for (const text of ["one", "two", "three"]) await post(channel, { message: text });
  await browse(browser, linkTo(channel), async (page) => {
    const dialog = page.getByRole("dialog");
    await click(page, "Channel settings");
    await dialog.getByLabel("Topic").fill(MARKUP);
    await dialog.getByLabel("Retention").selectOption("Delete old messages");
    await click(dialog, "Save");
    await see(dialog, "Enter a maximum age");
    await dialog.getByLabel("Maximum age").fill("36");
    await dialog.getByLabel("Unit").selectOption("hours");
    await dialog.getByLabel("Maximum messages").fill("2");
    await inspect(page, "settings");
    const problem = { type: "/problems/not-finalized", message: "This needs feature level 5." };
    await page.route(`**${channel.path}`, (route) => route.fulfill({ status: 501, json: problem }), { times: 1 });
    const question = page.getByRole("dialog", { name: "Delete 1 message?" });
    await click(dialog, "Save");
    await click(question, "Cancel");
    await see(dialog, "Nothing was changed.");
    assert.equal(await committed(page).count(), 3);
    await click(dialog, "Save");
    await click(question, "Delete");
    await see(dialog, "not available until the cluster's upgrade is finalized");
    // Saving must not revert this.
    await cluster.request(channel.path, { name: "releases" }, "PATCH");
    await click(dialog, "Save");
    await click(question, "Delete");
    await see(page.getByRole("log"), "renamed from #general to #releases");
    await see(page.getByRole("log"), "Older messages have expired. The newest 2 messages are kept for 36 hours.");
    await shows(committed(page), ["two", "three"]);
    await see(page.getByRole("heading", { level: 1 }), MARKUP);
    assert.equal(await page.title(), "#releases · Accord");
    await inspect(page, "trimmed", [DESKTOP]);

    await editor(page).fill("my draft");
    await cluster.request(channel.path, undefined, "DELETE");
    await see(page, "#releases was deleted");
    await see(page, "my draft");
    assert.equal(await committed(page).count(), 0);
    await inspect(page, "deleted", [PHONE]);
    await page.setViewportSize(DESKTOP);
    await click(page, "Continue");
    await see(page, "Welcome to #random");
    await click(page, "Channel settings");
    await click(dialog, "Delete channel…");
    await click(dialog, "Delete");
    await see(page, "No channels yet");

    // The dialog reads the usage once, and that is measured in the background.
    await becomes(() => cluster.request(`${server}/usage`), { stored_bytes: 0, channels: 0, messages: 0 });
    await click(page, "Server settings");
    await see(dialog, "Stores 0 B: 0 messages in 0 channels.");
    await dialog.getByText("Quota", { exact: true }).click();
    await dialog.getByLabel("Storage in MiB").fill("1.5");
    await inspect(page, "quota", [PHONE]);
    await page.setViewportSize(DESKTOP);
    await dialog.getByLabel("Name").fill("Old team");
    await page.keyboard.press("Enter");
    await see(page.getByRole("navigation"), "Old team");
    assert.deepEqual((await cluster.request(server)).quota, { stored_bytes: 1_572_864 });
    await click(page, "Server settings");
    await click(dialog, "Delete server…");
    await click(dialog, "Delete");
    await gone(page, "Old team");
    await assert.rejects(cluster.request(server), /unknown-server/);
    await page.goto(`${cluster.urls[0]}/#/chat/${channel.server}`);
    await see(page, "No such server");
  });
});
