import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { build } from "esbuild";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { useChannel, useConnection } from "../react.js";
import { until } from "./support/until.js";
import { createWorld, read } from "./support/world.js";

/** The README's component, once for each channel that `show` is given. */
async function application(urls) {
  const contents = `${read("README.md").match(/```jsx\n(.*?)```/s)[1]}
    import { Accord } from "accord-client";
    import { StrictMode } from "react";
    import { createRoot } from "react-dom/client";
    const accord = new Accord(${JSON.stringify(urls)}, { username: "sample-a" });
    const root = createRoot(document.querySelector("main"));
    window.show = (channels) => root.render(
      <StrictMode>{channels.map((ids, key) => <Chat key={key} accord={accord} {...ids} />)}</StrictMode>);`;
  const stdin = { contents, loader: "jsx", resolveDir: import.meta.dirname };
  return (await build({ stdin, jsx: "automatic", bundle: true, write: false })).outputFiles[0].text;
}

describe("the hooks", () => {
  const world = createWorld({ size: 1 });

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
});

const Status = () => `${useConnection().status} ${useChannel().status}`;

it("the hooks render on a server, without a client", () => {
  assert.equal(renderToString(createElement(Status)), "connecting joining");
});
