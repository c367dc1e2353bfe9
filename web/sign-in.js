// Who the user is: a name where the cluster takes any, or else a token, which an OpenID provider may supply.

import { openBlocksDialog } from "./chat/blocks.js";
import { INVITE_PREFIX } from "./chat/invites.js";
import { unsentTexts } from "./chat/unsent.js";
import { html, nothing, redraw, submitted } from "./ui/draw.js";
import { avatar, failure, iconButton } from "./ui/parts.js";
import { prompt } from "./ui/prompt.js";
import { remember } from "./ui/storage.js";

/** @import { Site } from "./site.js" */

const UNAUTHENTICATED = 4401;
const KEPT = "The token stays in this tab, and is sent to this cluster only.";

/**
 * @param {Site} site
 * @param {import("./session.js").Session | undefined} ended The session that was refused, if any.
 * @param {() => void} restart
 */
export function signInView(site, ended, restart) {
  const { settings, provider } = site;
  const form = html`
    <form class="stack" @submit=${submitted((fields) => useToken(site, String(fields.get("token")), restart))}>
      <label>Token or API key<input name="token" type="password" required autocomplete="off" autofocus></label>
      <button class="primary">Sign in</button>
      <small>${KEPT} With the cluster's secret, this makes one:</small>
      <pre>accord token --user ada --allow manage</pre>
    </form>`;
  const closed = html`
    <p class="muted">
      This cluster admits only clients on its own machines. The section <code>[auth]</code> of its
      configuration opens it to others.
    </p>`;
  const throughProvider = html`
    <button class="primary" autofocus @click=${() => provider?.signIn().then(redraw)}>Sign in</button>
    <small>You will be sent to ${provider?.host}.</small>
    ${ended?.usesProvider && provider?.isSignedIn ? html`<button @click=${() => signOut(site, restart)}>Sign out</button>` : nothing}
    ${tokenButton(site, restart)}`;
  const guest = html`<button @click=${() => useToken(site, "", restart)}>Continue as a guest</button>`;
  const isForGuests = settings.anonymous !== "none";
  return html`
    <main class="gate"><div class="welcome stack">
      <img src="/web/icon.svg" alt="" width="52" height="52">
      <h1 class="title">Sign in to ${settings.cluster}</h1>
      ${location.hash.startsWith(INVITE_PREFIX) ? html`<p class="muted">Sign in to accept your invitation.</p>` : nothing}
      ${failure(provider?.error || (ended ? refusal(ended) : ""))}
      ${provider ? throughProvider : settings.tokens ? form : nothing}
      ${isForGuests ? guest : nothing}
      ${settings.tokens || isForGuests ? nothing : closed}
    </div></main>`;
}

/** @param {import("./app.js").App} app */
export function accountView(app) {
  const { session, restart } = app;
  const { username, identity, site, names } = session;
  return html`
    <div class="account row">
      ${avatar(names.of(username), username)}<span class="grow clip" title=${username}>${names.of(username)}</span>
      ${identity.username ? iconButton("edit", "Change name", () => askForName(username, restart)) : nothing}
      ${session.blocks.users?.size ? iconButton("block", "Blocked users", () => openBlocksDialog(app)) : nothing}
      ${identity.token ? iconButton("leave", "Sign out", () => signOut(site, restart)) : nothing}
    </div>
    ${guestSignIn(app)}`;
}

/**
 * Renders a guest's ways to sign in.
 * @param {import("./app.js").App} app
 */
function guestSignIn({ session, restart }) {
  const { identity, site } = session;
  const { provider } = site;
  if (!identity.username || !site.settings.tokens) return nothing;
  if (!provider) return html`<button class="small" @click=${() => askForToken(site, restart)}>Sign in</button>`;
  const signIn = () => provider.signIn().then(() => session.showError(provider.error));
  return html`<div class="row"><button class="small grow" @click=${signIn}>Sign in</button>${tokenButton(site, restart)}</div>`;
}

/**
 * @param {Site} site
 * @param {() => void} restart
 */
function tokenButton(site, restart) {
  return html`<button class="quiet small" @click=${() => askForToken(site, restart)}>Use a token</button>`;
}

/** @param {import("./session.js").Session} ended */
function refusal({ client, usesProvider }) {
  const { code, reason = "" } = client.state;
  if (code !== UNAUTHENTICATED) return reason;
  return usesProvider
    ? "The cluster does not accept the provider's token. An operator finds the cause in the audit log."
    : "The token is not valid, or has expired.";
}

/**
 * @param {Site} site
 * @param {() => void} restart
 */
function signOut({ provider }, restart) {
  if (provider?.isSignedIn) provider.signOut().then(redraw);
  remember("token", "");
  restart();
  // The next user of this tab must not see the drafts. Closing the session has added its pending messages to them.
  unsentTexts.assignTo("");
}

/**
 * @param {Site} site
 * @param {string} token
 * @param {() => void} restart
 */
function useToken({ provider }, token, restart) {
  provider?.forget();
  remember("token", token.trim().replace(/^Bearer\s+/i, ""));
  restart();
}

/**
 * @param {Site} site
 * @param {() => void} restart
 */
function askForToken(site, restart) {
  const question = { title: "Sign in", hint: KEPT, label: "Token or API key", verb: "Sign in" };
  prompt({ ...question, type: "password" }, (token) => useToken(site, token, restart));
}

/**
 * @param {string} value
 * @param {() => void} restart
 */
function askForName(value, restart) {
  const hint = "Each window has its own name, so you can chat with yourself.";
  prompt({ title: "Your name", hint, label: "Name", verb: "Save", value }, (name) => {
    if (!/^[^\p{Cc}\p{Cs}]{1,64}$/u.test(name)) throw new Error("A name has 1 to 64 characters.");
    remember("name", name);
    restart();
  });
}
