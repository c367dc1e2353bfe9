// The data of durable subscriptions, as docs/build/subscriptions.md describes it.

/** @import { Change, Message } from "../accord.js" */

/**
 * @typedef {{type: "message", pos: string} & Message
 *   | Exclude<Change, {type: "edited" | "appended"}>
 *   | Extract<Change, {type: "edited" | "appended"}> & {username?: string, agent?: string, message?: string,
 *       parts?: Message["parts"]}
 *   | {type: "state", pos: string, set: Record<string, any>, deleted: string[], snapshot?: boolean,
 *       partial?: boolean, updated?: string, versions?: Record<string, string>}
 *   | {type: "channel_created", name: string, private: boolean, direct: boolean, timestamp: number}
 *   | {type: "channel_deleted", timestamp: number}
 *   | {type: "gap", reason: "trimmed", oldest: number}
 *   | {type: "gap", reason: "era"}
 * } SubscriptionEvent
 */

/**
 * @typedef {object} SubscriptionDefinition
 * @property {"now" | "start"} [from] Default: `now`. It cannot change.
 * @property {readonly SubscriptionEvent["type"][]} [types] Default: all. `gap` is always delivered.
 * @property {boolean} [direct] Includes direct conversations. Needs `impersonate`.
 * @property {string} [endpoint] The `[[endpoint]]` to which batches are pushed.
 */

/**
 * @typedef {SubscriptionDefinition & {name: string, scope: "cluster" | "server", server?: string,
 *   from: "now" | "start", direct: boolean, created_at: number}} SubscriptionInfo
 */

/**
 * @typedef {object} SubscriptionLag
 * @property {number} channels_behind The channels with events that are not acknowledged.
 * @property {number} oldest_pending_ms The age of the oldest such event, or 0.
 * @property {boolean} complete If it is false, both numbers may be too low.
 * @property {string} [last_error] Why a pushed batch still fails.
 * @property {FailingBatch[]} [failing]
 */

/**
 * @typedef {object} FailingBatch A batch that keeps failing, and holds up its channel.
 * @property {string} server
 * @property {string} channel
 * @property {string} after
 * @property {string} pos
 * @property {number} events
 * @property {number} attempts
 * @property {string} receipt
 */

/**
 * @typedef {object} EventRange One channel's events above the position `after`, up to `pos`.
 * @property {string} server
 * @property {string} channel
 * @property {string} era
 * @property {string} cluster_era
 * @property {string} after
 * @property {string} pos
 * @property {SubscriptionEvent[]} events
 */

/** @typedef {{subscription: string, batches: EventRange[]}} PushRequest The body of a request to an endpoint. */
/** @typedef {EventRange & {attempt: number, receipt: string}} PulledBatch */

/**
 * @typedef {object} BatchActions
 * @property {() => Promise<void>} ack Acknowledges the batch now, and resolves once a majority has stored that.
 * @property {(options?: {delayMs?: number}) => Promise<void>} nack Gives the batch back, so that it is sent again.
 */

/** @typedef {PulledBatch & BatchActions} Batch */

export {};
