// Sends read marks as `read` frames, and matches the node's responses to them.

import { AccordError, errorOf } from "./error.js";
import { randomKey, Timer } from "./retry.js";

/** @typedef {{id: string, seq: number, era?: string}} Sent */

/** A node commits a mark within ten seconds. */
const CONFIRMATION_MS = 15_000;

export class MarkFrames {
  #connection;
  /** Tells the nonces of marks from those of other writes. */
  #prefix = randomKey();
  /** @type {Map<Sent, (error?: AccordError) => void>} */
  #unconfirmed = new Map();

  /** @param {import("./connection.js").Connection} connection */
  constructor(connection) {
    this.#connection = connection;
    connection.marks = {
      onFrame: (frame) => this.#receive(frame),
      onState: () => {
        if (connection.state.status !== "connecting")
          for (const end of this.#unconfirmed.values()) end(lost());
      },
    };
  }

  /** Also true during a reconnect, so that the clients of a dead node do not all send requests. */
  get isAvailable() {
    return this.#connection.features.includes("read") && this.#connection.state.status !== "closed";
  }

  /** @param {Sent} mark */
  send({ id, seq, era }) {
    const nonce = `${this.#prefix} ${era ?? ""} ${seq}`;
    this.#connection.send({ type: "read", channel: id, nonce, seq, era });
  }

  /**
   * Sends a mark. Rejects with a transient error after a timeout, and when the client has reconnected or closed.
   * Without a connection, there is no timeout.
   * @param {Sent} mark
   * @returns {Promise<void>}
   */
  store(mark) {
    return new Promise((resolve, reject) => {
      const timer = new Timer();
      /** @param {AccordError} [error] */
      const end = (error) => {
        timer.clear();
        this.#unconfirmed.delete(mark);
        if (error) reject(error);
        else resolve();
      };
      this.#unconfirmed.set(mark, end);
      if (this.#connection.state.node) timer.set(CONFIRMATION_MS, () => end(lost()));
      this.send(mark);
    });
  }

  /**
   * The nonce holds the requested `seq`, because the node confirms a lower one for a mark above the head.
   * The node merges a mark without an era with one that has an era, and responds to only one of them.
   * @param {import("./frames.js").ServerFrame | {type: "read", channel: string, nonce?: string, seq: number}} frame
   * @returns {boolean} Whether the frame responds to a mark.
   */
  #receive(frame) {
    if (!frame.nonce?.startsWith(this.#prefix)) return false;
    const [, era, seq] = frame.nonce.split(" ");
    for (const [mark, end] of this.#unconfirmed) {
      if (mark.id !== frame.channel) continue;
      const isSameEra = (mark.era ?? "") === era;
      if (frame.type === "read") {
        if ((isSameEra || !era || !mark.era) && mark.seq <= Math.max(Number(seq), frame.seq)) end();
      } else if (frame.type === "error" && isSameEra && mark.seq <= Number(seq)) end(errorOf(frame));
    }
    return true;
  }
}

function lost() {
  return new AccordError("No node has confirmed the mark.", 0, "/problems/unreachable");
}
