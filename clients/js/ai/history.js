// Extends a channel's loaded history, so that it has whole turns.

import { PAGE_MAX } from "../src/history.js";
import { repliedId, supersededBy } from "./turns.js";

/** @import { Channel, Message } from "../accord.js" */

/** No older page is loaded once the channel's state has this many messages. */
const LOADED_MAX = 10_000;
/** A page can be empty or short, so the requests have a bound of their own. */
const PAGES_MAX = 30;

/**
 * Loads `count` messages that are not superseded, the commands that led to them, and the user's unfinished turns.
 * @param {Channel} channel
 * @param {number} count
 * @param {{username?: string, agent?: string}} parties
 */
export async function loadTurns(channel, count, { username, agent }) {
  if (!count || !channel.state.hasOlder) return;
  /** @type {{seq: number, username: string, agent: string}[][]} */
  const lists = await Promise.all(
    ["pending", "running", "waiting"].map((state) =>
      channel.request(`/jobs?state=${state}&limit=${PAGE_MAX}`),
    ),
  );
  const jobs = lists.flat().filter((job) => job.username === username && (!agent || job.agent === agent));
  for (let page = 0; page < PAGES_MAX; page++) {
    const { messages, hasOlder } = channel.state;
    if (!hasOlder || messages.length >= LOADED_MAX) return;
    const isSuperseded = supersededBy(messages, username);
    const newest = messages.filter(({ seq }) => !isSuperseded(seq)).slice(-count);
    const hasJobs = jobs.every(({ seq }) => seq >= messages[0]?.seq);
    const own = newest.filter((each) =>
      each.agent ? !agent || each.agent === agent : each.username === username,
    );
    if (newest.length === count && hasJobs && hasCommands(messages, own)) return;
    await channel.loadOlder(Math.min(count * 2 ** page, PAGE_MAX));
  }
}

/**
 * Returns whether the command is loaded for each answer, question and reply in `messages`.
 * @param {readonly Message[]} loaded
 * @param {Message[]} messages
 */
function hasCommands(loaded, messages) {
  const byId = new Map(loaded.map((message) => [message.id, message]));
  return messages.every((message) => {
    const question = !message.agent && repliedId(message);
    const source = question ? byId.get(question) : message;
    const command = source?.agent && (source.job ?? source.reply_to);
    return source && (!command || byId.has(command));
  });
}
