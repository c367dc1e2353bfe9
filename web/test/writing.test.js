// Saved drafts, the composer's keys, and links to messages.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import {
  act,
  browse,
  click,
  committed,
  editor,
  focused,
  follow,
  holds,
  inspect,
  message,
  PHONE,
  say,
  see,
  signIn,
  TOUCH_PHONE,
} from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, tokens: true, auth: "cookie = 'session'", config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;
const replyField = (page) => page.getByRole("textbox", { name: "Reply" });

function browseAsAda(url, body, device) {
  const signedIn = async (page) => {
    await signIn(page, cluster.token("ada"));
    await body(page);
  };
  return browse(browser, url, signedIn, device);
}

test("a phone's return key breaks the line, and the draft survives a reload", async () => {
  const channel = await cluster.channel();
  const body = async (page) => {
    await editor(page).tap();
    await page.keyboard.type("milk\nbread");
    await page.reload();
    await holds(editor(page), "milk\nbread");
    await click(page, "Send");
    await act(message(page, 1), "Edit");
    await page.keyboard.type("\neggs");
    await page.keyboard.press("Control+Enter");
    await see(committed(page), "eggs");
    const texts = (await cluster.messages(channel)).map((stored) => stored.message);
    assert.deepEqual(texts, ["milk\nbread\neggs"]);
    await page.reload();
    await see(committed(page), "eggs");
    assert.equal(await editor(page).inputValue(), "");
  };
  await browseAsAda(linkTo(channel), body, TOUCH_PHONE);
});

test("saved drafts keep their channel and thread, and never pass to another user", async () => {
  const channel = await cluster.channel();
  await cluster.request(`/api/servers/${channel.server}/channels`, { name: "random" });
  await browseAsAda(linkTo(channel), async (page) => {
    await say(page, "root");
    await editor(page).fill("in the channel");
    await act(message(page, 1), "Reply in thread");
    await replyField(page).fill("in the thread");
    await follow(page, "random");
    await see(page, "Welcome to #random");
    await page.reload();
    await follow(page, /general\s*draft/);
    await act(message(page, 1), "Reply in thread");
    assert.equal(await editor(page).inputValue(), "in the channel");
    assert.equal(await replyField(page).inputValue(), "in the thread");

    await click(page, "Sign out");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /in the/);
    for (const user of ["bea", "cyrus"]) {
      await page.context().addCookies([{ name: "session", value: cluster.token(user), url: cluster.urls[0] }]);
      await page.reload();
      await see(committed(page), "root");
      assert.equal(await editor(page).inputValue(), "");
      await editor(page).fill(`by ${user}`);
    }
  });
});

test("Ctrl+/ focuses the field of the open thread, or else the channel's", async () =>
  browseAsAda(linkTo(await cluster.channel()), async (page) => {
    await say(page, "root");
    await act(message(page, 1), "Reply in thread");
    await page.getByRole("link", { name: "Cluster" }).focus();
    await page.keyboard.press("Control+/");
    await focused(replyField(page));
    await page.setViewportSize(PHONE);
    await click(page, "Search messages");
    await click(page, "Menu");
    await page.keyboard.press("Control+/");
    await focused(editor(page));
    assert.equal(await editor(page).inputValue(), "");
  }));

test("a link shows its message after signing in, far back in the history or in a thread", async () => {
  const channel = await cluster.channel();
  await cluster.post(channel, "the oldest");
  const reply = await cluster.request(`${channel.path}/messages`, { username: "bea", message: "a reply", thread: 1 });
  await Promise.all(Array.from({ length: 60 }, (_, index) => cluster.post(channel, `filler ${index}`)));
  await browseAsAda(`${linkTo(channel)}/1`, async (page) => {
    const target = page.locator(".target");
    await see(target, "the oldest");
    await focused(target);
    await page.waitForURL(linkTo(channel));
    await inspect(page, "linked");

    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await act(message(page, 2), "Copy link");
    await see(page, "The link was copied");
    const link = await page.evaluate(() => navigator.clipboard.readText());
    assert.equal(link, `${linkTo(channel)}/2-${reply.id.slice(-8)}`);
    await say(page, `see ${link}`);
    for (let visits = 0; visits < 2; visits++) {
      await follow(page, link);
      await see(page.getByRole("log", { name: "Replies" }).locator(target), "a reply");
      await click(page, "Close thread");
    }

    // A page without HTTPS has no clipboard.
    await page.evaluate(() => delete Navigator.prototype.clipboard);
    await act(message(page, 63), "Copy link");
    assert.match(await page.getByRole("textbox", { name: "Link to the message" }).inputValue(), /\/63-/);
    await click(page.getByRole("dialog"), "Close");

    for (const wrong of ["999", "1-000000000"]) {
      await page.goto(`${linkTo(channel)}/${wrong}`);
      await see(page.getByRole("alert"), "The linked message is no longer kept");
      await click(page, "Dismiss");
    }
  });
});
