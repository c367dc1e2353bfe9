// Channels and threads with more messages than the page draws at once.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, committed, editor, message, say, see, shows } from "./support/page.js";

const DRAWN_MAX = 300;

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, auth: "anonymous_manage = true", config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;

async function postMany(channel, count, thread) {
  const post = () => cluster.request(`${channel.path}/messages`, { username: "bea", message: "line", thread });
  for (let posted = 0; posted < count; posted += 50) await Promise.all(Array.from({ length: 50 }, post));
}

const drawn = (log) => log.locator("[data-seq]").evaluateAll((all) => all.map(({ dataset }) => Number(dataset.seq)));

/** Scrolls in steps until a message is in view. After each step, the messages in view must stay in their place. */
function scrollTo(log, seq, stepPx) {
  return until(`message ${seq}`, async () => {
    const { moved, isInView } = await log.evaluate(
      async (log, [seq, stepPx]) => {
        log.scrollTop += stepPx;
        const box = log.getBoundingClientRect();
        const top = (element) => element.getBoundingClientRect().top;
        const text = [...log.querySelectorAll(".text")].find((element) => top(element) > box.top);
        const before = top(text);
        for (let frames = 0; frames < 3; frames++) await new Promise(requestAnimationFrame);
        const target = log.querySelector(`[data-seq="${seq}"]`);
        return { moved: top(text) - before, isInView: target && top(target) > box.top && top(target) < box.bottom };
      },
      [seq, stepPx],
    );
    assert.ok(Math.abs(moved) < 2, `The text moved by ${moved} px.`);
    const seqs = await drawn(log);
    assert.ok(seqs.length <= DRAWN_MAX + 1);
    assert.equal(seqs.at(-1) - seqs[0] + 1, seqs.length);
    return isInView;
  });
}

test("a long history scrolls both ways with a bounded document, and a keystroke renders no message", async () => {
  const channel = await cluster.channel();
  await cluster.post(channel, "the oldest");
  await postMany(channel, 600);
  await browse(browser, linkTo(channel), async (page) => {
    const log = page.getByRole("log");
    await message(page, 601).waitFor();
    await scrollTo(log, 1, -4000);
    await see(page, "beginning of the channel");
    assert.equal((await drawn(log)).at(-1), DRAWN_MAX);
    await scrollTo(log, 601, 4000);

    // Rendering a message compares its day with that of the message before.
    const rendered = await editor(page).evaluate((field) => {
      const { toDateString } = Date.prototype;
      let calls = 0;
      Date.prototype.toDateString = function () {
        calls++;
        return toDateString.call(this);
      };
      field.value = "a";
      field.dispatchEvent(new Event("input"));
      const typing = calls;
      field.form.requestSubmit();
      return { typing, sending: calls > typing };
    });
    assert.deepEqual(rendered, { typing: 0, sending: true });

    await click(page, "Search messages");
    await page.keyboard.type("oldest\n");
    await page.getByRole("list", { name: "Results" }).getByRole("button").click();
    await page.locator('[data-seq="1"]:focus').waitFor();
    await see(page, "Jump to newest");
    await say(page, "back at the end");
    assert.equal((await drawn(log)).length, DRAWN_MAX);
  });
});

test("a channel opens at its first unread message, also if that is far above the newest", async () => {
  const channel = await cluster.channel();
  await browse(browser, linkTo(channel), async (page) => {
    await say(page, "read");
    const username = await page.locator(".account .clip").textContent();
    const mark = async () =>
      (await cluster.request(`/api/me/channels?username=${username}`)).find(({ id }) => id === channel.id)?.read_seq;
    await until("the read mark", async () => (await mark()) === 1);
    await page.goto("about:blank");
    await postMany(channel, 400);
    await page.goto(linkTo(channel));
    await see(page.getByRole("log"), "New messages");
    await until("the read mark to advance", async () => (await mark()) > 1);
    assert.ok((await mark()) < 50);
    assert.ok((await message(page, 2).boundingBox()).y > 0);
    await click(page, "Jump to newest");
    await until("all to be read", async () => (await mark()) === 401);
  });
});

test("a thread with very many replies displaces no other message, and those stay current", async () => {
  const channel = await cluster.channel();
  const texts = ["before", "root"];
  for (const text of texts) await cluster.post(channel, text);
  await postMany(channel, 800, 2);
  await browse(browser, "about:blank", async (page) => {
    const reads = [];
    page.on("request", (request) => request.url().includes("/messages?") && reads.push(request.url()));
    await page.goto(linkTo(channel));
    await see(message(page, 2), "800 replies");
    await see(page, "beginning of the channel");
    assert.match(reads.at(-1), /replies=false/);
    assert.ok(reads.length < 10, reads.join("\n"));

    await postMany(channel, 50, 2);
    await see(message(page, 2), "850 replies");
    await cluster.request(`${channel.path}/messages/1?username=sample-poster`, { message: "edited" }, "PATCH");
    await shows(committed(page), ["edited (edited)", "root"]);
  });
});

test("a long thread is drawn in part too", async () => {
  const channel = await cluster.channel();
  await cluster.post(channel, "root");
  await postMany(channel, 50, 1);
  await browse(browser, linkTo(channel), async (page) => {
    const log = page.getByRole("log", { name: "Replies" });
    await click(page, "50 replies");
    await log.locator('[data-seq="51"]').waitFor();
    await postMany(channel, 350, 1);
    await log.locator('[data-seq="401"]').waitFor();
    await scrollTo(log, 1, -4000);
    await page.getByRole("textbox", { name: "Reply" }).pressSequentially("last\n");
    await log.locator('[data-seq="402"]').waitFor();
  });
});
