import { checkArgument } from "./error.js";

/** The addresses of the cluster. The first one is tried next, by the socket and by requests. */
export class Nodes {
  /** @type {string[]} */
  urls = [];
  #shuffle;

  /** @param {boolean} shuffle */
  constructor(shuffle) {
    this.#shuffle = shuffle;
  }

  /** @param {string | readonly string[]} given */
  set(given) {
    const urls = [...new Set([given].flat().map(parseUrl))];
    checkArgument(urls.length, "At least one node is needed.");
    this.urls = [];
    for (const [index, url] of urls.entries()) {
      this.urls.splice(this.#shuffle ? Math.floor(Math.random() * (index + 1)) : index, 0, url);
    }
  }

  /** @param {string} url A node that failed: it goes to the end. */
  demote(url) {
    if (this.urls.includes(url)) this.urls = [...this.urls.filter((other) => other !== url), url];
  }
}

/** @param {string} text */
function parseUrl(text) {
  checkArgument(/^https?:\/\//i.test(text), `"${text}" is not an http:// or https:// address.`);
  const { origin, pathname } = new URL(text);
  return origin + pathname.replace(/\/$/, "");
}
