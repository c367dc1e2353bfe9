// Tells an outage from a policy that blocks every HTTP request, such as CORS. A browser reports both alike.

/** Requests must fail for this long while the socket receives frames. */
const BLOCKED_MS = 2_000;

export class Reachability {
  /** Whether a request has ever reached a node, or was at least not refused at once. */
  #isProven = false;
  /** @type {number | undefined} The first failure since the socket connected. */
  #failedAt;
  /** @type {number | undefined} The socket's latest frame. */
  #heardAt;

  get isBlocked() {
    return !this.#isProven && Number(this.#heardAt) - Number(this.#failedAt) >= BLOCKED_MS;
  }

  /** @param {boolean} mayBeBlocked Whether the attempt ended as a blocked one does. */
  onAttempt(mayBeBlocked) {
    if (!mayBeBlocked) this.#isProven = true;
    else if (this.#heardAt) this.#failedAt ??= Date.now();
  }

  onFrame() {
    this.#heardAt = Date.now();
  }

  onDisconnect() {
    this.#failedAt = undefined;
    this.#heardAt = undefined;
  }
}
