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
 */

const TIMEOUT_MS = 10_000;
const RETRY_MS = 1_000;
const RETRY_MS_MAX = 10_000;

export class Site {
  onNode = () => {};

  static async load() {
    return new Site(await fetchSettings(location.origin));
  }

  /** @param {Settings} settings */
  constructor(settings) {
    this.settings = settings;
    /** The usable addresses, by the node's id. */
    this.urls = new Map([[settings.node, location.origin]]);
    // The other nodes admit only a page at a node's own address, and never take its cookie.
    const isDirect = settings.nodes.some(({ origins }) => origins.includes(location.origin));
    if (!isDirect || settings.cookie) return;
    for (const { id, origins } of settings.nodes) {
      if (origins.length > 0 && !origins.includes(location.origin)) this.#discover(id, origins[0], RETRY_MS);
    }
  }

  /**
   * @param {number} id
   * @param {string} url
   * @param {number} retryMs
   */
  async #discover(id, url, retryMs) {
    const found = await fetchSettings(url).catch(() => undefined);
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
