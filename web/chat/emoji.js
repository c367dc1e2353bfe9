// Reactions as the page shows them. Keyboards write one emoji with or without a variation selector, and the cluster
// stores these as different keys.

/** @param {string} key */
export function plainKey(key) {
  return key.replace(/\ufe0e|\ufe0f/g, "");
}

/**
 * Combines the variants of each emoji under the key that was used first.
 * @param {readonly import("../../accord.js").Reaction[]} reactions
 */
export function groupReactions(reactions) {
  /** @type {Map<string, {key: string, count: number, own: string[]}>} `own` has the variants that the user has set. */
  const groups = new Map();
  for (const { key, count, me } of reactions) {
    const group = groups.get(plainKey(key)) ?? { key, count: 0, own: [] };
    group.count += count;
    if (me) group.own.push(key);
    groups.set(plainKey(key), group);
  }
  return [...groups.values()];
}
