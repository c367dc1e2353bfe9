// API.md's editors and y-indexeddb in Chromium, with the Yjs provider.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { build } from "esbuild";
import { becomes } from "./support/clients.js";
import { inTime } from "./support/until.js";
import { createWorld, read } from "./support/world.js";

const example = (title) =>
  read("API.md").match(new RegExp(`### ${title}\n.*?\`\`\`jsx?\n(.*?)\`\`\``, "s"))[1];

const SOURCES = {
  tiptap: `${example("Tiptap")}
    window.start = (...args) => Object.assign(window, openEditor(document.querySelector("main"), ...args));`,
  lexical: `${example("Lexical")}
    import { StrictMode } from "react";
    import { createRoot } from "react-dom/client";
    window.root = createRoot(document.querySelector("main"));
    window.start = (accord, server, id, name) =>
      root.render(<StrictMode><Note {...{ accord, server, id, name }} isCreator={name === "ada"} /></StrictMode>);`,
  cached: `import { AccordProvider } from "accord-client/yjs";
    import { IndexeddbPersistence } from "y-indexeddb";
    import * as Y from "yjs";
    window.start = async (accord, server, id) => {
      window.doc = new Y.Doc();
      const cache = new IndexeddbPersistence(id, doc);
      window.provider = new AccordProvider(accord, server, id, doc, { connect: false });
      await cache.whenSynced;
      // A reload aborts unfinished writes. A read of their store waits for them.
      const count = () => cache.db.transaction("updates").objectStore("updates").count();
      window.cached = () => new Promise((resolve) => (count().onsuccess = () => resolve()));
    };`,
};

const bundles = {};

async function bundle(name) {
  const contents = `${SOURCES[name]}
    import { Accord } from "accord-client";
    window.Accord = Accord;`;
  const stdin = { contents, loader: "jsx", resolveDir: import.meta.dirname };
  bundles[name] ??= await build({ stdin, jsx: "automatic", bundle: true, write: false });
  return bundles[name].outputFiles[0].text;
}

describe("editors", () => {
  const world = createWorld({ size: 1, tokens: true, auth: "allowed_origins = ['loopback']" });

  /** With a page, it reloads that page. */
  async function open(name, user, { page, allow } = {}) {
    const { cluster, channel } = world;
    await page?.reload();
    page ??= await world.tab();
    await page.addScriptTag({ content: await bundle(name) });
    const starting = page.evaluate(
      ([urls, token, { server, id }, user]) => start(new Accord(urls, { token }), server, id, user),
      [cluster.urls, cluster.token(user, { allow }), channel, user],
    );
    await inTime("the editor to start", starting);
    return page;
  }

  const readState = () => world.cluster.request(`${world.channel.path}/state`);

  it("Tiptap inserts its template once, shares text, and shows one caret after reloads", async () => {
    const ada = await open("tiptap", "ada");
    await ada.getByText("Agenda").waitFor();
    await inTime(
      "the flush",
      ada.evaluate(() => provider.flush()),
    );
    const bea = await open("tiptap", "bea");
    // A cursor that stays behind lasts 30 s, so each one is counted when the next appears.
    for (let reloads = 0; reloads < 3; reloads++) {
      if (reloads > 0) await open("tiptap", "bea", { page: bea });
      await bea.getByText("Agenda").click();
      const id = await bea.evaluate(() => provider.doc.clientID);
      await ada.waitForFunction((id) => provider.awareness.getStates().get(id)?.cursor, id);
      assert.equal(await ada.evaluate(() => provider.awareness.getStates().size), 2);
    }
    await becomes(() => ada.locator(".collaboration-carets__label").allTextContents(), ["bea"]);
    // The page ends within the provider's interval. The call returns before that, because a reload would fail it.
    await bea.evaluate(() => {
      editor.commands.insertContentAt(7, " for");
      provider.flush().then(() => {
        editor.commands.insertContentAt(11, " Monday");
        location.reload();
      });
    });
    await becomes(() => ada.evaluate(() => editor.getText()), "Agenda for Monday");
    await becomes(() => ada.locator(".collaboration-carets__label").count(), 0);
  });

  it("Lexical starts in strict mode, shares text and cursors, and saves the last key when it unmounts", async () => {
    const [ada, bea] = [await open("lexical", "ada"), await open("lexical", "bea")];
    await bea.locator("[contenteditable] p").waitFor();
    await ada.getByRole("textbox").pressSequentially("hello");
    await bea.getByText("hello").waitFor();
    await bea.getByText("ada", { exact: true }).waitFor({ state: "attached" });
    await ada.evaluate(async () => {
      for (const text of [" wor", "ld"]) {
        document.execCommand("insertText", false, text);
        await new Promise((resolve) => setTimeout(resolve));
      }
      root.unmount();
    });
    await becomes(() => bea.getByRole("textbox").textContent(), "hello world");
    await bea.getByText("ada", { exact: true }).waitFor({ state: "detached" });
  });

  it("a document from y-indexeddb is not uploaded again, but its offline edits are", async () => {
    const sync = (page) => {
      const syncing = page.evaluate(async () => {
        provider.connect();
        await provider.flush();
        await cached();
        return doc.getText().length;
      });
      return inTime("the document to be saved", syncing);
    };
    const page = await open("cached", "ada");
    await page.evaluate(() => doc.getText().insert(0, "text ".repeat(4_000)));
    await page.evaluate(() => doc.getText().delete(0, 10_000));
    await sync(page);
    const stored = await readState();

    for (const allow of [["read", "write"], ["read"]]) {
      await open("cached", "ada", { page, allow });
      assert.equal(await page.evaluate(() => doc.getText().length), 10_000);
      await sync(page);
      assert.deepEqual(await readState(), stored);
    }

    await open("cached", "ada", { page });
    await page.evaluate(() => doc.getText().insert(0, "!"));
    await inTime(
      "the cache",
      page.evaluate(() => cached()),
    );
    await open("cached", "ada", { page });
    assert.equal(await sync(page), 10_001);
    const added = JSON.stringify(await readState()).length - JSON.stringify(stored).length;
    assert.ok(added > 0 && added < 200, `${added} bytes`);
  });
});
