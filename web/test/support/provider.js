// npm's `oidc-provider` on a free port. Its development login accepts any user name and password.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";
import { freePort } from "../../../clients/js/test/support/cluster.js";

const { resolve } = createRequire(new URL("../../../tests/oidc/", import.meta.url));
const { default: Provider } = await import(pathToFileURL(resolve("oidc-provider")));

export const CLIENT_ID = "accord-page";
const RESOURCE = "urn:accord";
const HOUR_SECONDS = 3600;

/** Listens at once, so that a cluster can name it. `admit` then registers the page at the cluster's addresses. */
export async function startProvider() {
  const port = await freePort();
  const issuer = `http://127.0.0.1:${port}`;
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const control = {
    issuer,
    /** The lifetime of new access tokens and ID tokens. */
    tokenSeconds: HOUR_SECONDS,
    audience: "accord",
    issuesRefreshTokens: true,
    isDown: false,
    /** Whether the next renewal succeeds without a response. It is then reset. */
    losesRenewal: false,
    /** The number of requests that arrived while it was down. */
    refused: 0,
    /** The user of each successful renewal. */
    renewals: [],
    /** The newest refresh token of each user. */
    refreshTokens: new Map(),
    admit(origins) {
      const uris = origins.map((origin) => `${origin}/`);
      const client = {
        client_id: CLIENT_ID,
        token_endpoint_auth_method: "none",
        grant_types: ["authorization_code", "refresh_token"],
        redirect_uris: uris,
        post_logout_redirect_uris: uris,
      };
      serve = createHandler(control, privateKey, [client]);
    },
    stop() {
      server.closeAllConnections();
      server.close();
    },
  };
  let serve = createHandler(control, privateKey, []);
  const server = createServer((request, response) => {
    if (!control.isDown) return serve(request, response);
    control.refused++;
    response.writeHead(503).end();
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return control;
}

/** The `[auth]` section of docs/build/sign-in.md, for this provider. */
export function authSection({ issuer }, audience = "accord") {
  return `issuer = "${issuer}"
jwks_url = "${issuer}/jwks"
audience = "${audience}"
name_claim = "name"
web_client_id = "${CLIENT_ID}"
authenticated = "write"
managers = ["ada"]
`;
}

/** Signs in from the page's sign-in view. */
export async function signInAs(page, user) {
  await page.getByRole("button", { name: "Sign in", exact: true }).click();
  await page.locator("[name=login]").fill(user);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
}

function createHandler(control, privateKey, clients) {
  const provider = new Provider(control.issuer, {
    clients,
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["a key for tests"] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub }) }),
    clientBasedCORS: (_, origin, client) => client.redirectUris.includes(`${origin}/`),
    issueRefreshToken: () => control.issuesRefreshTokens,
    extraTokenClaims: (_, { accountId }) => ({ name: accountId.toUpperCase() }),
    ttl: {
      ...Object.fromEntries(["Grant", "Interaction", "RefreshToken", "Session"].map((kind) => [kind, HOUR_SECONDS])),
      AccessToken: () => control.tokenSeconds,
      IdToken: () => control.tokenSeconds,
    },
    features: {
      revocation: { enabled: true },
      resourceIndicators: {
        defaultResource: () => RESOURCE,
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "", audience: control.audience, accessTokenFormat: "jwt" }),
      },
    },
  });
  provider.on("grant.success", ({ oidc, body }) => {
    if (oidc.params.grant_type === "refresh_token") control.renewals.push(oidc.account.accountId);
    control.refreshTokens.set(oidc.account.accountId, body.refresh_token);
  });
  provider.use(async (context, next) => {
    await next();
    if (control.losesRenewal && context.oidc?.params?.grant_type === "refresh_token") {
      control.losesRenewal = false;
      await once(context.res, "close");
    }
    // The default pages load a font from the internet.
    if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/g, "");
  });
  return provider.callback();
}
