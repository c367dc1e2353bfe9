// A server's members and invitations, blocks, and the removal of reactions.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import {
  act,
  answerDialog,
  browse,
  click,
  committed,
  follow,
  gone,
  inspect,
  message,
  say,
  see,
  signIn,
} from "./support/page.js";
import { authSection, signInAs, startProvider } from "./support/provider.js";

let browser;
let provider;
/** Its users sign in through the provider. */
let team;
/** Its users paste a token. */
let cluster;
before(async () => {
  [browser, provider] = await Promise.all([launchBrowser(), startProvider()]);
  team = await startCluster({ tokens: true, auth: `${authSection(provider)}leeway_ms = 1000`, config: WEB_SECTION });
  cluster = await startCluster({ size: 1, tokens: true, config: WEB_SECTION });
  provider.admit(team.urls);
});
after(() => Promise.all([browser?.close(), team?.stop(), cluster?.stop(), provider?.stop()]));

const dialog = (page, name) => page.getByRole("dialog", { name, exact: true });
const list = (page, name) => page.getByRole("list", { name, exact: true });
const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;

function browseAs(user, options, url, body) {
  return browse(browser, url, async (page) => {
    await signIn(page, cluster.token(user, options));
    await body(page);
  });
}

test("an invited person joins, is mentioned, searches, outlasts an expiry and a node kill, and is removed", () =>
  browse(browser, team.urls[0], async (ada) => {
    await signInAs(ada, "ada");
    await click(ada, "New server");
    await ada.getByLabel("Members only").check();
    await answerDialog(ada, "Workshop");
    await click(ada, "Create a channel");
    await answerDialog(ada, "general");
    await say(ada, "secret welcome");
    const general = new URL(ada.url()).hash;
    await click(ada, "Server members");
    await click(ada, "Invite…");
    await ada.getByLabel("Maximum uses").fill("1");
    await click(ada, "Create link");
    const link = await ada.getByRole("textbox", { name: "Link" }).inputValue();
    await inspect(ada, "invitation-link");
    await click(dialog(ada, "Invitation link"), "Close");
    await see(list(ada, "Invitations"), "0 of 1 use");
    await click(dialog(ada, "Server members"), "Close");

    provider.tokenSeconds = 8;
    await browse(browser, link.replace(team.urls[0], team.urls[2]), async (bea) => {
      await see(bea, "Sign in to accept your invitation");
      const firstRequest = bea.waitForRequest((request) => request.headers().authorization);
      await signInAs(bea, "bea");
      const { authorization } = (await firstRequest).headers();
      provider.tokenSeconds = 3600;
      await see(bea, "You join as bea");
      assert.equal(await list(bea, "Servers").getByRole("link").count(), 0);
      await click(bea, "Accept invitation");
      await see(committed(bea), "secret welcome");
      await say(bea, "secret thanks");

      await click(ada, "Server members");
      await see(list(ada, "Server members"), "BEA");
      await inspect(ada, "server-members");
      await click(ada, "Send a direct message to BEA");
      await see(ada, "beginning of your direct conversation");
      await say(ada, "secret aside");
      const direct = new URL(ada.url()).hash;
      await follow(bea, /ADA/);
      await see(committed(bea), "secret aside");

      await follow(bea, "Inbox");
      await follow(ada, "general");
      await see(list(ada, "Members"), "BEA");
      await say(ada, "secret question for @BEA");
      await see(list(bea, "Conversations"), "1 mention");
      await follow(bea, "Search");
      await bea.getByLabel("Search words").fill("secret");
      await click(bea, "Search");
      await see(bea, "4 results");
      await follow(bea, "secret question");
      await see(bea.locator(".mention"), "secret question");

      await until("the first token to expire", async () => {
        const response = await fetch(`${team.urls[0]}/api/servers`, { headers: { authorization } });
        return response.status === 401;
      });
      await say(bea, "secret after the expiry");
      await team.node(3).kill();
      await say(bea, "secret after the kill");
      await see(committed(ada), "secret after the kill");

      await click(ada, "Server members");
      await click(ada, "Remove BEA");
      await click(ada, "Remove");
      await gone(list(ada, "Server members"), "BEA");
      await see(bea, "You no longer have access to this server");
      const traces = /secret|Workshop|general|ADA/;
      await gone(bea, traces);
      await inspect(bea, "removed");
      const assertBlank = async () => assert.doesNotMatch(await bea.textContent("body"), traces);
      await assertBlank();
      for (const hash of [direct, `${general}/1`]) {
        await click(bea, "Continue");
        await see(bea, "open its invitation link");
        await bea.goto(`${team.urls[2]}/${hash}`);
        await bea.getByRole("button", { name: "Continue" }).waitFor();
        await assertBlank();
      }
      await follow(bea, "Inbox");
      await see(bea, "your direct messages appear here");
      await assertBlank();
      await bea.goto(link.replace(team.urls[0], team.urls[2]));
      await click(bea, "Accept invitation");
      await see(bea.getByRole("alert"), "number of uses");
      await assertBlank();
    });
  }));

test("a manager closes a server, pages through its members and revokes a link, and a member leaves", async () => {
  const channel = await cluster.channel();
  const server = `/api/servers/${channel.server}`;
  const users = Array.from({ length: 50 }, (_, index) => `user-${index + 10}`);
  await Promise.all(users.map((user) => cluster.request(`${server}/members/${user}`, undefined, "PUT")));
  const { code } = await cluster.request(`${server}/invites`, {});
  await browseAs("ada", { allow: ["manage"] }, linkTo(channel), async (page) => {
    await click(page, "Server settings");
    await page.getByLabel("Members only").check();
    await click(page, "Save");
    await dialog(page, "Server settings").waitFor({ state: "detached" });
    assert.equal((await cluster.request(server)).members_only, true);
    await click(page, "Server members");
    await click(dialog(page, "Server members"), "Add members");
    await answerDialog(page, "bea");
    await see(list(page, "Server members"), "bea");
    await click(page, "Next");
    await see(list(page, "Server members"), "user-59");
    await click(page, "Previous");
    await see(list(page, "Server members"), "bea");
    await click(page, "Revoke invitation");
    await gone(page, "never expires");
  });
  await browseAs("bea", {}, linkTo(channel), async (page) => {
    await say(page, "goodbye");
    await click(page, "Server members");
    await see(list(page, "Server members"), "user-10");
    assert.equal(await page.getByRole("button", { name: /Invite|Remove/ }).count(), 0);
    await click(page, "Leave server…");
    await click(page, "Leave");
    await gone(list(page, "Servers"), "Sample server");
    await page.goto(`${cluster.urls[0]}/#invite=${code}`);
    await click(page, "Accept invitation");
    await see(page.getByRole("alert"), /invitation/i);
    await inspect(page, "invitation");
  });
});

test("a block folds a user's messages, and holds in a new window until it is lifted", async () => {
  const channel = await cluster.channel();
  await cluster.request(`${channel.path}/members/eve`, undefined, "PUT");
  await cluster.post(channel, "unwanted", "eve");
  const openDirect = async () => {
    const headers = { Authorization: `Bearer ${cluster.token("eve")}`, "Content-Type": "application/json" };
    const request = { method: "POST", headers, body: JSON.stringify({ users: ["cyrus"] }) };
    return (await fetch(`${cluster.urls[0]}/api/servers/${channel.server}/direct`, request)).status;
  };
  await browseAs("cyrus", {}, linkTo(channel), async (page) => {
    await see(committed(page), "unwanted");
    await list(page, "Members").getByRole("button", { name: "eve" }).click();
    await click(page, "Block…");
    await click(page, "Block");
    await gone(page, "unwanted");
    assert.equal(await openDirect(), 403);
    await cluster.post(channel, "more of it", "eve");
    await page.reload();
    await see(message(page, 2), "Message from a blocked user");
    await click(message(page, 1), "Show");
    await see(message(page, 1), "unwanted");
    await inspect(page, "folded");
    await click(page, "Blocked users");
    await inspect(page, "blocks");
    await click(page, "Unblock eve");
    await see(message(page, 2), "more of it");
    assert.equal(await openDirect(), 200);
  });
});

test("only a manager removes another user's reaction", async () => {
  const channel = await cluster.channel();
  const key = "rude/word?";
  await cluster.post(channel, "news");
  const reaction = `${channel.path}/messages/1/reactions/${encodeURIComponent(key)}`;
  await cluster.request(`${reaction}?username=eve`, undefined, "PUT");
  await browseAs("bea", {}, linkTo(channel), async (page) => {
    await act(message(page, 1), "Who reacted…");
    await click(page, "Remove the reaction of eve");
    await dialog(page, "Reactions").getByRole("alert").waitFor();
    await inspect(page, "reactions");
    await click(dialog(page, "Reactions"), "Close");
    await click(page, "Sign out");
    await signIn(page, cluster.token("ada", { allow: ["manage"], server: channel.server }));
    await act(message(page, 1), "Who reacted…");
    await click(page, "Remove the reaction of eve");
    await see(page, "No reactions are left");
    await gone(page, key);
  });
});
