// Exports and deletes all data of one user.

import { pathSegment, withQuery } from "./src/rest.js";
import { Cluster } from "./worker/cluster.js";

/** @import { Options, RequestOptions } from "./accord.js" */

/** @typedef {Pick<RequestOptions, "signal">} UserOptions */

/**
 * The progress of a user's last deletion.
 * @typedef {object} UserDeletion
 * @property {"queued" | "deleting" | "erasing" | "done"} state
 * @property {number} requested_at
 * @property {number} [deleted_at] The time from which no read returns the data.
 * @property {number} messages
 * @property {number} reactions
 * @property {number} scheduled
 * @property {number} jobs
 * @property {number} [ahead] While queued, the number of earlier deletions.
 * @property {number} [channels_scanned]
 * @property {number} [channels]
 * @property {string} [channel] While deleting, the first channel that is not finished.
 * @property {{id: string, server_id: string, name: string}[]} [unreadable_channels] The channels that it waits for.
 * @property {number[]} [nodes_down] While erasing, the nodes that must return first.
 */

/**
 * An item of an export. Its other fields depend on its type.
 * @typedef {{
 *   type: "user" | "grant" | "ban" | "membership" | "block" | "invite" | "scheduled" | "message" | "reaction",
 *   server?: string,
 *   channel?: string,
 *   [field: string]: unknown,
 * }} UserItem
 */

/** A backend's access to the data of users. Its token needs `manage` and `impersonate` in the whole cluster. */
export class Users {
  #cluster;

  /**
   * @param {string | readonly string[]} urls The nodes.
   * @param {Pick<Options, "token" | "shuffle" | "timeoutMs">} [options]
   */
  constructor(urls, options = {}) {
    this.#cluster = new Cluster(urls, options);
  }

  /**
   * Iterates over the user's data in all servers.
   * @param {string} user
   * @param {UserOptions} [options]
   * @returns {AsyncGenerator<UserItem, void, undefined>}
   */
  async *export(user, { signal } = {}) {
    let cursor;
    do {
      const path = withQuery(`${pathOf(user)}/export`, { cursor });
      const { body, headers } = await this.#cluster.exchange(path, { signal }, Array.isArray);
      yield* body;
      cursor = headers.get("Link")?.match(/[?&]cursor=([^&>]*)/)?.[1];
    } while (cursor);
  }

  /**
   * Starts the deletion of the user's data, unless one is running. The cluster finishes it by itself.
   * @param {string} user
   * @param {UserOptions} [options]
   * @returns {Promise<UserDeletion>}
   */
  async delete(user, { signal } = {}) {
    return this.#cluster.request(pathOf(user), { method: "DELETE", signal });
  }

  /**
   * Rejects with 404 if the user has never been deleted.
   * @param {string} user
   * @param {UserOptions} [options]
   * @returns {Promise<UserDeletion>}
   */
  async deletion(user, { signal } = {}) {
    return this.#cluster.request(`${pathOf(user)}/deletion`, { signal });
  }
}

/** @param {string} user */
function pathOf(user) {
  return `/api/users/${pathSegment(user)}`;
}
