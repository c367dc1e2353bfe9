// The first minutes with `accord dev`, from the link that it prints.

import { after, before, beforeEach, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { until } from "../../clients/js/test/support/until.js";
import { startDev } from "./support/dev.js";
import {
  answerDialog,
  browse,
  click,
  committed,
  editor,
  follow,
  inspect,
  PHONE,
  say,
  see,
  shows,
  write,
} from "./support/page.js";

let browser;
let dev;
before(async () => {
  browser = await launchBrowser();
  dev = await startDev();
});
beforeEach(() => dev.heal());
after(() => Promise.all([browser?.close(), dev?.stop()]));

async function rename(page, name) {
  await click(page, "Change name");
  await answerDialog(page, name);
  await see(page.getByRole("list", { name: "Here now" }), new RegExp(`^${name}$`));
}

test("two windows chat on while nodes are killed by their buttons", () =>
  browse(browser, dev.link, async (ada) => {
    await see(ada, "Welcome to Accord");
    await inspect(ada, "welcome");
    await click(ada, "Start chatting");
    await see(ada, "Welcome to #general");
    await rename(ada, "ada");
    const elsewhere = ada.locator(`.log-start a:not([href^="${dev.link}"])`);
    const [bea] = await Promise.all([ada.context().waitForEvent("page"), elsewhere.click()]);
    await rename(bea, "bea");
    await see(ada, "Connected to node 1");
    await see(bea, /Connected to node [23]/);
    await see(ada.getByRole("list", { name: "Here now" }), "bea");

    const lines = ["Hello from node 1.", "Shall I kill it?", "Go on.", "Still here.", "This one has to wait."];
    await say(ada, lines[0]);
    await see(ada, "Saved");
    await until("typing to be shown", async () => {
      await editor(bea).press("a");
      return ada.getByText("bea is typing").isVisible();
    });
    await say(bea, lines[1]);
    await Promise.all([click(bea, "Kill node 1"), write(ada, lines[2])]);
    await say(ada, lines[3]);
    await see(ada.getByRole("log"), /Lost node 1\. Moved to node [23]/);
    await see(ada, /Connected to node [23]/);
    await see(ada, /^Down$/);
    await inspect(ada, "chat");

    await click(ada, "Kill node 2");
    await ada.getByRole("button", { name: "Restart node 2" }).waitFor();
    await ada.getByRole("button", { name: "Kill node 3", disabled: true }).waitFor();
    await write(ada, lines[4]);
    await see(ada, "On its way");
    await see(ada, "No majority of the nodes is up");
    await inspect(ada, "no-majority");
    await click(ada, "Restart node 1");
    await click(ada, "Restart node 2");
    for (const page of [ada, bea]) {
      await see(committed(page), lines[4]);
      await page.getByText("On its way").waitFor({ state: "detached" });
      await shows(page.locator(".text"), lines);
    }

    await ada.setViewportSize(PHONE);
    for (const drawer of ["Menu", "Details"]) {
      await click(ada, drawer);
      await inspect(ada, drawer.toLowerCase(), [PHONE]);
      await click(ada, "Close");
    }
  }));

test("where only one node's port is forwarded, the page connects and will not kill that node", () =>
  browse(browser, "about:blank", async (page) => {
    await page.route(
      (url) => !url.href.startsWith(dev.link),
      (route) => route.abort(),
    );
    await page.goto(`${dev.link}#/cluster`);
    await see(page, "Connected to node 1");
    await see(page.getByRole("region", { name: "Node 2" }), "has not reached");
    await page.getByRole("button", { name: "Kill node 1", disabled: true }).waitFor();
  }));

test("opened as localhost, the cluster view outlives its node and says what is missing", () =>
  browse(browser, "about:blank", async (page) => {
    // The directory's leader is the one node whose death is sure to change a leader.
    const { id: victim, api } = await until("a leader", async () => {
      const { nodes, directory } = await (await fetch(`${dev.link}api/cluster`)).json();
      return nodes.find(({ id }) => id === directory.leader);
    });
    await page.goto(`http://${api.replace("127.0.0.1", "localhost")}`);
    const region = (name) => page.getByRole("region", { name });
    await follow(page, "Cluster");
    await see(page, "All is well");
    await click(page, "Send sample traffic");
    for (const id of [1, 2, 3]) await see(region(`Node ${id}`), /[1-9][\d.,]* [MGT]iB/);
    for (const chart of ["Message rate", "Message latency", "Disk flush"]) await see(region(chart), /Peak [\d.]*[1-9]/);
    await click(page, `Kill node ${victim}`);
    await see(page, "Serving, with less redundancy");
    await see(page, new RegExp(`reports: .*node ${victim}`));
    await see(page, new RegExp(`Connected to node [^${victim}]`));
    await see(region("Leader changes"), new RegExp(`Node [^${victim}] leads the directory`));
    await click(page, "Stop sample traffic");
    await inspect(page, "cluster");
  }));
