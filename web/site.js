// What the serving node says of its cluster, and which other nodes this browser can use.
//
// Invariant: an address is used, and gets a token, only after it has answered as the expected node. Behind a
// port-forward a configured address may be unreachable, or belong to another program.

/**
 * @typedef {object} Settings The answer of `/api/web`.
 * @property {string} cluster
 * @property {number} node
 * @property {{id: number, origins: string[]}[]} nodes
 * @property {"none" | "read" | "write"} anonymous
 * @property {boolean} tokens
 * @property {boolean} cookie
 * @property {boolean} docs
 * @property {boolean} dev
 * @property {SignInSettings} [sign_in]
 */
/** @typedef {{issuer: string, client_id: string, scope: string, audience?: string}} SignInSettings */

const TIMEOUT_MS = 10_000;
const RETRY_MS = 1_000;
const RETRY_MS_MAX = 10_000;

export class Site {
  onNode = () => {};
  /** @type {import("./provider.js").Provider | undefined} */
  provider;
  /** @type {Set<number>} The nodes whose addresses are used or being tried. */
  #followed = new Set();
  /** @type {Settings["nodes"]} The nodes when the page was loaded. Its security policy names their addresses. */
  #first;

  static async load() {
    const site = new Site(await fetchSettings(location.origin));
    const { sign_in } = site.settings;
    // Only a cluster with a provider loads its library.
    if (sign_in) site.provider = new (await import("./provider.js")).Provider(sign_in);
    return site;
  }

  /** @param {Settings} settings */
  constructor(settings) {
    this.settings = settings;
    /** The usable addresses, by the node's id. */
    this.urls = new Map([[settings.node, location.origin]]);
    this.#first = settings.nodes;
    // The other nodes admit only a page at a node's own address, and never take its cookie.
    const isDirect = settings.nodes.some(({ origins }) => origins.includes(location.origin));
    this.usesOtherNodes = isDirect && !settings.cookie;
    this.#follow();
  }

  /**
   * Follows a change of the cluster's nodes.
   * @param {number[]} ids The members, as a node reports them.
   * @param {string} url That node's address.
   */
  async update(ids, url) {
    const known = this.settings.nodes.map(({ id }) => id);
    if (!this.usesOtherNodes || String(ids.toSorted()) === String(known.toSorted())) return;
    const found = await fetchSettings(url).catch(() => undefined);
    if (!found?.nodes.length) return;
    this.settings.nodes = found.nodes;
    this.#follow();
    this.onNode();
  }

  /**
   * Whether this page must be loaded again before it may connect to the node.
   * @param {number} id
   */
  needsReload(id) {
    const url = this.settings.nodes.find((node) => node.id === id)?.origins[0];
    if (!this.usesOtherNodes || !url) return false;
    // Under `accord dev`, the policy allows any port.
    const place = (/** @type {string} */ origin) => (this.settings.dev ? new URL(origin).hostname : origin);
    return !this.#first.some(({ origins }) => origins.map(place).includes(place(url)));
  }

  #follow() {
    if (!this.usesOtherNodes) return;
    const { nodes } = this.settings;
    for (const id of this.#followed) {
      if (nodes.some((node) => node.id === id)) continue;
      this.#followed.delete(id);
      this.urls.delete(id);
    }
    for (const { id, origins } of nodes) {
      if (this.#followed.has(id) || origins.length === 0 || this.needsReload(id)) continue;
      this.#followed.add(id);
      if (!origins.includes(location.origin)) this.#discover(id, origins[0], RETRY_MS);
    }
  }

  /**
   * @param {number} id
   * @param {string} url
   * @param {number} retryMs
   */
  async #discover(id, url, retryMs) {
    const found = await fetchSettings(url).catch(() => undefined);
    if (!this.#followed.has(id)) return;
    if (found?.cluster === this.settings.cluster && found.node === id) {
      this.urls.set(id, url);
      this.onNode();
    } else {
      setTimeout(() => this.#discover(id, url, Math.min(2 * retryMs, RETRY_MS_MAX)), retryMs);
    }
  }
}

/**
 * @param {string} url
 * @returns {Promise<Settings>}
 */
async function fetchSettings(url) {
  const response = await fetch(`${url}/api/web`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(`/api/web answered ${response.status}.`);
  return response.json();
}
