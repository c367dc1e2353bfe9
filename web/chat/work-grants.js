// The right `work` in a server's grants. A grant is replaced as a whole, so its other rights are read first.

/** @import { Accord } from "../../accord.js" */

const PAGE = 1_000;
/** The page reads at most this many grants. It then changes none, because it might drop a user's other rights. */
const GRANTS_MAX = 20_000;

/**
 * @param {Accord} client
 * @param {string} server
 */
export async function listWorkers(client, server) {
  const grants = await readGrants(client, server);
  return [...grants].filter(([, allow]) => allow.includes("work")).map(([user]) => user);
}

/**
 * @param {Accord} client
 * @param {string} server
 * @param {string[]} users
 * @param {boolean} isAllowed
 * @param {AbortSignal} [signal]
 */
export async function setWorkRight(client, server, users, isAllowed, signal) {
  const grants = await readGrants(client, server);
  for (const user of users) {
    // A browser would resolve these as path segments, and address the server itself.
    if (user === "." || user === "..") throw new Error(`The page cannot change the rights of “${user}”.`);
    const others = (grants.get(user) ?? []).filter((right) => right !== "work");
    const allow = isAllowed ? [...others, "work"] : others;
    const change = allow.length > 0 ? { method: "PUT", body: { allow } } : { method: "DELETE" };
    await client.request(`/api/servers/${server}/grants/${encodeURIComponent(user)}`, { ...change, signal });
  }
}

/**
 * @param {Accord} client
 * @param {string} server
 */
async function readGrants(client, server) {
  /** @type {Map<string, string[]>} */
  const grants = new Map();
  const query = new URLSearchParams({ limit: String(PAGE) });
  while (grants.size < GRANTS_MAX) {
    /** @type {{username: string, allow: string[]}[]} */
    const page = await client.request(`/api/servers/${server}/grants?${query}`);
    for (const { username, allow } of page) grants.set(username, allow);
    if (page.length < PAGE) return grants;
    query.set("cursor", page[PAGE - 1].username);
  }
  throw new Error("This server has too many grants for the page. Use the API.");
}
