// The example in Chromium, started with its own command. OFFLINE_SECONDS sets how long one editor is offline.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, before, test } from "node:test";
import { becomes } from "../../clients/js/test/support/clients.js";
import { until } from "../../clients/js/test/support/until.js";
import { inspect, startExample } from "../shared/testing.js";

const OFFLINE_MS = 1000 * Number(process.env.OFFLINE_SECONDS ?? 3);
let example;

before(async () => {
  example = await startExample("notes");
});
after(() => example?.stop());

const status = (page, text) => page.locator("#status").getByText(text).waitFor();
const textOf = (page) => page.evaluate(async () => (await import("/page.js")).editor.state.doc.toString());
let texts = 0;
const lines = (bytes) =>
  createHash("shake128", { outputLength: bytes / 2 })
    .update(`${texts++}`)
    .digest("hex")
    .replace(/(.{79})./g, "$1\n");

async function openEditor(t, address, prepare) {
  const page = await example.open(t, address, prepare);
  await page.getByRole("textbox").waitFor();
  return page;
}

function paste(page, text) {
  return page.getByRole("textbox").evaluate((editor, text) => {
    const clipboardData = new DataTransfer();
    clipboardData.setData("text/plain", text);
    editor.dispatchEvent(new ClipboardEvent("paste", { clipboardData, bubbles: true, cancelable: true }));
  }, text);
}

/** Waits until all pages have saved and show the same text, and returns it. */
async function converge(pages) {
  await Promise.all(pages.map((page) => status(page, /^Saved$/)));
  return until("the same text on all pages", async () => {
    const texts = new Set(await Promise.all(pages.map(textOf)));
    return texts.size === 1 && [...texts][0];
  });
}

/** A network that can fail. The browser's offline mode alone leaves open sockets working. */
function network() {
  const sockets = new Set();
  let [page, isOffline] = [];
  return {
    async attach(target) {
      page = target;
      await page.routeWebSocket(/./, (socket) => {
        if (isOffline) return socket.close();
        sockets.add(socket).add(socket.connectToServer());
      });
    },
    async setOffline(value) {
      isOffline = value;
      for (const socket of value ? sockets : []) await socket.close();
      await page.context().setOffline(value);
    },
  };
}

test("editors see each other's text, names and cursors, and undo only their own edits", async (t) => {
  const first = await openEditor(t);
  await first.keyboard.type("Trip to the coast\n\nBook the night train <b>today</b> 🚆\nPack rain jackets");
  const second = await openEditor(t, first.url());
  await converge([first, second]);
  await second.keyboard.press("Control+End");
  await second.keyboard.type("\nFind a place for dinner");
  for (let count = 0; count < 6; count++) await second.keyboard.press("Shift+ArrowLeft");
  const name = (await second.getByText("(you)").textContent()).replace(" (you)", "");
  await first.locator(".cm-ySelectionInfo").getByText(name).waitFor();
  await first.locator(".cm-ySelection").getByText("dinner").waitFor();
  await second.locator(".cm-ySelectionInfo").waitFor();
  await becomes(() => first.locator("#people li").count(), 2);
  await inspect(first, "notes");
  await second.emulateMedia({ colorScheme: "dark" });
  await second.setViewportSize({ width: 375, height: 720 });
  await inspect(second, "notes-narrow");

  await first.keyboard.press("Control+Home");
  await first.keyboard.type("Our ");
  await converge([first, second]);
  await until("the second editor's edits to be undone", async () => {
    await second.keyboard.press("Control+z");
    return (await textOf(second)).endsWith("jackets");
  });
  const expected = "Our Trip to the coast\n\nBook the night train <b>today</b> 🚆\nPack rain jackets";
  assert.equal(await converge([first, second]), expected);
  await second.goto("about:blank");
  await first.locator(".cm-ySelectionInfo").waitFor({ state: "detached" });
});

test("three editors converge through a 1 MB paste, a time offline and a leader kill", async (t) => {
  const link = network();
  const paster = await openEditor(t);
  const typist = await openEditor(t, paster.url());
  const traveler = await openEditor(t, paster.url(), link.attach);
  const pages = [paster, typist, traveler];
  await paster.keyboard.type("\n\n");
  await converge(pages);
  await typist.keyboard.press("Control+Home");
  await traveler.keyboard.press("Control+End");
  await paster.keyboard.press("ArrowUp");

  await link.setOffline(true);
  const onlineAt = Date.now() + OFFLINE_MS;
  const pasted = lines(1_000_000);
  const typed = ["", ""];
  let restart;
  const typing = (async () => {
    for (let count = 0; !restart || Date.now() < onlineAt; count++) {
      for (const [index, page] of [typist, traveler].entries()) {
        const word = `${"TO"[index]}${count} `;
        typed[index] += word;
        await page.keyboard.type(word, { delay: 30 });
      }
    }
  })();
  await status(traveler, "Offline");
  const killLeader = await example.prepareKill(paster);
  await paste(paster, pasted);
  restart = await killLeader();
  await typing;
  await link.setOffline(false);

  const expected = `${typed[0]}\n${pasted}\n${typed[1]}`;
  // A failure then prints no megabyte.
  const digest = (text) => `${text.length} ${createHash("sha256").update(text).digest("hex")}`;
  assert.equal(digest(await converge(pages)), digest(expected));
  await restart();
  const newcomer = await openEditor(t, paster.url());
  await becomes(async () => digest(await textOf(newcomer)), digest(expected));
});

test("a note that is too large shows an error until the paste is undone", async (t) => {
  const page = await openEditor(t);
  await paste(page, lines(3_200_000));
  await page.getByRole("alert").getByText("the limit is 2.5 MiB").waitFor();
  await status(page, "Not saved");
  await page.keyboard.press("Control+z");
  await page.keyboard.type("Short");
  await status(page, /^Saved$/);
  assert.equal(await page.getByRole("alert").textContent(), "");
  await page.reload();
  await becomes(() => textOf(page), "Short");
});
