// The history around one message. The channel shows it instead of the timeline when the user jumps far back.

import { Copies } from "./copies.js";

/** @import { Channel, Message } from "../../accord.js" */

/** The number of messages on each side of the centre. */
const RADIUS = 50;

export class Excerpt extends Copies {
  #centre;

  /**
   * @param {Channel} channel
   * @param {number} centre
   * @param {string | undefined} guest The name that selects `me` in reactions. A token needs none.
   */
  static async load(channel, centre, guest) {
    const query = new URLSearchParams({ before: `${centre + RADIUS + 1}`, limit: `${2 * RADIUS + 1}` });
    if (guest) query.set("username", guest);
    const excerpt = new Excerpt(channel, centre);
    try {
      /** @type {Promise<Message[]>} */
      const reading = channel.request(`/messages?${query}`);
      await excerpt.add(reading.then((messages) => ({ messages: messages.reverse() })));
      if (!excerpt.messages.some(({ seq }) => seq === centre)) throw new Error("This message is no longer kept.");
      return excerpt;
    } catch (error) {
      excerpt.close();
      throw error;
    }
  }

  /**
   * @param {Channel} channel
   * @param {number} centre
   */
  constructor(channel, centre) {
    super(channel);
    this.#centre = centre;
  }

  /** An excerpt with fewer than `RADIUS` messages before its centre starts at the oldest retained message. */
  get hasOlder() {
    const first = this.messages[0]?.seq;
    return first > 1 && first <= this.#centre - RADIUS;
  }
}
