// Sign-in through a real OpenID provider: errors, renewal, outages and sign-out.

import assert from "node:assert/strict";
import { after, before, beforeEach, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { until } from "../../clients/js/test/support/until.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, click, committed, editor, follow, holds, inspect, say, see, write } from "./support/page.js";
import { authSection, CLIENT_ID, signInAs, startProvider } from "./support/provider.js";

let browser;
let provider;
let cluster;
/** Its audience is the page's client, so the page sends ID tokens. */
let byIdToken;
before(async () => {
  [browser, provider] = await Promise.all([launchBrowser(), startProvider()]);
  const start = (audience) =>
    startCluster({ size: 1, auth: authSection(provider, audience), tokens: true, config: WEB_SECTION });
  cluster = await start();
  byIdToken = await start(CLIENT_ID);
  provider.admit([...cluster.urls, ...byIdToken.urls]);
});
beforeEach(() => {
  Object.assign(provider, { tokenSeconds: 3600, audience: "accord", issuesRefreshTokens: true, isDown: false });
});
after(() => Promise.all([browser?.close(), cluster?.stop(), byIdToken?.stop(), provider?.stop()]));

const alert = (page, text) => see(page.getByRole("alert"), text);

/** Signs in as the manager, and opens a channel. */
async function enter(page) {
  await signInAs(page, "ada");
  await page.getByRole("button", { name: "Start chatting" }).or(editor(page)).waitFor();
  if (!(await editor(page).isVisible())) await click(page, "Start chatting");
  await editor(page).waitFor();
}

/** Reloads the page, and waits until it has renewed its token. */
async function reloadAndRenew(page) {
  // The page may leave for the provider before it has loaded.
  await page.reload({ waitUntil: "commit" });
  await editor(page).waitFor();
  const renewals = provider.renewals.length;
  await until("a renewal", () => provider.renewals.length > renewals);
}

function post(path, fields) {
  const body = new URLSearchParams({ client_id: CLIENT_ID, ...fields });
  return fetch(provider.issuer + path, { method: "POST", body });
}

test("a sign-in that fails says why, and the next one works", () =>
  browse(browser, cluster.urls[0], async (page) => {
    provider.isDown = true;
    await click(page, "Sign in");
    await alert(page, "is unreachable");
    await inspect(page, "provider");
    provider.isDown = false;

    await click(page, "Sign in");
    await follow(page, "Cancel");
    await alert(page, "End-User aborted interaction");
    await page.goto(`${cluster.urls[0]}/?code=stale&state=stale`);
    await alert(page, "not started in this tab");
    await click(page, "Sign in");
    await page.locator("[name=login]").waitFor();
    await page.goto(`${cluster.urls[0]}/?code=stale&state=stale&iss=${provider.issuer}`);
    await alert(page, 'unexpected "state"');

    provider.audience = "another";
    await signInAs(page, "ada");
    await alert(page, "does not accept the provider's token");
    provider.audience = "accord";
    await click(page, "Sign in");
    await see(page, "Connected to node");
    assert.equal(new URL(page.url()).search, "");
  }));

test("a session outlasts a reload and an outage of the provider, and ends at its refusal", () =>
  browse(browser, cluster.urls[0], async (page) => {
    provider.tokenSeconds = 4;
    await enter(page);
    await reloadAndRenew(page);
    await say(page, "after the reload");

    provider.isDown = true;
    const refused = provider.refused;
    await until("two failed renewals", () => provider.refused >= refused + 2);
    await write(page, "during the outage");
    const renewals = provider.renewals.length;
    provider.isDown = false;
    await until("a renewal", () => provider.renewals.length > renewals);
    await see(committed(page), "during the outage");

    await editor(page).fill("my draft");
    await until("the end of the session", async () => {
      await post("/token/revocation", { token: provider.refreshTokens.get("ada") });
      return page.getByText("Your session has ended").isVisible();
    });
    await click(page, "Sign in");
    await click(page, "Continue");
    await holds(editor(page), "my draft");
  }));

test("a session outlasts a reload that loses the provider's next refresh token", () =>
  browse(browser, cluster.urls[0], async (page) => {
    provider.tokenSeconds = 4;
    await enter(page);
    await editor(page).fill("my draft");
    provider.losesRenewal = true;
    await until("a renewal without a response", () => !provider.losesRenewal);
    await reloadAndRenew(page);
    await holds(editor(page), "my draft");
    await say(page, "with new tokens");
  }));

test("signing out revokes the refresh token, and ends the provider's session", () =>
  browse(browser, cluster.urls[0], async (page) => {
    await enter(page);
    await follow(page, "Cluster");
    await see(page, "All is well");
    const refresh_token = provider.refreshTokens.get("ada");
    await click(page, "Sign out");
    await see(page, "Do you want to sign-out");
    const renewal = await post("/token", { grant_type: "refresh_token", refresh_token });
    assert.equal((await renewal.json()).error, "invalid_grant");
    await click(page, "Yes, sign me out");
    await see(page, "Sign in to");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /eyJ/);
    await signInAs(page, "bea");
    await follow(page, "Cluster");
    await see(page, "For operators only");
  }));

test("the page sends the ID token if its client is the audience, and asks again when it cannot renew", () =>
  browse(browser, byIdToken.urls[0], async (page) => {
    provider.issuesRefreshTokens = false;
    await enter(page);
    await say(page, "by ID token");
    await page.clock.setSystemTime(Date.now() + 2 * 3_600_000);
    await page.reload();
    await alert(page, "Your session has ended");
  }));
