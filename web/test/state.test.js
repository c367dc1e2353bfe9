// The State panel.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, gone, inspect, PHONE, say, see } from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;
const transact = (channel, transaction) => cluster.request(`${channel.path}/state`, transaction);
const stored = async (channel) => (await cluster.request(`${channel.path}/state`)).values;
const rows = (page) => page.getByRole("group", { name: "Keys" }).getByRole("listitem");

async function submit(page, verb, { key, value }) {
  const dialog = page.getByRole("dialog");
  if (key) await dialog.getByLabel("Key", { exact: true }).fill(key);
  await dialog.getByLabel("Value as JSON").fill(value);
  await click(dialog, verb);
}

test("keys are listed live, and bad input changes nothing", async () => {
  const channel = await cluster.channel();
  await browse(browser, linkTo(channel), async (page) => {
    await say(page, "hello");
    await click(page, "Channel state");
    await see(page, "No keys yet");
    const board = Array.from({ length: 30 }, (_, cell) => ({ cell }));
    const { pos } = await transact(channel, {
      set: { board, "<b>turn</b>": "<i>x</i>", nothing: null },
      add: { moves: 3 },
    });
    await see(rows(page).filter({ hasText: "moves" }), `Version ${pos}`);
    await see(rows(page).filter({ hasText: "<b>turn</b>" }), '"<i>x</i>"');
    await inspect(page, "state");
    await transact(channel, { delete: ["board"], add: { moves: 39 } });
    await see(rows(page), /^42$/);
    await gone(rows(page), "board");

    const before = await stored(channel);
    await click(page, "Add key");
    for (const [key, value, error] of [
      ["name", "ada", "not valid JSON"],
      ["name", "[9007199254740993]", "would round"],
      ["moves", "0", "already exists"],
      ["k".repeat(257), "0", "256"],
      ["large", JSON.stringify("v".repeat(70_000)), /too (large|big|long)|bytes|KiB/i],
      ["_rules", "0", /manage/],
    ]) {
      await submit(page, "Add", { key, value });
      await see(page.getByRole("dialog").getByRole("alert"), error);
    }
    assert.deepEqual(await stored(channel), before);
    await submit(page, "Add", { key: "constructor", value: '{"__proto__": 1}' });
    await see(rows(page).filter({ hasText: "constructor" }), '{"__proto__":1}');
  });
});

test("an edit or a deletion overwrites only a value that the user has seen", async () => {
  const channel = await cluster.channel();
  await transact(channel, { set: { turn: "first" } });
  await browse(browser, linkTo(channel), async (page) => {
    const dialog = page.getByRole("dialog");
    await click(page, "Channel state");
    await click(page, "Edit turn");
    assert.equal(await dialog.getByLabel("Value as JSON").inputValue(), '"first"');
    await transact(channel, { set: { turn: "second" } });
    await see(rows(page), "second");
    await submit(page, "Save", { value: '"mine"' });
    await see(dialog, "Not saved: the key was changed");
    await see(dialog, '"second"');
    await inspect(page, "state-conflict");
    assert.equal((await stored(channel)).turn.value, "second");
    await click(dialog, "Save");
    await see(rows(page), "mine");

    await click(page, "Delete turn");
    await transact(channel, { set: { turn: "third" } });
    await click(dialog, "Delete");
    await see(dialog, "Not deleted");
    assert.equal((await stored(channel)).turn.value, "third");
    await click(dialog, "Delete");
    await see(page, "No keys yet");
    assert.deepEqual(await stored(channel), {});
  });
});

test("a phone pages through 10,000 keys, and filters them", async () => {
  const channel = await cluster.channel();
  const batch = (_, first) => Array.from({ length: 125 }, (_, index) => [`item-${first * 125 + index + 1}`, index]);
  await Promise.all(
    Array.from({ length: 80 }, batch).map((keys) => transact(channel, { set: Object.fromEntries(keys) })),
  );
  await browse(browser, linkTo(channel), async (page) => {
    await page.setViewportSize(PHONE);
    await click(page, "Channel state");
    await see(page, "1–50 of 10,000 keys");
    await click(page, "Next");
    await see(rows(page).first(), "item-51");
    assert.equal(await rows(page).count(), 50);
    await inspect(page, "state-full", [PHONE]);
    await page.getByLabel("Filter keys").fill("ITEM-999");
    await see(page, "11 keys");
    await click(page, "Edit item-9999");
    await submit(page, "Save", { value: "true" });
    await see(rows(page).last(), "true");
    await click(page, "Close state");
    await say(page, "back in the channel");
  });
});
