// Private channels, direct conversations, members and unread counts.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { becomes } from "../../clients/js/test/support/clients.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import {
  answerDialog,
  browse,
  click,
  committed,
  DESKTOP,
  follow,
  gone,
  inspect,
  message,
  PHONE,
  say,
  see,
  signIn,
} from "./support/page.js";

const AUTH = "name_claim = 'name'\nwriters_create = true\n";
const BEA = "auth0|65a1f0c2b7e94d0012ab34cd";
const MARKUP = "<img src=x onerror=alert(1)>";

let browser;
let cluster;
let open;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ tokens: true, auth: AUTH, config: WEB_SECTION });
  open = await startCluster({ size: 1, auth: "anonymous_manage = true", config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop(), open?.stop()]));

const linkTo = ({ server, id }, origin) => `${origin}/#/chat/${server}/${id}`;
const list = (page, name) => page.getByRole("list", { name, exact: true });
const dialog = (page) => page.getByRole("dialog");

/** Runs `body` in a browser profile of its own, in which the user is signed in. */
function browseAs(user, options, url, body) {
  return browse(browser, url, async (page) => {
    await signIn(page, cluster.token(user, options));
    await see(page, "Connected to node");
    await body(page);
  });
}

async function choose(page, member, action) {
  await list(page, "Members").getByRole("button", { name: member }).click();
  await click(dialog(page), action);
}

test("a newcomer's invitation, removal and return appear without a reload", async () => {
  await cluster.heal();
  const { server } = await cluster.channel();
  const channels = `/api/servers/${server}/channels`;
  const { id } = await cluster.request(channels, { name: "onboarding", private: true });
  const member = `${channels}/${id}/members/newcomer`;
  await browseAs("newcomer", { allow: [] }, cluster.urls[0], async (page) => {
    await see(page, "as soon as someone adds you");
    await cluster.request(member, undefined, "PUT");
    await say(page, "thanks");
    await cluster.request(member, undefined, "DELETE");
    await see(page, "You no longer have access to #onboarding");
    assert.equal(await committed(page).count(), 0);
    await cluster.request(member, undefined, "PUT");
    await see(committed(page), "thanks");
    await click(page, "Leave channel");
    await click(dialog(page), "Leave");
    await see(page, "as soon as someone adds you");
  });
});

test("three browsers hold a direct conversation and a private channel through a node kill, and the outsider sees neither", async () => {
  const url = linkTo(await cluster.channel(), cluster.urls[0]);
  const talk = async (ada, bea, eve) => {
    const received = [];
    eve.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => received.push(payload)));
    await eve.reload();
    // The outsider has chosen Bea's display name.
    await say(eve, "hello");
    await say(bea, "hello too");
    await see(ada.getByRole("log"), "Bea (eve)");
    await see(ada.getByRole("log"), `Bea (${BEA})`);

    await click(ada, "New channel");
    await dialog(ada).getByLabel("Name").fill("plans");
    await dialog(ada).getByLabel("Private").check();
    await dialog(ada).getByLabel("Members").fill("Bea");
    await click(dialog(ada), "Create");
    await see(dialog(ada), "is a display name");
    await inspect(ada, "new-private");
    await click(dialog(ada), `Bea (${BEA})`);
    await click(dialog(ada), "Create");
    await see(ada, "Welcome to #plans");
    await say(ada, "secret plan");
    const links = [ada.url()];
    await follow(bea, /plans\s*private\s*1\s*unread/);
    await see(bea.getByRole("log"), MARKUP);
    await choose(bea, MARKUP, "Send a direct message");
    await see(bea, "beginning of your direct conversation");
    await say(bea, "secret before");
    links.push(bea.url());
    await see(list(ada, "Direct messages"), "unread");
    await inspect(ada, "private");

    await cluster.node(1).kill();
    await say(bea, "secret after");
    await say(ada, "secret plan, continued");
    await follow(ada, /Bea.*2\s*unread/);
    await see(ada.getByRole("log"), "New messages");
    await say(ada, "secret answer");
    await see(committed(bea), "secret answer");
    assert.deepEqual(await committed(bea).allTextContents(), ["secret before", "secret after", "secret answer"]);
    await inspect(ada, "direct");
    await follow(bea, /plans\s*private\s*1\s*unread/);
    await see(committed(bea), "secret plan, continued");
    assert.equal(await bea.locator("[onerror]").count(), 0);

    await say(eve, "anyone here?");
    await becomes(() => list(eve, "Channels").getByRole("link").allInnerTexts(), ["general"]);
    assert.equal(await list(eve, "Direct messages").getByRole("link").count(), 0);
    for (const link of links) {
      await eve.goto(link);
      await see(eve, "No such channel");
      await click(eve, "Continue");
      await see(committed(eve), "anyone here?");
    }
    assert.match(received.join(), /anyone here/);
    assert.doesNotMatch(received.join(), /secret|plans/);

    await see(list(bea, "Direct messages"), MARKUP);
    await choose(ada, "Bea", "Block…");
    await click(dialog(ada), "Block");
    await see(ada, "You blocked");
    await gone(list(bea, "Direct messages"), MARKUP);
    await click(ada, "Unblock");
    await see(list(bea, "Direct messages"), MARKUP);
    await click(ada, "Hide conversation");
    await gone(list(ada, "Direct messages"), "Bea");
    await follow(ada, "plans");
    // The list shows the previous channel until the members of this one have loaded.
    await gone(list(ada, "Members"), "eve");
    await choose(ada, "Bea", "Remove from channel…");
    await click(dialog(ada), "Remove");
    await see(bea, "You no longer have access to #plans");
  };
  await browseAs("ada", { name: MARKUP }, url, (ada) =>
    browseAs(BEA, { name: "Bea" }, url, (bea) => browseAs("eve", { name: "Bea" }, url, (eve) => talk(ada, bea, eve))),
  );
});

test("a guest's mark advances only to messages in view, in a visible tab", async () => {
  const channel = await open.channel();
  const mark = async () => (await open.request("/api/me/channels?username=ada")).find(({ id }) => id === channel.id);
  const isRead = (seq) => until(`the mark ${seq}`, async () => (await mark())?.read_seq === seq);
  const setHidden = (page, value) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  const firstNew = (page) => page.locator(".new-line + [data-seq]").getAttribute("data-seq");
  await open.post(channel, "old");
  await open.request(`${channel.path}/members/ada`, undefined, "PUT");
  for (let seq = 2; seq <= 80; seq++) await open.post(channel, `line ${seq}`);
  await browse(browser, "about:blank", async (page) => {
    await page.addInitScript(() => sessionStorage.setItem("accord.page.name", "ada"));
    await page.goto(linkTo(channel, open.urls[0]));
    assert.equal(await firstNew(page), "2");
    const { read_seq } = await until("a first mark", async () => (await mark()).read_seq > 1 && mark());
    assert.ok((await message(page, read_seq).boundingBox()).y < DESKTOP.height);
    await until("the badge to match the mark", async () =>
      list(page, "Channels")
        .getByText(`${80 - (await mark()).read_seq} unread`)
        .isVisible(),
    );
    await inspect(page, "unread", [DESKTOP]);
    await click(page, "Jump to newest");
    await isRead(80);

    await setHidden(page, true);
    await open.post(channel, "while away");
    await until("the title", async () => (await page.title()) === "(1) #general · Accord");
    assert.deepEqual([await firstNew(page), (await mark()).read_seq], ["81", 80]);
    await setHidden(page, false);
    await isRead(81);
  });
});

test("guests join the public channels that they open, and talk in private, on a phone too", async () => {
  const channel = await open.channel();
  const members = async () => (await open.request(`${channel.path}/members`)).length;
  await open.request(`/api/servers/${channel.server}/direct?username=cy`, { users: ["di"] });
  await browse(browser, linkTo(channel, open.urls[0]), async (page) => {
    await click(page, "Leave channel");
    await see(page, "Join channel");
    await page.reload();
    await see(page, "Join channel");
    assert.equal(await members(), 0);
    await say(page, "back again");
    await see(page, "Leave channel");
    await click(page, "Add members");
    await answerDialog(page, "bea, cy");
    await see(page, "Members · 3");

    await page.setViewportSize(PHONE);
    await click(page, "Menu");
    await click(page, "New direct message");
    await answerDialog(page, "bea");
    await see(page, "beginning of your direct conversation");
    await say(page, "hello Bea");
    await click(page, "Details");
    await list(page, "Members").getByRole("button", { name: "bea" }).click();
    await see(dialog(page), "A guest cannot block");
    await page.keyboard.press("Escape");
    await open.post(channel, "meanwhile");
    await page.getByTitle("Unread messages").click();
    await becomes(() => list(page, "Direct messages").getByRole("link").count(), 1);
    await inspect(page, "badges", [PHONE]);
    await follow(page, /general\s*1\s*unread/);
    await see(page.getByRole("log"), "New messages");
    await click(page, "Details");
    await inspect(page, "members", [PHONE]);
    await list(page, "Members").getByRole("button", { name: "bea" }).click();
    await inspect(page, "member-menu", [PHONE]);
  });
});
