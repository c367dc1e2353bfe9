// The frames of `/api/connect`, as docs/reference/protocol.md describes them.

/** @import { Answer, Change, Membership, Message, Presence, Signal } from "./types.js" */

/**
 * @typedef {{status: number, problem?: string, message: string}
 *   & Partial<Pick<import("./error.js").AccordError, "oldest" | "head" | "expected" | "versions" | "receipts">>
 * } Problem
 */
/**
 * @typedef {{type: "state", pos: string, set: Record<string, any>, deleted: string[]}
 *   & {snapshot?: boolean, partial?: boolean, updated?: string, versions?: Record<string, string>}} StateFrame
 */
/** @typedef {Change | {type: "message", pos?: string} & Message} Entry A frame with a position. */
/** @typedef {Answer & {offset: number}} Delta */
/** @typedef {{username: string, display_name?: string, event: "join" | "leave"}} PresenceChange */
/** @typedef {{type: string, channel?: string, nonce?: string, [field: string]: unknown}} ClientFrame */

/**
 * @typedef {{type: "channel_added"} & Membership
 *   | {type: "channel_removed", channel: string}
 *   | {type: "read" | "head", channel: string, seq: number}
 * } MeFrame
 */

/**
 * @typedef {{channel?: string, nonce?: string} & (
 *   | {type: "hello", node: number, username: string, features?: string[]}
 *   | {type: "pong", ready?: boolean}
 *   | {type: "expiring", in_ms: number}
 *   | {type: "authenticated"}
 *   | {type: "joined", seq: number, pos?: string, era?: string} & Presence
 *   | {type: "left"} & (Problem | {status?: undefined})
 *   | {type: "error"} & Problem
 *   | Entry
 *   | StateFrame
 *   | {type: "signal"} & Signal
 *   | {type: "ack", pos?: string, index?: number} & Message
 *   | {type: "typing", username: string}
 *   | {type: "presence"} & PresenceChange
 *   | {type: "occupancy"} & Presence
 *   | {type: "agent_delta"} & Delta
 * )} ServerFrame
 */

export {};
