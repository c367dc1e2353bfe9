import { checkArgument, parseId } from "../src/error.js";

/**
 * @param {string | undefined} server Undefined for an agent of the cluster.
 * @param {string} name
 */
export function agentPath(server, name) {
  checkAgent(name);
  return `/api${server === undefined ? "" : `/servers/${parseId(server)}`}/agents/${name}`;
}

/** @param {unknown} name */
export function checkAgent(name) {
  checkArgument(
    typeof name === "string" && /^[a-z][a-z\d_-]{0,31}$/.test(name),
    "An agent's name has 1 to 32 characters from a-z, 0-9, - and _, and starts with a letter.",
  );
}
