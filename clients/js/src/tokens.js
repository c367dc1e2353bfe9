import { AccordError } from "./error.js";
import { abortable, withDeadline } from "./retry.js";

/** A token function that hangs must not block the client for good. */
const FETCH_MS_MAX = 30_000;

/** The token that the socket and all requests share; concurrent callers cause one fetch. */
export class Tokens {
  #source;
  /** @type {Promise<string | undefined> | undefined} */
  #cached;
  /** @type {string | undefined} */
  #value;
  #isFetching = false;

  /** @param {import("./types.js").Options["token"]} source */
  constructor(source) {
    this.#source = source;
    this.isRenewable = typeof source === "function";
  }

  /** Rejects only with an `AccordError`. */
  get() {
    this.#cached ??= this.#fetch().catch((error) => {
      this.#cached = undefined;
      throw error instanceof AccordError ? error : new AccordError(`The token function failed: ${error}`);
    });
    return this.#cached;
  }

  /** @param {string | undefined} token Forgotten, unless it has been replaced already. */
  discard(token) {
    if (!this.#isFetching && token === this.#value) this.#cached = undefined;
  }

  async #fetch() {
    const source = this.#source;
    this.#isFetching = true;
    try {
      this.#value =
        typeof source === "function"
          ? await withDeadline(FETCH_MS_MAX, (signal) => abortable(source(), signal))
          : source;
    } finally {
      this.#isFetching = false;
    }
    // The browser would refuse it as a subprotocol, with the token in its error.
    if (/[^\w.~+-]/.test(this.#value ?? "")) throw new AccordError("The token is malformed.", 401);
    return this.#value;
  }
}
