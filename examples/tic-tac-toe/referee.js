// The webhook that Accord calls for each `/referee` command, one at a time per channel.
//
// It keeps nothing in memory. The game is in the key `_game`, which players can read but not write.

import { isSigned } from "../shared/guests.js";
import { judge } from "./rules.js";

const SIGNATURE_AGE_SECONDS_MAX = 300;
/** A transaction has 128 keys, including `_game`. */
const DELETES_MAX = 127;

/**
 * @param {string} secret
 * @param {number} turnMs
 * @returns {import("../shared/app.js").Route}
 */
export function referee(secret, turnMs) {
  return async (request, body, backend) => {
    if (!isGenuine(secret, String(request.headers["accord-signature"]), body))
      return { status: 401, body: { message: "The signature is invalid or too old." } };
    const { server, channel, text, command, state } = JSON.parse(body.toString());
    const stored = state.values._game;
    const start = Date.now();
    const { message, game } = judge(stored?.value, { ...command, text }, { start, deadline: start + turnMs });
    if (!game) return { body: { message } };

    // The alarm is set before the move commits. If the move then fails, the alarm is harmless.
    if (game.clock) {
      const alarm = { username: "clock", message: "/referee timeout", deliver_at: game.clock.deadline };
      await backend
        .request(`/api/servers/${server}/channels/${channel}/messages`, { body: alarm })
        .catch((error) => {
          // Guests can fill the channel's schedule to block a move. The waiting player's next click replaces the alarm.
          if (error.problem !== "/problems/too-many-scheduled") throw error;
        });
    }
    const transaction = {
      if: { _game: stored?.version ?? null },
      set: { _game: game },
      delete: litter(state),
    };
    return { body: { message, state: transaction } };
  };
}

/**
 * @param {string} secret
 * @param {string} header
 * @param {Buffer} body
 */
function isGenuine(secret, header, body) {
  const { t, v1 = "" } = Object.fromEntries(header.split(",").map((part) => part.split("=")));
  const isFresh = Math.abs(Date.now() / 1000 - Number(t)) < SIGNATURE_AGE_SECONDS_MAX;
  return isFresh && isSigned(secret, Buffer.concat([Buffer.from(`${t}.`), body]), Buffer.from(v1, "hex"));
}

/**
 * Returns the largest keys that players have written. A losing player could otherwise fill the state, and leave no
 * room for the next move.
 * @param {{values: Record<string, {value: unknown}>}} state
 */
function litter({ values }) {
  return Object.entries(values)
    .filter(([key]) => !key.startsWith("_"))
    .map(([key, { value }]) => ({ key, size: key.length + JSON.stringify(value).length }))
    .sort((a, b) => b.size - a.size)
    .slice(0, DELETES_MAX)
    .map(({ key }) => key);
}
