// Links to messages: `#/chat/SERVER/CHANNEL/SEQ-CHECK`.
//
// CHECK is the end of the message's id, and is optional. After a recovery, the same `seq` can be another message.

import { copyText } from "../ui/clipboard.js";
import { jumpTo, nextState } from "./navigation.js";

/** @import { Message } from "../../accord.js" */
/** @import { Room } from "./room.js" */
/** @typedef {{seq: number, check: string}} MessageLink */

const CHECK_CHARS = 8;
const MESSAGE_LINK = /^#\/chat\/[\da-f-]{36}\/[\da-f-]{36}\/([1-9]\d{0,14})(?:-([\da-f]+))?$/;
const NOT_KEPT = "The linked message is no longer kept, or the link is wrong.";

/**
 * @param {string} hash
 * @returns {MessageLink | undefined}
 */
export function parseMessageLink(hash) {
  const [, seq, check = ""] = hash.match(MESSAGE_LINK) ?? [];
  return seq ? { seq: Number(seq), check } : undefined;
}

/**
 * @param {string} server
 * @param {string} channel
 * @param {Message} message
 */
export function messagePath(server, channel, { seq, id }) {
  return `#/chat/${server}/${channel}/${seq}-${id.slice(-CHECK_CHARS)}`;
}

/**
 * @param {Room} room
 * @param {Message} message
 */
export async function copyMessageLink({ channel, session }, message) {
  const link = `${location.origin}/${messagePath(channel.server, channel.id, message)}`;
  if (await copyText("Link to the message", link)) session.announce("The link was copied.");
}

/**
 * Shows a linked message once its channel is joined.
 * @param {Room} room
 * @param {MessageLink} link
 * @returns {Promise<boolean>} False if the channel does not admit the user.
 */
export async function showLinked(room, { seq, check }) {
  const { channel, session } = room;
  while (channel.state.status === "joining") await nextState(channel);
  if (channel.state.status === "closed") return false;
  await session.attempt(async () => {
    const message = await channel.get(seq).catch((error) => {
      if (![404, 410].includes(error.status)) throw error;
    });
    if (!room.isShown) return;
    if (!message?.id.endsWith(check)) throw new Error(NOT_KEPT);
    await jumpTo(room, message);
  });
  return true;
}
