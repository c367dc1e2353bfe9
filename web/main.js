// The page at `/`: it asks the node what kind of cluster this is, then shows a session or the sign-in.

import { App } from "./app.js";
import { onComposerShortcut } from "./chat/composer.js";
import { keepScroll } from "./chat/scroll.js";
import { appView } from "./layout.js";
import { signInView } from "./sign-in.js";
import { Site } from "./site.js";
import { html, mount, redraw } from "./ui/draw.js";
import { reason } from "./ui/format.js";
import { failure } from "./ui/parts.js";
import { recall, remember } from "./ui/storage.js";

const ANIMALS = ["otter", "heron", "lynx", "finch", "badger", "marten", "ibis", "gecko", "panda", "koala"];

/** @type {App | undefined} */
let app;

/**
 * Begins anew without a reload: the node that served the page may be dead.
 * @param {Site} site
 */
function begin(site) {
  const identity = identify(site);
  app?.close();
  app = identity && new App(site, identity, () => begin(site));
  redraw();
}

/**
 * @param {Site} site
 * @returns {import("./session.js").Identity | undefined}
 */
function identify({ settings, provider }) {
  if (provider?.isSignedIn) return { token: provider.tokenSource() };
  if (settings.tokens && recall("token")) return { token: recall("token") };
  if (settings.cookie) return { cookie: true };
  if (settings.anonymous === "none") return undefined;
  if (!recall("name")) {
    const number = 100 + Math.floor(Math.random() * 900);
    remember("name", `guest-${ANIMALS[number % ANIMALS.length]}-${Math.floor(number / 10)}`);
  }
  return { username: recall("name") };
}

/** @param {Site} site */
function view(site) {
  if (app && app.session.client.state.status !== "closed") return appView(app);
  return signInView(site, app?.session, () => begin(site));
}

// A base.css from `[web] dir` may not hide it.
document.querySelector(".files-missing")?.remove();

try {
  const site = await Site.load();
  await site.provider?.resume();
  begin(site);
  app?.session.showError(site.provider?.error ?? "");
  addEventListener("hashchange", () => app?.navigate());
  addEventListener("keydown", (event) => app && onComposerShortcut(app, event));
  // A message can also come into view without a draw: the tab is shown again, or a drawer closes.
  for (const event of ["visibilitychange", "toggle"]) document.addEventListener(event, redraw, { capture: true });
  addEventListener("resize", redraw);
  mount(
    () => view(site),
    (update) => {
      keepScroll(update);
      app?.room?.reading.drawn();
    },
  );
} catch (error) {
  mount(
    () => html`
    <main class="gate"><div class="welcome stack">
      <h1 class="title">The page cannot start</h1>
      ${failure(reason(error))}
      <button @click=${() => location.reload()}>Try again</button>
    </div></main>`,
  );
}
