// React hooks. A channel is joined while a component that uses it is mounted.

import { useCallback, useMemo, useSyncExternalStore } from "react";

/** @import { Accord, Channel, ChannelOptions, ChannelState, ConnectionState } from "./accord.js" */

/** @type {ConnectionState} */
const CONNECTING = { status: "connecting" };
/** @type {ChannelState} */
const JOINING = {
  status: "joining",
  messages: [],
  hasOlder: false,
  pending: [],
  presence: { count: 0, users: [] },
  typing: [],
  answers: [],
};

/**
 * @param {Accord | undefined} accord May be missing on a server, or before the user has signed in.
 * @returns {ConnectionState}
 */
export function useConnection(accord) {
  const subscribe = useCallback(
    (/** @type {() => void} */ notify) => accord?.on("state", notify) ?? (() => {}),
    [accord],
  );
  return useSyncExternalStore(
    subscribe,
    () => accord?.state ?? CONNECTING,
    () => CONNECTING,
  );
}

/**
 * A channel's state, and actions whose identity is stable. Nothing is joined while an argument is missing.
 * @param {Accord | undefined} accord
 * @param {string | undefined} server
 * @param {string | undefined} id
 * @param {Pick<ChannelOptions, "history" | "keep">} [options] `history` is 50 by default.
 * @returns {ChannelState & Pick<Channel, "send" | "sendTyping" | "loadOlder">}
 */
export function useChannel(accord, server, id, { history = 50, keep } = {}) {
  const store = useMemo(
    () => channelStore(() => (server && id ? accord?.channel(server, id, { history, keep }) : undefined)),
    [accord, server, id, history, keep],
  );
  const state = useSyncExternalStore(store.subscribe, store.snapshot, () => JOINING);
  return useMemo(() => ({ ...state, ...store.actions }), [state, store]);
}

/**
 * Joins in `subscribe`, since React may discard a render without any cleanup.
 * @param {() => Channel | undefined} join
 */
function channelStore(join) {
  /** @type {Channel | undefined} */
  let channel;
  return {
    /** @param {() => void} notify */
    subscribe(notify) {
      const joined = join();
      const off = joined?.on("state", notify);
      channel = joined;
      return () => {
        off?.();
        joined?.leave();
      };
    },
    snapshot: () => channel?.state ?? JOINING,
    /** @type {Pick<Channel, "send" | "sendTyping" | "loadOlder">} */
    actions: {
      // Holds the channel by itself: a child's effect runs before the parent has subscribed.
      async send(text, options) {
        const held = join();
        if (!held) throw new TypeError("useChannel has no channel to send to.");
        return held.send(text, options).finally(() => held.leave());
      },
      sendTyping: () => channel?.sendTyping(),
      loadOlder: async (limit) => channel?.loadOlder(limit) ?? [],
    },
  };
}
