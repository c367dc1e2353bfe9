// One WebSocket to one node. It reports its end once, also when the node only falls silent.

import { Timer } from "./retry.js";

/** @import { ClientFrame, ServerFrame } from "./frames.js" */

/** The code of a connection that ended without a close frame. */
export const ABNORMAL = 1006;
const TOO_BIG = 1009;
/** While a user waits for an answer, the node is pinged after this much silence. */
const ANSWER_MS = 1_000;

export class Socket {
  #socket;
  #timing;
  #onEnd;
  #timer = new Timer();
  /** @type {"idle" | "awaiting" | "probing"} */
  #liveness = "probing";
  /** @type {{bytes: number, channel?: string, nonce?: string}} */
  #largest = { bytes: 0 };

  /**
   * @param {string} url
   * @param {string | undefined} token
   * @param {{pingMs: number, timeoutMs: () => number}} timing
   * @param {(frame: ServerFrame) => void} onFrame
   * @param {(code: number, reason: string) => void} onEnd
   */
  constructor(url, token, timing, onFrame, onEnd) {
    this.#timing = timing;
    this.#onEnd = onEnd;
    this.#socket = new WebSocket(url, token ? ["accord.v1", `accord.token.${token}`] : ["accord.v1"]);
    this.#socket.onmessage = ({ data }) => {
      this.#liveness = "idle";
      this.#timer.set(timing.pingMs, () => this.probe());
      onFrame(JSON.parse(data));
    };
    this.#socket.onclose = ({ code, reason }) => {
      // Sent again, that frame would end every later connection too.
      if (code === TOO_BIG) {
        onFrame({
          ...this.#largest,
          type: "error",
          status: 413,
          problem: "/problems/too-large",
          message: "The message is too large.",
        });
      }
      this.end(code, reason || "the node cannot be reached");
    };
    // Some runtimes fire no `close` after a failed attempt to connect.
    this.#socket.onerror = () => this.#timer.set(0, () => this.end(ABNORMAL, "the node cannot be reached"));
    this.#setDeadline();
  }

  /** @param {ClientFrame} frame */
  send(frame) {
    const text = JSON.stringify(frame);
    const bytes = new TextEncoder().encode(text).length;
    if (bytes > this.#largest.bytes) this.#largest = { bytes, channel: frame.channel, nonce: frame.nonce };
    this.#socket.send(text);
    // Nobody waits for a read mark, and its confirmation takes seconds.
    if (this.#liveness === "idle" && frame.type !== "read") {
      this.#liveness = "awaiting";
      this.#timer.set(Math.min(ANSWER_MS, this.#timing.pingMs), () => this.probe());
    }
  }

  /** Finds out whether the node is still there. */
  probe() {
    if (this.#liveness === "probing") return;
    this.#liveness = "probing";
    this.send({ type: "ping" });
    this.#setDeadline();
  }

  /**
   * Does not wait for the closing handshake, which a frozen node never completes.
   * @param {number} code
   * @param {string} reason
   */
  end(code, reason) {
    this.#timer.clear();
    this.#socket.onmessage = null;
    this.#socket.onclose = null;
    this.#socket.onerror = () => {};
    this.#socket.close();
    this.#onEnd(code, reason);
  }

  #setDeadline() {
    this.#timer.set(this.#timing.timeoutMs(), () => this.end(ABNORMAL, "the node does not answer"));
  }
}
