// The data that an application passes to the client and gets from it.

/**
 * @typedef {object} Options
 * @property {string} [username] May be left out with a token or a cookie.
 * @property {string | (() => string | undefined | Promise<string | undefined>)} [token] A function is
 *   called again when its token is about to expire or was refused. If it throws an `AccordError` with
 *   status 401 or 403 the client closes; after any other error it is called again later.
 * @property {boolean} [cookie] Authenticate with the browser's cookie.
 * @property {Store} [storage] Keeps unacknowledged messages over reloads: `localStorage`, say.
 * @property {boolean} [shuffle] `false` tries the nodes in the order given. Default: random order.
 * @property {number} [pingMs] Silence after which the node is pinged. Default: 10,000.
 * @property {number} [timeoutMs] Time for a node to greet or to answer a ping; a REST attempt gets
 *   5 s more, since a node waits that long for a leader. Default: 5,000.
 */

/**
 * @typedef {object} Store The part of Web Storage that the client uses.
 * @property {number} length
 * @property {(index: number) => string | null} key
 * @property {(key: string) => string | null} getItem
 * @property {(key: string, value: string) => void} setItem
 * @property {(key: string) => void} removeItem
 */

/** @typedef {{id: number, url: string}} ClusterNode */

/**
 * @typedef {object} ConnectionState
 * @property {"connecting" | "connected" | "closed"} status `closed` is final.
 * @property {ClusterNode} [node] Set while connected.
 * @property {string} [username] The user, from the options or else from the first connection on.
 * @property {ClusterNode} [previous] The node of the last connection that ended.
 * @property {string} [reason] Why that connection ended, the first one fails, or the client closed.
 * @property {number} [code] The close code for `reason`; 1006 if the node sent none.
 */

/**
 * @typedef {object} Message
 * @property {string} id
 * @property {number} seq 1, 2, 3 … within the channel, without gaps.
 * @property {number} timestamp Unix milliseconds.
 * @property {string} username
 * @property {string} message
 * @property {string} [reply_to]
 * @property {string} [agent] The agent that wrote it.
 * @property {string} [hint] Only in the result of `send`: advice on a mistyped command.
 */

/**
 * @typedef {object} Pending A message that has no acknowledgement yet.
 * @property {string} nonce
 * @property {string} message
 * @property {number} timestamp When `send` was called, by this device's clock.
 * @property {string} [reply_to]
 */

/**
 * @typedef {object} Answer What an agent has said so far. Its reply replaces it.
 * @property {string} job The id of the command.
 * @property {string} agent
 * @property {number} attempt
 * @property {string} text
 * @property {"done" | "retry" | "stopped"} [ended]
 */

/**
 * @typedef {object} Presence
 * @property {number} count
 * @property {readonly string[]} [users] Sorted; absent above 100 users.
 */

/**
 * @typedef {object} ChannelOptions Without `history` and `after`, only new messages arrive.
 * @property {number} [history] Begin with so many of the latest messages, 1,000 at most.
 * @property {number} [after] Begin after this `seq`. Wins over `history`.
 * @property {string} [era] The `state.era` that `after` belongs to. If it has changed, `gap` is emitted.
 * @property {number} [keep] Bound of `state.messages`, which `loadOlder` raises. Default: 1,000.
 */

/**
 * @typedef {object} ChannelState Immutable; a field that did not change keeps its identity.
 * @property {"joining" | "joined" | "closed"} status `closed` is final.
 * @property {import("./error.js").AccordError} [error] Why it is closed, or why joining or sending stalls.
 * @property {readonly Message[]} messages Oldest first, without gaps.
 * @property {string} [era] Changes when a recovery may have reused numbers. Store it with a `seq`.
 * @property {boolean} hasOlder Whether `loadOlder` has more.
 * @property {readonly Pending[]} pending In sending order, with those restored from storage.
 * @property {Presence} presence
 * @property {readonly string[]} typing Other users who are typing.
 * @property {readonly Answer[]} answers
 */

/**
 * @typedef {object} RequestOptions
 * @property {string} [method] Default: POST with a body, else GET.
 * @property {unknown} [body] Sent as JSON.
 * @property {Record<string, string>} [headers]
 * @property {string} [key] The `Idempotency-Key` of a POST. Default: a random one.
 * @property {AbortSignal} [signal]
 */

/** @typedef {{id: string, name: string}} ServerInfo */
/** @typedef {{id: string, name: string, server_id: string}} ChannelInfo */
/** @typedef {{id: string, deliver_at: number, username: string, message: string, reply_to?: string}} Scheduled */

export {};
