// Finds the turns of a conversation with an agent that a later post has replaced.

/** @import { Message } from "../../accord.js" */

/**
 * @typedef {object} Index
 * @property {Message[]} posts Those with `supersedes`.
 * @property {Map<string | undefined, number[]>} inputs By job: the `seq` of its command, and of each reply to it.
 */

/** @type {WeakMap<readonly Message[], Index>} */
const indexes = new WeakMap();

/**
 * @param {import("./room.js").Room} room
 * @param {Message} message
 * @returns {"Superseded" | "Partly superseded" | undefined} A streamed answer can go on after a superseded reply.
 */
export function supersededLabel({ info, channel, excerpt }, { seq, agent, username, job, reply_to }) {
  if (!info?.agent) return undefined;
  const loaded = [channel.state.messages, excerpt?.messages].flatMap((messages) => (messages ? indexOf(messages) : []));
  const isAgent = agent || username === info.agent;
  const posts = loaded.flatMap((index) => index.posts).filter((post) => isAgent || post.username === username);
  const inputs = isAgent ? loaded.flatMap((index) => index.inputs.get(job ?? reply_to) ?? []) : [];
  const replaced = (inputs.length > 0 ? inputs : [seq]).filter((input) =>
    posts.some((post) => Number(post.supersedes) <= input && input < post.seq),
  );
  if (replaced.some((input) => input <= seq)) return "Superseded";
  return replaced.length > 0 && !job ? "Partly superseded" : undefined;
}

/** @param {readonly Message[]} messages */
function indexOf(messages) {
  let index = indexes.get(messages);
  if (index) return index;
  index = { posts: messages.filter(({ supersedes }) => supersedes), inputs: new Map() };
  const jobs = new Map(messages.map(({ id, job }) => [id, job]));
  for (const [at, { id, seq, agent, reply_to, supersedes }] of messages.entries()) {
    if (agent) continue;
    index.inputs.set(id, [seq]);
    if (!supersedes) index.inputs.get(jobs.get(reply_to ?? messages[at - 1]?.id))?.push(seq);
  }
  indexes.set(messages, index);
  return index;
}
