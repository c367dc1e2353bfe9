// Reads other users' new messages to a screen reader, through the session's live region.
//
// Invariant: the live region does not keep the text of a message that was edited, deleted or trimmed.

import { findLoaded } from "./copies.js";

/** @import { Change, Message } from "../../accord.js" */

export class Announcer {
  /** @type {number | undefined} The message that was announced last. */
  #seq;
  #room;

  /** @param {import("./room.js").Room} room */
  constructor(room) {
    this.#room = room;
    room.channel.on("change", (change) => this.#changed(change));
  }

  /** @param {Message | undefined} message A streamed one is announced when it ends. */
  announce(message, verb = "") {
    const { isShown, session } = this.#room;
    if (!message || !isShown || message.streaming || message.deleted || message.username === session.username) return;
    if (session.blocks.has(message)) return;
    this.#seq = message.seq;
    const author = `${session.names.author(message)} ${verb}`.trimEnd();
    session.announce(`${author}${message.thread ? ", in a thread" : ""}: ${message.message}`);
  }

  retract() {
    if (this.#seq) this.#room.session.announce("");
    this.#seq = undefined;
  }

  /** @param {Change} change */
  #changed(change) {
    if (change.type === "trimmed") {
      if (Number(this.#seq) < change.oldest) this.retract();
    } else if (change.type === "appended") {
      if (change.end) this.announce(findLoaded(this.#room.channel, change.seq));
    } else if (change.type !== "reaction" && change.seq === this.#seq) {
      this.retract();
    }
  }
}
