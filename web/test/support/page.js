// Windows of a real browser, and what the tests do in them.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach } from "node:test";
import { AXE_PATH } from "../../../clients/js/test/support/browser.js";
import { becomes } from "../../../clients/js/test/support/clients.js";
import { keepFailure } from "../../../clients/js/test/support/failure.js";
import { PATIENCE_MS } from "../../../clients/js/test/support/until.js";

export const DESKTOP = { width: 1280, height: 780 };
export const PHONE = { width: 360, height: 740 };
export const TOUCH_PHONE = { viewport: PHONE, isMobile: true, hasTouch: true };

/** The errors of the current test whose evidence `browse` has kept. */
const reported = new Set();

// A test that fails outside `browse` has no page, but its nodes have logs.
afterEach(async (t) => {
  if (!t.passed && reported.size === 0) await keepFailure();
  reported.clear();
});

/** Runs a test in a browser profile of its own, which fails on an uncaught error or a violation of the CSP. */
export async function browse(browser, url, body, device = {}) {
  const context = await browser.newContext({
    viewport: DESKTOP,
    locale: "en-GB",
    timezoneId: "Europe/Berlin",
    reducedMotion: "reduce",
    ...device,
  });
  const errors = [];
  context.setDefaultTimeout(PATIENCE_MS);
  context.on("weberror", (event) => errors.push(event.error().stack));
  await context.addInitScript(() =>
    addEventListener("securitypolicyviolation", ({ violatedDirective, blockedURI }) => {
      throw new Error(`CSP: ${violatedDirective} ${blockedURI}`);
    }),
  );
  // `[web] dir` neither replaces the embedded client nor adds files.
  if (process.env.WEB_LIVE) {
    const path = join(import.meta.dirname, "../../../clients/js/accord.js");
    await context.route("**/accord.js", (route) => route.fulfill({ path }));
    await context.route(/\/web\/.*\.(js|css)$/, (route) =>
      route.fulfill({ path: join(import.meta.dirname, "../../..", new URL(route.request().url()).pathname) }),
    );
  }
  const page = await context.newPage();
  try {
    await page.goto(url);
    await body(page);
    assert.deepEqual(errors, []);
  } catch (error) {
    if (errors.length > 0) console.error(errors);
    if (!reported.has(error)) await keepFailure(browser);
    reported.add(error);
    throw error;
  } finally {
    await context.close();
  }
}

export const click = (page, name) => page.getByRole("button", { name, exact: true }).click();
export const follow = (page, name) => page.getByRole("link", { name }).first().click();
export const see = (page, text) => page.getByText(text).first().waitFor();
export const editor = (page) => page.getByRole("textbox", { name: "Message" });
export const gone = (page, text) => page.getByText(text).first().waitFor({ state: "detached" });
export const message = (page, seq) => page.getByRole("log", { name: "Messages" }).locator(`[data-seq="${seq}"]`);
export const committed = (page) => page.locator("[data-seq] .text");

/** Waits until the locator's elements have exactly these texts. */
export const shows = (locator, texts) => becomes(() => locator.allTextContents(), texts);
export const holds = (field, value) => becomes(() => field.inputValue(), value);
export const focused = (locator) => locator.and(locator.page().locator(":focus")).waitFor();

export async function write(page, text) {
  await editor(page).fill(text);
  await page.keyboard.press("Enter");
}

export async function say(page, text) {
  await write(page, text);
  await see(committed(page), text);
}

/** Chooses from the menu of a message. */
export async function act(message, name) {
  await click(message, "Message actions");
  await click(message.page().getByRole("dialog"), name);
}

export async function signIn(page, token) {
  await page.getByLabel("Token").fill(token);
  await click(page, "Sign in");
}

export async function answerDialog(page, value) {
  await page.locator("dialog input").first().fill(value);
  await page.keyboard.press("Enter");
}

/** Looks at a view in both colour schemes and widths: axe finds nothing, and nothing scrolls sideways. */
export async function inspect(page, name, viewports = [PHONE, DESKTOP]) {
  if (await page.evaluate(() => !window.axe)) await page.evaluate(readFileSync(AXE_PATH, "utf8"));
  for (const viewport of viewports) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      const view = `${name}-${viewport.width}-${colorScheme}`;
      if (process.env.WEB_SHOTS) await page.screenshot({ path: join(process.env.WEB_SHOTS, `${view}.png`) });
      const flaws = await page.evaluate(findFlaws, colorScheme === "dark" ? { runOnly: ["color-contrast"] } : {});
      assert.deepEqual({ view, flaws }, { view, flaws: [] });
    }
  }
}

async function findFlaws(options) {
  const { violations } = await window.axe.run({ ...options, preload: false, resultTypes: ["violations"] });
  const wide = [...document.querySelectorAll("html, main, .scroll, .drawer")].filter(
    (box) => box.scrollWidth > box.clientWidth,
  );
  return [
    ...violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id} at ${node.target}: ${node.failureSummary}`)),
    ...wide.map((box) => `${box.tagName}.${box.className} scrolls sideways`),
  ];
}
