// Sign-in through an OpenID Connect provider: the authorization code flow with PKCE, renewal, and sign-out.
//
// Invariants: only this file talks to the provider. One renewal runs at a time, because a provider that rotates refresh
// tokens ends the session when it sees one twice. Only the provider's refusal ends a session, never its outage.

import { AccordError } from "../accord.js";
import { reason } from "./ui/format.js";
import { recall, remember } from "./ui/storage.js";
import * as oauth from "./vendor/oauth4webapi/oauth4webapi.js";

/**
 * @typedef {object} Tokens
 * @property {string} bearer The token for the cluster.
 * @property {number} [expiresAt] By this browser's clock.
 * @property {string} [refresh]
 * @property {string} [id]
 * @property {number} [recoveries] The silent sign-ins that page loads may still try. It is above 0 while the refresh
 * token has been sent without a response.
 */
/**
 * @typedef {object} Attempt
 * @property {string} state
 * @property {string} nonce
 * @property {string} verifier
 * @property {string} hash The page to return to.
 * @property {boolean} isSilent Whether it only replaces the tokens of a user who is signed in.
 */

/** A discovery and a renewal together stay below the 30 s that the client waits for a token. */
const TIMEOUT_MS = 10_000;
/** The client asks for a new token after each 403. A burst of those causes one renewal. */
const RENEWAL_GAP_MS = 2_000;
/** A provider that answers a silent sign-in with a page of its own must not keep the user away for good. */
const RECOVERIES_MAX = 2;
const REDIRECT_URI = `${location.origin}/`;

/**
 * Cached metadata would send the user to a provider that is down.
 * @param {string} url
 * @param {RequestInit} options
 */
const fetchUncached = (url, options) => fetch(url, { ...options, cache: "no-store" });

export class Provider {
  /** Why the last sign-in or sign-out failed, or why the session ended. */
  error = "";
  /** @type {Promise<void> | undefined} */
  #renewal;
  #renewedAt = -Infinity;
  /** @type {oauth.AuthorizationServer | undefined} */
  #metadata;
  #settings;
  #issuer;
  #client;

  /** @param {import("./site.js").SignInSettings} settings */
  constructor(settings) {
    this.#settings = settings;
    this.#issuer = new URL(settings.issuer);
    this.#client = { client_id: settings.client_id };
  }

  get host() {
    return this.#issuer.host;
  }

  get isSignedIn() {
    return Boolean(this.#tokens);
  }

  /** Leaves the page for the provider's, or sets `error`. */
  signIn() {
    return this.#report("Cannot sign in", async () => location.assign(await this.#beginAttempt(false)));
  }

  /** Completes a sign-in or a renewal that began before this page was loaded, or sets `error`. */
  async resume() {
    const query = new URLSearchParams(location.search);
    if (!query.has("code") && !query.has("error")) return this.#replaceSentToken();
    /** @type {Attempt | null} */
    const attempt = JSON.parse(recall("attempt") || "null");
    remember("attempt", "");
    history.replaceState(null, "", `/${attempt?.hash ?? ""}`);
    // The Back button can repeat a response.
    if (!attempt && this.isSignedIn) return;
    // The refresh token may still be valid.
    if (attempt?.isSilent && query.has("error")) return this.#allowRecoveries(0);
    await this.#report("Cannot sign in", async () => {
      if (!attempt) throw new Error("The sign-in was not started in this tab. Try again.");
      const [server, client] = [await this.#discover(), this.#client];
      const response = await oauth.authorizationCodeGrantRequest(
        server,
        client,
        oauth.None(),
        oauth.validateAuthResponse(server, client, query, attempt.state),
        REDIRECT_URI,
        attempt.verifier,
        this.#options(),
      );
      const checks = { expectedNonce: attempt.nonce };
      this.#accept(await oauth.processAuthorizationCodeResponse(server, client, response, checks));
      remember("token", "");
    });
  }

  /** Returns the token function of one client. The client calls it again only when it needs a newer token. */
  tokenSource() {
    let calls = 0;
    return () => this.token(calls++ > 0);
  }

  /**
   * Returns a token that has not expired. Rejects with status 401 once the user must sign in again.
   * @param {boolean} wantsNewer
   */
  async token(wantsNewer = false) {
    const isExpired = () => Date.now() >= (this.#tokens?.expiresAt ?? Infinity);
    if (isExpired() || (wantsNewer && performance.now() - this.#renewedAt >= RENEWAL_GAP_MS)) {
      this.#renewal ??= this.#renew().finally(() => {
        this.#renewal = undefined;
        this.#renewedAt = performance.now();
      });
      await this.#renewal.catch((error) => {
        if (isExpired()) throw new AccordError(this.#explain(error));
      });
      if (isExpired()) this.#end();
    }
    const tokens = this.#tokens;
    if (!tokens) throw new AccordError("You are signed out.", 401);
    return tokens.bearer;
  }

  /** Forgets the tokens at once. Then ends the provider's session, or sets `error`. */
  signOut() {
    const { refresh, id } = this.#tokens ?? {};
    this.forget();
    return this.#report("You are signed out of this page, but not of the provider", async () => {
      const server = await this.#discover();
      if (refresh && server.revocation_endpoint) {
        // Not every provider lets a page revoke a token. Its sign-out must still follow.
        await oauth.revocationRequest(server, this.#client, oauth.None(), refresh, this.#options()).catch(() => {});
      }
      if (!server.end_session_endpoint) return;
      const query = { ...this.#client, id_token_hint: id, post_logout_redirect_uri: REDIRECT_URI };
      location.assign(this.#address(server.end_session_endpoint, query));
    });
  }

  forget() {
    this.error = "";
    remember("provider", "");
  }

  /** @returns {Tokens | null} */
  get #tokens() {
    return JSON.parse(recall("provider") || "null");
  }

  get #usesIdToken() {
    return this.#settings.audience === this.#settings.client_id;
  }

  /**
   * Returns the address of the provider's sign-in.
   * @param {boolean} isSilent
   */
  async #beginAttempt(isSilent) {
    if (!isSecureContext) throw new Error("The page needs HTTPS for this, except on localhost.");
    const { authorization_endpoint } = await this.#discover();
    const { client_id, scope, audience } = this.#settings;
    const verifier = oauth.generateRandomCodeVerifier();
    const [state, nonce] = [oauth.generateRandomState(), oauth.generateRandomNonce()];
    const challenge = await oauth.calculatePKCECodeChallenge(verifier);
    remember("attempt", JSON.stringify({ state, nonce, verifier, hash: location.hash, isSilent }));
    return this.#address(authorization_endpoint, {
      client_id,
      scope,
      state,
      nonce,
      response_type: "code",
      redirect_uri: REDIRECT_URI,
      code_challenge: challenge,
      code_challenge_method: "S256",
      // Some providers issue a JWT only if this names an API. Others ignore it.
      audience: this.#usesIdToken ? undefined : audience,
      ...(isSilent && { prompt: "none", id_token_hint: this.#tokens?.id }),
    });
  }

  /**
   * A reload during a renewal loses the response, and with it the next refresh token. The provider's own session then
   * yields new tokens, without a prompt. This never resolves once the page leaves for the provider.
   */
  async #replaceSentToken() {
    const recoveries = this.#tokens?.recoveries;
    if (!recoveries) return;
    const address = await this.#beginAttempt(true).catch(() => undefined);
    if (!address) return;
    this.#allowRecoveries(recoveries - 1);
    location.replace(address);
    await new Promise(() => {});
  }

  /** @param {number} recoveries */
  #allowRecoveries(recoveries) {
    const tokens = this.#tokens;
    if (tokens) remember("provider", JSON.stringify({ ...tokens, recoveries }));
  }

  async #renew() {
    const previous = this.#tokens;
    if (!previous?.refresh) return;
    const [server, client] = [await this.#discover(), this.#client];
    // The user may sign out meanwhile.
    const isCurrent = () => this.#tokens?.refresh === previous.refresh;
    if (!isCurrent()) return;
    this.#allowRecoveries(RECOVERIES_MAX);
    try {
      const { refresh } = previous;
      const response = await oauth.refreshTokenGrantRequest(server, client, oauth.None(), refresh, this.#options());
      const result = await oauth.processRefreshTokenResponse(server, client, response);
      if (isCurrent()) this.#accept(result, previous);
    } catch (error) {
      if (!(error instanceof oauth.ResponseBodyError) || ![400, 401, 403].includes(error.status)) throw error;
      if (isCurrent()) this.#end();
    }
  }

  #end() {
    this.forget();
    this.error = "Your session has ended. Sign in again.";
  }

  /**
   * @param {oauth.TokenEndpointResponse} result
   * @param {Tokens} [previous] A renewal may omit the refresh token and the ID token.
   */
  #accept(result, previous) {
    const claims = oauth.getValidatedIdTokenClaims(result);
    const [bearer, seconds] = this.#usesIdToken
      ? [result.id_token, claims && claims.exp - claims.iat]
      : [result.access_token, result.expires_in];
    /** @type {Partial<Tokens>} */
    const tokens = {
      ...previous,
      ...(bearer && { bearer, expiresAt: seconds && Date.now() + 1000 * seconds }),
      refresh: result.refresh_token ?? previous?.refresh,
      id: result.id_token ?? previous?.id,
      recoveries: 0,
    };
    remember("provider", JSON.stringify(tokens));
  }

  async #discover() {
    const issuer = this.#issuer;
    this.#metadata ??= await oauth.processDiscoveryResponse(
      issuer,
      await oauth.discoveryRequest(issuer, { ...this.#options(), [oauth.customFetch]: fetchUncached }),
    );
    return this.#metadata;
  }

  /** Plain HTTP is allowed only if the operator has configured such an issuer. */
  #options() {
    const isPlain = this.#issuer.protocol === "http:";
    return { signal: AbortSignal.timeout(TIMEOUT_MS), [oauth.allowInsecureRequests]: isPlain };
  }

  /**
   * @param {string | undefined} endpoint
   * @param {Record<string, string | undefined>} query
   */
  #address(endpoint, query) {
    if (!endpoint) throw new Error("The provider's metadata lacks an endpoint.");
    const url = new URL(endpoint);
    oauth.checkProtocol(url, this.#issuer.protocol !== "http:");
    for (const [name, value] of Object.entries(query)) if (value) url.searchParams.set(name, value);
    return url;
  }

  /**
   * @param {string} summary
   * @param {() => Promise<void>} action
   */
  async #report(summary, action) {
    this.error = "";
    await action().catch((error) => {
      this.error = `${summary}. ${this.#explain(error)}`;
    });
  }

  /** @param {unknown} error */
  #explain(error) {
    if (error instanceof oauth.AuthorizationResponseError || error instanceof oauth.ResponseBodyError) {
      return `${this.host} answered: ${error.error_description ?? error.error}`;
    }
    // A browser reports a blocked request like an unreachable host.
    const isUnreachable = error instanceof DOMException || (error instanceof TypeError && !("code" in error));
    return isUnreachable ? `${this.host} is unreachable, or does not allow requests from this page.` : reason(error);
  }
}
