// React hooks. A channel is joined while a component that uses it is mounted.

import { useCallback, useEffect, useMemo, useRef, useSyncExternalStore } from "react";

/** @import { Accord, Channel, ChannelOptions, ChannelState, ConnectionState } from "./accord.js" */
/** @import { MembershipsState, Message, StreamOptions, Signal, Thread, ThreadState } from "./accord.js" */

/**
 * @typedef {Pick<Channel, "send" | "edit" | "delete" | "react" | "stop" | "search" | "sendTyping" | "loadOlder">
 *   & Pick<Channel, "markRead" | "transact" | "signal">
 *   & {stream(source: AsyncIterable<string> | Iterable<string>, options?: StreamOptions): Promise<Message>}
 * } ChannelActions
 */

/**
 * @typedef {Pick<Channel, "values" | "versions" | "isCaughtUp"> & Pick<ChannelState, "error">
 *   & {confirmedValues: Channel["values"]}} ValuesState `values` includes this client's unconfirmed plain writes.
 */

/** @type {ConnectionState} */
const CONNECTING = { status: "connecting" };
/** @type {ChannelState} */
const JOINING = {
  status: "joining",
  isCaughtUp: false,
  messages: [],
  hasOlder: false,
  pending: [],
  presence: { count: 0, users: [] },
  typing: [],
  answers: [],
};
const EMPTY = Object.create(null);
/** @type {ValuesState} */
const NO_VALUES = { values: EMPTY, confirmedValues: EMPTY, versions: EMPTY, isCaughtUp: false };
/** @type {ThreadState} */
const LOADING = { status: "loading", replies: [], hasMore: false };
/** @type {MembershipsState} */
const NO_MEMBERSHIPS = { status: "loading", channels: [] };

/**
 * The listeners of all channel hooks. A channel's events come a microtask late. By then, React has reset a
 * controlled field to its old value, which moves the caret to the end and aborts a composition.
 * @type {Set<() => void>}
 */
const listeners = new Set();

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
 * The user's channels with their unread counts.
 * @param {Accord | undefined} accord
 * @returns {MembershipsState}
 */
export function useMemberships(accord) {
  const subscribe = useCallback(
    (/** @type {() => void} */ notify) => accord?.memberships().on("state", notify) ?? (() => {}),
    [accord],
  );
  return useSyncExternalStore(
    subscribe,
    () => accord?.memberships().state ?? NO_MEMBERSHIPS,
    () => NO_MEMBERSHIPS,
  );
}

/**
 * A channel's state, and actions whose identity is stable. Nothing is joined while an argument is missing.
 * @param {Accord | undefined} accord
 * @param {string | undefined} server
 * @param {string | undefined} id
 * @param {Pick<ChannelOptions, "history" | "keep">} [options] `history` is 50 by default.
 * @returns {ChannelState & ChannelActions}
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
 * A channel's key-value state. Messages and signals cause no render. Nothing is joined while an argument is missing.
 * @param {Accord | undefined} accord
 * @param {string | undefined} server
 * @param {string | undefined} id
 * @returns {ValuesState & Pick<Channel, "transact">}
 */
export function useValues(accord, server, id) {
  const store = useMemo(
    () =>
      channelStore(() => (server && id ? accord?.channel(server, id, { state: true, keep: 1 }) : undefined)),
    [accord, server, id],
  );
  const state = useSyncExternalStore(store.subscribe, store.values, () => NO_VALUES);
  return useMemo(() => ({ ...state, transact: store.actions.transact }), [state, store]);
}

/**
 * Calls `listener` with each signal from another connection.
 * @param {Accord | undefined} accord
 * @param {string | undefined} server
 * @param {string | undefined} id
 * @param {(signal: Signal) => void} [listener] It may be a new function in each render.
 * @returns {Channel["signal"]} Sends a signal.
 */
export function useSignals(accord, server, id, listener) {
  const latest = useRef(listener);
  const channel = useRef(/** @type {Channel | undefined} */ (undefined));
  useEffect(() => {
    latest.current = listener;
  });
  useEffect(() => {
    const joined = server && id ? accord?.channel(server, id, { keep: 1 }) : undefined;
    const off = joined?.on("signal", (signal) => latest.current?.(signal));
    channel.current = joined;
    return () => {
      channel.current = undefined;
      off?.();
      joined?.leave();
    };
  }, [accord, server, id]);
  return useCallback((data) => channel.current?.signal(data), []);
}

/**
 * The state of the thread whose root is `seq`. Nothing is loaded while an argument is missing.
 * @param {Accord | undefined} accord
 * @param {string | undefined} server
 * @param {string | undefined} id
 * @param {number | undefined} seq
 * @param {Pick<ChannelOptions, "history" | "keep">} [options] The same as for `useChannel`.
 * @returns {ThreadState & Pick<Thread, "loadMore">}
 */
export function useThread(accord, server, id, seq, { history = 50, keep } = {}) {
  const store = useMemo(
    () =>
      threadStore(
        () => (server && id && seq ? accord?.channel(server, id, { history, keep }) : undefined),
        seq,
      ),
    [accord, server, id, seq, history, keep],
  );
  const state = useSyncExternalStore(store.subscribe, store.snapshot, () => LOADING);
  return useMemo(() => ({ ...state, loadMore: store.loadMore }), [state, store]);
}

/**
 * Joins in `subscribe`, since React may discard a render without any cleanup.
 * @param {() => Channel | undefined} join
 */
function channelStore(join) {
  /** @type {Channel | undefined} */
  let channel;
  let values = NO_VALUES;
  /**
   * Holds the channel for one action: a child's effect runs before the parent has subscribed.
   * @template T
   * @param {(held: Channel) => Promise<T>} action
   */
  async function hold(action) {
    const held = join();
    if (!held) throw new TypeError("The hook has no channel to send to.");
    try {
      return await action(held);
    } finally {
      held.leave();
    }
  }
  return {
    /** @param {() => void} notify */
    subscribe(notify) {
      const joined = join();
      const off = joined?.on("state", notify);
      channel = joined;
      listeners.add(notify);
      return () => {
        listeners.delete(notify);
        off?.();
        joined?.leave();
      };
    },
    snapshot: () => channel?.state ?? JOINING,
    values() {
      if (!channel) return NO_VALUES;
      const { isCaughtUp, error } = channel.state;
      const { optimisticValues, values: confirmedValues, versions } = channel;
      const isChanged = optimisticValues !== values.values || confirmedValues !== values.confirmedValues;
      if (isChanged || isCaughtUp !== values.isCaughtUp || error !== values.error)
        values = { values: optimisticValues, confirmedValues, versions, isCaughtUp, error };
      return values;
    },
    /** @type {ChannelActions} */
    actions: {
      send: (text, options) => hold((held) => held.send(text, options)),
      edit: (seq, change) => hold((held) => held.edit(seq, change)),
      delete: (seq) => hold((held) => held.delete(seq)),
      react: (seq, key, on) => hold((held) => held.react(seq, key, on)),
      stream: (source, options) => hold((held) => held.stream(source, options)),
      stop: (seq) => hold((held) => held.stop(seq)),
      search: (query, options) => hold((held) => held.search(query, options)),
      markRead: (seq) => hold((held) => held.markRead(seq)),
      transact(transaction, options) {
        const result = hold((held) => held.transact(transaction, options));
        for (const notify of listeners) notify();
        return result;
      },
      signal: (data) => channel?.signal(data),
      sendTyping: () => channel?.sendTyping(),
      loadOlder: async (limit) => channel?.loadOlder(limit) ?? [],
    },
  };
}

/**
 * @param {() => Channel | undefined} join
 * @param {number | undefined} seq
 */
function threadStore(join, seq) {
  /** @type {Thread | undefined} */
  let thread;
  return {
    /** @param {() => void} notify */
    subscribe(notify) {
      const joined = join();
      const opened = seq ? joined?.thread(seq) : undefined;
      const off = opened?.on("state", notify);
      thread = opened;
      return () => {
        off?.();
        opened?.close();
        joined?.leave();
      };
    },
    snapshot: () => thread?.state ?? LOADING,
    loadMore: async () => thread?.loadMore(),
  };
}
