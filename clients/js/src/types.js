// The data that an application passes to the client and gets from it.

/**
 * @typedef {object} Options
 * @property {string} [username] May be left out with a token or a cookie.
 * @property {string | (() => string | undefined | Promise<string | undefined>)} [token] A function is
 *   called again when its token is about to expire, was refused or lacks a right. If it throws an `AccordError` with
 *   status 401 or 403 the client closes; after any other error it is called again later.
 * @property {boolean} [cookie] Authenticate with the browser's cookie.
 * @property {Store} [storage] Keeps unacknowledged messages over reloads: `localStorage`, say.
 * @property {boolean} [shuffle] `false` tries the nodes in the order given. Default: random order.
 * @property {number} [pingMs] Silence after which the node is pinged. Default: 2,500.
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
 * @property {string} [display_name] From the author's token. It need not be unique.
 * @property {string} message
 * @property {string} [reply_to]
 * @property {string} [agent] The agent that wrote it.
 * @property {Data} [data]
 * @property {number} [thread] The `seq` of the root, if this is a reply in a thread.
 * @property {readonly string[]} [mentions] The users whom the author has mentioned.
 * @property {readonly PlacedPart[]} [parts] Tool calls, reasoning and the like, in order.
 * @property {number} [supersedes] The `seq` from which this message replaces its author's turns with an agent.
 * @property {string} [job] Of a job's question: the `id` of the command.
 * @property {number} [answer_offset] Of a job's question: the length of the job's answer when it was asked.
 * @property {number} [answer_parts] Of a job's question: the number of parts that the answer had then.
 * @property {{count: number, last_seq: number, visible?: number}} [replies] Of a root. `visible` omits deleted replies.
 * @property {readonly Reaction[]} [reactions] In order of first use.
 * @property {number} [edited_at] Unix milliseconds.
 * @property {boolean} [deleted] The text is then empty.
 * @property {boolean} [streaming] More text will be appended.
 * @property {boolean} [interrupted] The stream was stopped before its end.
 * @property {boolean} [failed] An agent's job has failed, and the text is a notice.
 * @property {boolean} [truncated] An agent's answer was cut off.
 * @property {string} [updated] The position of the last change that this form includes.
 * @property {string} [hint] Only in the result of `send`: advice on a mistyped command.
 */

/** @typedef {Record<string, any>} Data A JSON object. */
/** @typedef {{id: string, type: string} & Data} Part Up to 64 KiB. It replaces an earlier part with its `id`. */
/** @typedef {Part & {text_offset: number}} PlacedPart It follows `message.slice(0, text_offset)`. */
/** @typedef {{key: string, count: number, me: boolean}} Reaction */
/** @typedef {Pick<Message, "failed" | "truncated">} Ending */
/** @typedef {{seq: number, pos: string}} Receipt A change that a majority has on disk. */

/**
 * @typedef {{pos: string} & (
 *   | {type: "edited", seq: number, message: string, data?: Data, edited_at: number, streaming?: boolean} & Ending
 *     & Pick<Message, "parts">
 *   | {type: "deleted", seq: number, thread?: number, deleted_replies?: number}
 *   | {type: "reaction", seq: number, key: string, username: string, on: boolean, count: number}
 *   | {type: "appended", seq: number, index: number, text: string, end?: boolean, interrupted?: boolean} & Ending
 *     & {part?: PlacedPart}
 *   | {type: "trimmed", oldest: number}
 * )} Change
 */

/**
 * @typedef {object} MessageOptions
 * @property {string} [replyTo] The `id` of a message.
 * @property {Data} [data]
 * @property {number} [thread] The `seq` of the thread's root.
 * @property {readonly string[]} [mentions] Up to 50 users, whose inboxes count the message. Not for `schedule`.
 */

/**
 * @typedef {object} SendConditions
 * @property {string} [key] The nonce. Sends of one user with the same key store one message.
 * @property {string} [follows] Fail with 409 unless the send with this key is stored.
 * @property {number} [ifMatch] Fail with 412 unless this is the channel's newest `seq`. Such a send is a
 *   request: it does not wait in `pending`.
 * @property {number} [supersedes] In a conversation with an agent: replaces the user's turns from this `seq` on.
 * @property {number} [timestamp] For imports. Needs `manage` and `impersonate`.
 */

/** @typedef {MessageOptions & SendConditions} SendOptions */
/** @typedef {MessageOptions & {signal?: AbortSignal}} StreamOptions `signal` stops the message. */

/**
 * @typedef {object} Transaction An atomic change of a channel's key-value state.
 * @property {Record<string, string | null | undefined>} [if] The version that each key must have. With `null`
 *   or `undefined`, the key must not exist.
 * @property {Record<string, unknown>} [set] JSON values.
 * @property {Record<string, number>} [add] Integers to add. A missing key counts as 0.
 * @property {readonly string[]} [delete]
 * @property {string | MessageOptions & {message?: string, reply_to?: string}} [message] Posted in the same step.
 */

/**
 * @typedef {object} TransactionResult
 * @property {string} pos The new version of each key that was written.
 * @property {Record<string, number>} sums The new total of each key in `add`.
 * @property {Message} [message]
 */

/**
 * @typedef {object} ValuesChange
 * @property {Readonly<Record<string, any>>} set For a snapshot, the whole state.
 * @property {readonly string[]} deleted
 * @property {string} pos
 * @property {boolean} snapshot
 * @property {boolean} [partial] In a replay: `values` may mix several states until a change without this field.
 */

/** @typedef {{pos: string, values: Record<string, {value: any, version: string}>}} StateRead */
/** @typedef {{username: string, session?: string, data: any}} Signal `session` identifies the sender's socket. */

/**
 * @typedef {object} Pending A message that has no acknowledgement yet.
 * @property {string} nonce
 * @property {string} message
 * @property {number} timestamp When `send` was called, by this device's clock.
 * @property {string} [reply_to]
 * @property {Data} [data]
 * @property {number} [thread]
 * @property {readonly string[]} [mentions]
 * @property {number} [supersedes]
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
 * @property {DisplayNames} [display_names]
 */

/**
 * @typedef {object} ChannelOptions Without `history` and `after`, only new messages arrive.
 * @property {number} [history] Begin with so many of the latest messages, 1,000 at most.
 * @property {number | string} [after] Begin after this `seq` or `state.pos`. Wins over `history`.
 * @property {string} [era] The `state.era` that `after` belongs to. If it has changed, `gap` is emitted.
 * @property {number} [keep] Bound of `state.messages`, which `loadOlder` raises. Default: 1,000.
 * @property {number} [keepReplies] Bound of the thread replies in `state.messages`. The oldest leave first, and
 *   `loadOlder` skips the rest, so that long threads do not displace the other messages. Default: none.
 * @property {boolean} [state] Keep the channel's key-value state in `channel.values`.
 */

/**
 * @typedef {object} ChannelState Immutable; a field that did not change keeps its identity.
 * @property {"joining" | "joined" | "closed"} status `closed` is final.
 * @property {import("./error.js").AccordError} [error] Why it is closed, or why joining or sending stalls.
 * @property {readonly Message[]} messages Oldest first, each in its current form. Only `keepReplies` leaves gaps.
 * @property {string} [pos] The position up to which all messages and changes have arrived.
 * @property {string} [era] Changes when a recovery may have reused numbers. Store it with `pos`.
 * @property {boolean} isCaughtUp Whether the history, the state and the replay of the latest join have arrived.
 * @property {boolean} hasOlder Whether `loadOlder` has more.
 * @property {readonly Pending[]} pending In sending order, with those restored from storage.
 * @property {Presence} presence
 * @property {readonly string[]} typing Other users who are typing.
 * @property {readonly Answer[]} answers
 */

/**
 * @typedef {object} ThreadState Immutable; a field that did not change keeps its identity.
 * @property {"loading" | "ready" | "closed"} status `closed` is final, and has no messages.
 * @property {import("./error.js").AccordError} [error] Why it is closed, or why loading stalls.
 * @property {Message} [root] Absent if retention has removed it.
 * @property {readonly Message[]} replies Oldest first.
 * @property {boolean} hasMore Whether `loadMore` has later replies.
 */

/** @typedef {Readonly<Record<string, string>>} DisplayNames By user name, for the users who have one. */
/** @typedef {{username: string, display_name?: string}} UserInfo */
/** @typedef {UserInfo & {allow?: string[], banned?: boolean}} Member */
/** @typedef {{direct?: boolean, users?: readonly string[], display_names?: DisplayNames}} DirectUsers */
/** @typedef {DirectUsers & {agent?: string}} DirectFields `agent` is the one that the conversation was opened with. */

/**
 * @typedef {object} MembershipFields
 * @property {string} id
 * @property {string} server_id
 * @property {string} name As of the last connection: no frame announces a rename.
 * @property {boolean} private
 * @property {number} head The `seq` of the newest message.
 * @property {number} read_seq The user's read mark.
 * @property {number} unread
 */

/** @typedef {{muted?: boolean, marked_unread?: boolean}} Preferences Only the user's own calls change them. */
/** @typedef {MembershipFields & DirectFields & Preferences} Membership */

/**
 * @typedef {Membership & {mentions?: number, last_message?: Message & {shortened?: boolean}}} InboxItem
 * `mentions` counts the unread ones, up to 100. Both fields are absent while the channel has no majority.
 */

/**
 * @typedef {object} MembershipsState Immutable; an item that did not change keeps its identity.
 * @property {"loading" | "ready" | "unavailable" | "closed"} status During a reconnect it is `loading`, and
 *   `channels` keeps its items. `unavailable` means that the cluster has no memberships for this client.
 * @property {import("./error.js").AccordError} [error] Why it is unavailable, or why loading stalls.
 * @property {readonly Membership[]} channels In no particular order.
 */

/**
 * @typedef {object} RequestOptions
 * @property {string} [method] Default: POST with a body, else GET.
 * @property {unknown} [body] Sent as JSON.
 * @property {Record<string, string>} [headers]
 * @property {string} [key] The `Idempotency-Key` of a write. Default: a random one.
 * @property {AbortSignal} [signal]
 */

/** @typedef {Pick<RequestOptions, "key" | "signal">} CallOptions */
/** @typedef {CallOptions & {membersOnly?: boolean, externalId?: string}} NewServerOptions */
/** @typedef {CallOptions & {private?: boolean, members?: readonly string[], externalId?: string}} NewChannelOptions */
/** @typedef {{externalId?: string, signal?: AbortSignal}} ListOptions `externalId` selects at most one item. */
/** @typedef {{expiresAt?: Date | number, usesMax?: number, signal?: AbortSignal}} InviteOptions */
/** @typedef {{limit?: number, cursor?: string, signal?: AbortSignal}} PageOptions `limit` is 1,000 at most. */
/** @typedef {{before?: number, limit?: number, signal?: AbortSignal}} ScanOptions The default `limit` is 50. */
/** @typedef {{max_age_ms?: number, max_messages?: number}} Retention */
/** @typedef {{messages_removed: number, channels_affected: number}} RetentionPreview */
/** @typedef {{stored_bytes?: number, channels?: number, write_bytes_per_second?: number}} Quota */
/** @typedef {{stored_bytes: number, channels: number, messages: number}} Usage */

/**
 * @typedef {object} SettingsChange An absent field is kept, and `null` removes one.
 * @property {string} [name]
 * @property {string | null} [topic]
 * @property {Data | null} [data]
 * @property {Retention | null} [retention] A channel without its own inherits the server's; `{}` keeps all.
 */

/**
 * @typedef {object} ServerInfo
 * @property {string} id
 * @property {string} name
 * @property {string} [topic]
 * @property {Data} [data]
 * @property {Retention} [retention]
 * @property {Quota} [quota]
 * @property {boolean} [members_only]
 * @property {string} [external_id] The application's own id.
 */

/**
 * @typedef {Omit<ServerInfo, "quota" | "members_only"> & DirectFields & {
 *   server_id: string, private?: boolean, effective_retention?: Retention, former_users?: readonly string[]
 * }} ChannelInfo `former_users` are those `users` of a direct conversation who are no longer in the server.
 */

/**
 * @typedef {object} Invite
 * @property {string} id
 * @property {number} created_at Unix milliseconds.
 * @property {string} [created_by]
 * @property {number} [expires_at] Unix milliseconds.
 * @property {number} [uses_max]
 * @property {number} uses
 */

/**
 * @typedef {Pick<Message, "id" | "username" | "message" | "reply_to" | "data" | "thread">
 *   & {deliver_at: number}} Scheduled
 */

export {};
