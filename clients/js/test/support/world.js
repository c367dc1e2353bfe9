// For one test file: a cluster, a browser, and a site of another origin that the cluster allows.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, afterEach, before, beforeEach } from "node:test";
import { launchBrowser } from "./browser.js";
import { startCluster } from "./cluster.js";
import { keepFailure } from "./failure.js";
import { PATIENCE_MS } from "./until.js";

export const read = (file) => readFileSync(new URL(`../../${file}`, import.meta.url), "utf8");
export const texts = (messages) => messages.map(({ message }) => message);

export async function serve(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

export function startSite() {
  return serve((request, response) => {
    const isScript = request.url === "/accord.js";
    response.setHeader("Content-Type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? read("accord.js") : "<!doctype html><title>Sample</title><main></main>");
  });
}

/** Call it inside `describe`. Each test gets healthy nodes, a new channel and a new browser profile. */
export function createWorld(clusterOptions) {
  let browser;
  let site;
  let errors;
  const world = {
    async tab(url = site) {
      const page = await world.context.newPage();
      page.on("pageerror", (error) => errors.push(error));
      await page.goto(url);
      return page;
    },

    /** Gives a page the globals `accord`, `channel`, `seen` (messages) and `states` (of the connection). */
    async connect(page, options, channelOptions) {
      await page.evaluate(
        async ([urls, { server, id }, options, channelOptions]) => {
          const { Accord } = await import("/accord.js");
          window.accord = new Accord(urls, {
            shuffle: false,
            storage: localStorage,
            token: window.getToken,
            ...options,
          });
          window.channel = accord.channel(server, id, channelOptions);
          window.seen = [];
          window.states = [];
          accord.on("state", (state) => states.push(state));
          channel.on("message", (message) => seen.push(message));
        },
        [world.cluster.urls, world.channel, { timeoutMs: PATIENCE_MS, ...options }, channelOptions],
      );
      return page;
    },

    async join(options, channelOptions, tab) {
      const page = await world.connect(tab ?? (await world.tab()), options, channelOptions);
      await page.waitForFunction(() => channel.state.status !== "joining");
      return page;
    },

    async nodeOf(page) {
      const id = await page.waitForFunction(() => accord.state.node?.id);
      return world.cluster.node(await id.jsonValue());
    },
  };
  before(async () => {
    site = await startSite();
    world.cluster = await startCluster({ auth: `allowed_origins = ["${site}"]`, ...clusterOptions });
    browser = await launchBrowser();
  });
  beforeEach(async () => {
    await world.cluster.heal();
    world.channel = await world.cluster.channel();
    world.context = await browser.newContext();
    world.context.setDefaultTimeout(PATIENCE_MS);
    errors = [];
  });
  afterEach(async (t) => {
    if (!t.passed || errors.length > 0) await keepFailure(browser);
    await world.context.close();
    assert.deepEqual(errors, []);
  });
  after(() => Promise.all([browser?.close(), world.cluster?.stop()]));
  return world;
}
