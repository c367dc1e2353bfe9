// What a channel shows beside its messages: who is present, who types, what agents are saying.

/** @import { Delta, PresenceChange } from "./frames.js" */
/** @import { Answer, Presence } from "./types.js" */

/** A typing user is announced this often, and shown for a little more than two intervals. */
export const TYPING_INTERVAL_MS = 2_000;
const TYPING_SHOWN_MS = 5_000;
/** As many names as presence has. */
const TYPISTS_MAX = 100;
/** As many jobs as a channel can have. */
const ANSWERS_MAX = 240;

/**
 * @param {Presence} presence
 * @param {PresenceChange} change
 * @returns {Presence}
 */
export function applyPresence(presence, { username, display_name, event }) {
  if (!presence.users) return presence;
  const users = presence.users.filter((user) => user !== username);
  if (event === "join") users.push(username);
  const names = Object.entries(presence.display_names ?? {}).filter(([user]) => user !== username);
  if (event === "join" && display_name) names.push([username, display_name]);
  const display_names = names.length > 0 ? Object.fromEntries(names) : undefined;
  return presenceOf({ count: users.length, users: users.sort(), display_names });
}

/**
 * @param {Presence} frame
 * @returns {Presence}
 */
export function presenceOf({ count, users, display_names }) {
  return { count, users, ...(display_names && { display_names }) };
}

/**
 * The rules are those of docs/reference/protocol.md.
 * @param {readonly Answer[]} answers
 * @param {Delta} delta
 * @returns {readonly Answer[]}
 */
export function applyDelta(answers, { job, agent, attempt, offset, text, ended }) {
  const old = answers.find((answer) => answer.job === job);
  if (old && attempt < old.attempt) return answers;
  if (ended === "stopped") return answers.filter((answer) => answer !== old);
  const next = old?.attempt === attempt ? { ...old } : { job, agent, attempt, text: "", ended };
  if (offset === 0 && text) next.text = text;
  else if (offset <= next.text.length) next.text += text.slice(next.text.length - offset);
  next.ended ??= ended;
  return old
    ? answers.map((answer) => (answer === old ? next : answer))
    : [...answers, next].slice(-ANSWERS_MAX);
}

export class Typists {
  /** @type {Map<string, ReturnType<typeof setTimeout>>} */
  #timers = new Map();
  #onChange;

  /** @param {(users: string[]) => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  /** @param {string} user */
  add(user) {
    const timer = this.#timers.get(user);
    if (!timer && this.#timers.size >= TYPISTS_MAX) return;
    clearTimeout(timer);
    this.#timers.set(
      user,
      setTimeout(() => this.remove(user), TYPING_SHOWN_MS),
    );
    if (!timer) this.#onChange([...this.#timers.keys()]);
  }

  /** @param {string} user */
  remove(user) {
    clearTimeout(this.#timers.get(user));
    if (this.#timers.delete(user)) this.#onChange([...this.#timers.keys()]);
  }

  clear() {
    for (const user of this.#timers.keys()) this.remove(user);
  }
}
