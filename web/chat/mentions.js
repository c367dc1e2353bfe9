// Mentions in a draft: `@` and a user name, or the label under which this window shows a user.

const MENTIONS_MAX = 50;
const SUGGESTIONS_MAX = 6;
/** An `@` inside a word or a URL, as in an e-mail address, mentions nobody. */
const SIGN = /(?<![\p{L}\p{N}_/@\\])@/gu;
const CODE = /```[\s\S]*?(?:```|$)|`[^`\n]*`/g;
const WORD_GOES_ON = /^[.-]?[\p{L}\p{M}\p{N}_]/u;
/** The name of a user whom this window has not seen. */
const PLAIN_NAME = /^\w(?:[\w.-]{0,62}\w)?/;
const LAST_MENTION = /(?<=^|\s)@(\S{0,64})$/u;

/** @typedef {Pick<import("../names.js").Names, "users" | "label">} Names */

/**
 * Returns the first users that a text mentions outside code. At each `@`, the longest known name wins.
 * @param {string} text
 * @param {Names} names
 */
export function findMentions(text, names) {
  if (!text.includes("@")) return [];
  const prose = text.replace(CODE, " ");
  const known = names.users
    .flatMap((user) => [names.label(user), user].map((name) => ({ name, user })))
    .filter(({ name }) => prose.includes(`@${name}`))
    .sort((a, b) => b.name.length - a.name.length);
  /** @type {Set<string>} */
  const users = new Set();
  for (const { index } of prose.matchAll(SIGN)) {
    const rest = prose.slice(index + 1);
    const plain = rest.match(PLAIN_NAME)?.[0] ?? "";
    const found = [...known, { name: plain, user: plain }].find(
      ({ name }) => name && rest.startsWith(name) && !WORD_GOES_ON.test(rest.slice(name.length)),
    );
    if (found && users.add(found.user).size === MENTIONS_MAX) break;
  }
  return [...users];
}

/**
 * Completes the mention at the end of a draft.
 * @param {string} draft
 * @param {Names} names
 * @param {string[]} users The candidates.
 * @returns {{name: string, description: string, draft: string}[]}
 */
export function completeMention(draft, names, users) {
  const match = draft.match(LAST_MENTION);
  if (!match) return [];
  const part = match[1].toLowerCase();
  return users
    .filter((user) => ` ${user} ${names.label(user)}`.toLowerCase().includes(` ${part}`))
    .slice(0, SUGGESTIONS_MAX)
    .map((user) => {
      const name = `@${names.label(user)}`;
      return { name, description: user, draft: `${draft.slice(0, match.index)}${name} ` };
    });
}
