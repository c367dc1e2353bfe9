import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { build } from "esbuild";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { useChannel, useConnection, useMemberships, useSignals, useThread, useValues } from "../react.js";
import { becomes } from "./support/clients.js";
import { until } from "./support/until.js";
import { createWorld, read } from "./support/world.js";

/** API.md's components, once for each channel or thread that `show` is given. */
async function application(urls) {
  const [text] = read("API.md").split("## Yjs");
  const examples = [...text.matchAll(/```jsx\n(.*?)```/gs)].map(([, code]) => code);
  const contents = `${examples.join("")}
    import { Accord } from "accord-client";
    import { StrictMode } from "react";
    import { createRoot } from "react-dom/client";
    const accord = new Accord(${JSON.stringify(urls)}, { username: "sample-a" });
    const root = createRoot(document.querySelector("main"));
    window.show = (channels) => root.render(
      <StrictMode>{channels.map((ids, key) => {
        const View = ids.isTitle ? Title : ids.isCounter ? Counter : ids.seq ? Replies : ids.id ? Chat : Badges;
        return <View key={key} accord={accord} {...ids} />;
      })}</StrictMode>);`;
  const stdin = { contents, loader: "jsx", resolveDir: import.meta.dirname };
  return (await build({ stdin, jsx: "automatic", bundle: true, write: false })).outputFiles[0].text;
}

describe("the hooks", () => {
  const world = createWorld({ size: 1, auth: "allowed_origins = ['loopback']\nanonymous_manage = true" });

  it("share, switch and leave channels in strict mode, and outlive the node", async () => {
    const { cluster, channel: first } = world;
    const second = await cluster.channel();
    await cluster.post(first, "first");
    await cluster.post(second, "second");
    const page = await world.tab();
    const lastFrames = {};
    page.on("websocket", (socket) =>
      socket.on("framesent", ({ payload }) => {
        const { channel, type } = JSON.parse(payload);
        lastFrames[channel] = type;
      }),
    );
    await page.addScriptTag({ content: await application(cluster.urls) });
    const render = (...channels) => page.evaluate((channels) => show(channels), channels);
    const shows = (text) =>
      until(text, async () => String(await page.locator("li").allTextContents()) === text);

    await render(first, first);
    await page.getByRole("button").first().click();
    await shows("first,Hello,first,Hello");
    await render(first, second);
    await shows("first,Hello,second");
    await cluster.node(1).kill();
    await page.getByText("Not connected").first().waitFor();
    await page.getByRole("button").first().click();
    await cluster.heal();
    await shows("first,Hello,Hello,second");
    await render();
    await until("both channels to be left", () =>
      [first, second].every(({ id }) => lastFrames[id] === "leave"),
    );
  });

  it("show a thread and its changes beside the channel", async () => {
    const { cluster, channel } = world;
    await cluster.post(channel, "root");
    const page = await world.tab();
    await page.addScriptTag({ content: await application(cluster.urls) });
    await page.evaluate((channel) => show([{ ...channel, seq: 1 }, channel]), channel);
    await cluster.request(`${channel.path}/messages`, { username: "sample-b", message: "reply", thread: 1 });
    await page.getByRole("button", { name: "👍 0" }).click();
    await page.getByRole("button", { name: "👍 1" }).waitFor();
    await becomes(() => page.locator("li").allTextContents(), ["reply 👍 1", "root", "reply"]);
  });

  it("show values and signals beside the history", async () => {
    const { cluster, channel } = world;
    await cluster.post(channel, "old");
    const tabs = [await world.tab(), await world.tab()];
    for (const tab of tabs) {
      await tab.addScriptTag({ content: await application(cluster.urls) });
      await tab.evaluate((channel) => show([{ ...channel, isCounter: true }, channel]), channel);
      await tab.getByText("old").waitFor();
    }
    await tabs[0].getByRole("button", { name: "0 clicks" }).click();
    for (const tab of tabs) await tab.getByRole("button", { name: "1 clicks" }).waitFor();
    await tabs[0].getByRole("button", { name: "Wave" }).click();
    await tabs[1].getByText("sample-a waves").waitFor();
  });

  it("keep what is typed into a bound field, and its caret, while the node is frozen", async () => {
    const { cluster, channel } = world;
    const page = await world.tab();
    await page.addScriptTag({ content: await application(cluster.urls) });
    await page.evaluate((channel) => show([{ ...channel, isTitle: true }]), channel);
    const readState = () => cluster.request(`${channel.path}/state`);
    const field = page.getByRole("textbox");
    await field.fill(" notes");
    await until("the first write", async () => (await readState()).values.title);
    cluster.node(1).freeze();
    await field.press("Home");
    await page.keyboard.type("Quarterly planning");
    assert.equal(await field.inputValue(), "Quarterly planning notes");
    await cluster.heal();
    await until(
      "the title",
      async () => (await readState()).values.title.value === "Quarterly planning notes",
    );
    assert.match((await readState()).pos, /^0\.[23]$/);
  });

  it("show unread counts", async () => {
    const { cluster, channel } = world;
    const page = await world.tab();
    await page.addScriptTag({ content: await application(cluster.urls) });
    await page.evaluate(() => show([{}]));
    await cluster.request(`${channel.path}/members/sample-a`, undefined, "PUT");
    await cluster.post(channel, "news");
    await page.getByRole("button", { name: "general: 1 unread" }).click();
    await page.getByRole("button", { name: "general: 0 unread" }).waitFor();
  });
});

const Status = () =>
  `${useConnection().status} ${useChannel().status} ${useThread().status} ${useMemberships().status}`;

function Values() {
  useSignals();
  return JSON.stringify(useValues().values);
}

it("the hooks render on a server, without a client", () => {
  assert.equal(renderToString(createElement(Status)), "connecting joining loading loading");
  assert.equal(renderToString(createElement(Values)), "{}");
});
