// Manages the agents of a server.

import { agentPath } from "./agents/path.js";
import { parseId } from "./src/error.js";

/** @import { Accord, RequestOptions } from "./accord.js" */

/** @typedef {Pick<Accord, "request">} Client An `Accord` or a `Worker`. */
/** @typedef {Pick<RequestOptions, "signal">} AgentOptions */
/** @typedef {"command" | "reply" | "direct"} Trigger */

/**
 * @typedef {object} AgentDefinition
 * @property {"worker" | "model"} kind
 * @property {"message" | "stream"} [reply] Default: `message`.
 * @property {string} [description]
 * @property {string} [provider] For a `model`: the name of a shared agent of the cluster.
 * @property {string} [system_prompt] For a `model`.
 * @property {boolean} [state] For a `worker`: whether a job includes the channel's state.
 * @property {readonly Trigger[]} [triggers] Default: `command`.
 * @property {readonly string[]} [callers] Default: everyone.
 * @property {number} [calls_per_user_per_day]
 * @property {number} [attempts_max]
 * @property {number} [backoff_max_ms] The longest delay between two attempts.
 * @property {boolean} [serial] Whether the jobs of a channel run one at a time.
 */

/**
 * @typedef {object} AgentInfo
 * @property {string} name
 * @property {"builtin" | "openai" | "webhook" | "worker" | "model"} kind
 * @property {string} description
 * @property {string[]} commands
 * @property {"cluster" | "server"} scope
 * @property {"message" | "stream"} reply
 * @property {Trigger[]} triggers
 * @property {boolean} [shared] Whether it can be a `provider`.
 */

/**
 * Lists the agents of the cluster, and then those of the server.
 * @param {Client} client
 * @param {string} server
 * @param {AgentOptions} [options]
 * @returns {Promise<AgentInfo[]>}
 */
export async function listAgents(client, server, { signal } = {}) {
  return client.request(`/api/servers/${parseId(server)}/agents`, { signal });
}

/**
 * @param {Client} client
 * @param {string} server
 * @param {string} name
 * @param {AgentOptions} [options]
 * @returns {Promise<AgentInfo & AgentDefinition>}
 */
export async function getAgent(client, server, name, { signal } = {}) {
  return client.request(agentPath(parseId(server), name), { signal });
}

/**
 * Adds an agent, or replaces its whole definition.
 * @param {Client} client
 * @param {string} server
 * @param {string} name
 * @param {AgentDefinition} definition
 * @param {AgentOptions} [options]
 * @returns {Promise<AgentInfo & AgentDefinition>}
 */
export async function putAgent(client, server, name, definition, { signal } = {}) {
  return client.request(agentPath(parseId(server), name), { method: "PUT", body: definition, signal });
}

/**
 * Deletes an agent, and cancels its unfinished jobs.
 * @param {Client} client
 * @param {string} server
 * @param {string} name
 * @param {AgentOptions} [options]
 */
export async function deleteAgent(client, server, name, { signal } = {}) {
  await client.request(agentPath(parseId(server), name), { method: "DELETE", signal });
}
