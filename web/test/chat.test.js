// The chat on one node of a plain `accord serve`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer as createTcpServer } from "node:net";
import { pipeline } from "node:stream";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import {
  answerDialog,
  browse,
  click,
  committed,
  editor,
  follow,
  holds,
  inspect,
  say,
  see,
  write,
} from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }, origin = cluster.urls[0]) => `${origin}/#/chat/${server}/${id}`;

test("scrolling up loads history, and neither that nor a new message moves what is being read", async () => {
  const channel = await cluster.channel();
  const lines = Array.from({ length: 120 }, (_, index) => `line ${index + 1}`);
  for (const line of lines) await cluster.post(channel, line);
  await browse(browser, linkTo(channel), async (page) => {
    const scrollToTop = () =>
      page.getByRole("log").evaluate((log) => {
        log.scrollTop = 0;
        return log.querySelector(".text").getBoundingClientRect().top;
      });
    await see(page, "line 120");
    assert.equal(await committed(page).count(), 50);
    const top = await scrollToTop();
    await see(page, "line 21");
    await cluster.post(channel, "one more");
    await see(committed(page), "one more");
    assert.ok(Math.abs((await page.getByText("line 71").boundingBox()).y - top) < 2);
    await scrollToTop();
    await see(page, "beginning of the channel");
    assert.deepEqual(await committed(page).allTextContents(), [...lines, "one more"]);
    await click(page, "Jump to newest");
    await page.getByText("Jump to newest").waitFor({ state: "detached" });
  });
});

test("a message is scheduled in local time, cancelled, or delivered", async () => {
  const channel = await cluster.channel();
  await browse(browser, linkTo(channel), async (page) => {
    const list = page.getByRole("list", { name: "Scheduled" });
    const newYear = `${new Date(Date.now() + 86_400_000).getUTCFullYear() + 1}-01-01T12:00`;
    await editor(page).fill("Happy new year");
    await click(page, "Send later");
    await answerDialog(page, "2020-01-01T12:00");
    await see(page, "Choose a time in the future");
    await inspect(page, "dialog");
    await answerDialog(page, newYear);
    await see(list, "Happy new year");
    await inspect(page, "scheduled");
    const [{ deliver_at }] = await cluster.request(`${channel.path}/scheduled`);
    assert.equal(deliver_at, Date.parse(`${newYear}+01:00`));
    await page.reload();
    await click(page, "Cancel scheduled message");
    await list.waitFor({ state: "detached" });
    assert.deepEqual(await cluster.request(`${channel.path}/scheduled`), []);

    // With the browser's clock behind, the suggested time is due at once.
    await page.clock.setFixedTime(Date.now() - 3_600_000);
    await editor(page).fill("Due now");
    await click(page, "Send later");
    await click(page, "Schedule");
    await see(committed(page), "Due now");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await list.waitFor({ state: "detached" });
  });
});

test("markup in names and messages stays text, and a refused message is not lost", async () => {
  const markup = `<img src=x onerror="alert(1)"><script>alert(1)</script>`;
  const channel = await cluster.channel(markup);
  const texts = [markup, "[click](javascript:alert(1))", "W".repeat(300), "مرحبا بالعالم"];
  for (const text of texts) await cluster.post(channel, text, markup);
  await browse(browser, linkTo(channel), async (page) => {
    await see(page, `Welcome to #${markup}`);
    assert.deepEqual(await committed(page).allTextContents(), texts);
    assert.equal(await page.locator("[onerror], body script, .text *").count(), 0);
    await inspect(page, "hostile");
    const long = "long ".repeat(4000).trim();
    await write(page, long);
    await see(page, "Not sent");
    await click(page, "Edit");
    assert.equal(await editor(page).inputValue(), long);
  });
});

test("a channel keeps its draft and counts unread messages while another is shown", async () => {
  const channel = await cluster.channel();
  await browse(browser, linkTo(channel), async (page) => {
    await say(page, "hello");
    await editor(page).fill("two");
    await page.keyboard.press("Shift+Enter");
    await page.keyboard.type("lines");
    await click(page, "New channel");
    await answerDialog(page, "random");
    await see(page, "Welcome to #random");
    assert.equal(await editor(page).inputValue(), "");
    await cluster.post(channel, "meanwhile");
    await follow(page, /general\s*1\s*unread/);
    await holds(editor(page), "two\nlines");
    await click(page, "New server");
    await answerDialog(page, "x");
    await page.getByRole("dialog").getByRole("alert").waitFor();
    await answerDialog(page, "Second server");
    await see(page, "No channels yet");
  });
});

test("behind a port-forward the page uses that address alone, and has no buttons that kill", async () => {
  const { port } = new URL(cluster.urls[0]);
  const forward = createTcpServer((client) => pipeline(client, connect(port, "127.0.0.1"), client, () => {})).unref();
  await once(forward.listen(0, "127.0.0.1"), "listening");
  const origin = `http://127.0.0.1:${forward.address().port}`;
  await browse(browser, linkTo(await cluster.channel(), origin), async (page) => {
    await say(page, "through the tunnel");
    await follow(page, "Cluster");
    await see(page, "Disk free");
    assert.equal(await page.getByRole("button", { name: /Kill|traffic/ }).count(), 0);
    const asked = await page.evaluate(() =>
      performance.getEntriesByType("resource").map(({ name }) => new URL(name).origin),
    );
    assert.deepEqual(new Set(asked), new Set([origin]));
  });
});

test("Cancel aborts scheduling, and a second attempt makes no second message", async () => {
  const channel = await cluster.channel();
  const when = new Date(Date.now() + 86_400_000).toISOString().slice(0, 16);
  const scheduled = async () => (await cluster.request(`${channel.path}/scheduled`)).length;
  await browse(browser, linkTo(channel), async (page) => {
    let isCancelled = false;
    // Until then, requests arrive, but their answers do not.
    await page.route("**/messages", (route) => (isCancelled ? route.continue() : route.fetch()));
    await editor(page).fill("once");
    await click(page, "Send later");
    await answerDialog(page, when);
    await until("the first attempt", scheduled);
    await click(page, "Cancel");
    isCancelled = true;
    await see(page.getByRole("list", { name: "Scheduled" }), "once");
    assert.equal(await editor(page).inputValue(), "once");
    await click(page, "Send later");
    await answerDialog(page, when);
    await see(page, "Scheduled for");
    assert.equal(await scheduled(), 1);
  });
});

test("a change of name keeps the draft and what is not confirmed", async () =>
  browse(browser, linkTo(await cluster.channel()), async (page) => {
    await say(page, "hello");
    const name = await page.locator(".account .clip").textContent();
    await page.evaluate(() => {
      const { send } = WebSocket.prototype;
      WebSocket.prototype.send = function (text) {
        if (window.isRepaired || !text.includes("lost once")) send.call(this, text);
      };
    });
    await write(page, "lost once");
    await editor(page).fill("draft");
    await click(page, "Change name");
    await answerDialog(page, "ada");
    await see(page.getByRole("log"), "May have been sent");
    await holds(editor(page), "draft");
    await page.evaluate(() => {
      window.isRepaired = true;
    });
    await click(page, "Change name");
    await answerDialog(page, name);
    await see(committed(page), "lost once");
    assert.equal(await page.getByText("May have been sent").count(), 0);
  }));
