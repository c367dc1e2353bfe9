// Positions, and how frames change messages.
//
// Invariant: a frame that a message includes already has no effect. A message can therefore come from any
// read, and the frames since that read bring it up to date.

/** @import { Entry } from "./frames.js" */
/** @import { Change, Ending, Message, PlacedPart, Reaction } from "./types.js" */

/**
 * Compares positions as pairs of integers: "3.10" follows "3.9".
 * @param {string} [pos]
 * @param {string} [other]
 */
export function isAfter(pos = "0", other = "0") {
  const [[seq, change = 0], [otherSeq, otherChange = 0]] = [pos, other].map((text) =>
    text.split(".").map(Number),
  );
  return (seq - otherSeq || change - otherChange) > 0;
}

/** @param {string} pos */
export function seqOf(pos) {
  return Number.parseInt(pos, 10);
}

/** @param {Message & {type?: string, channel?: string, nonce?: string, pos?: string}} frame */
export function messageOf({ type, channel, nonce, pos, hint, ...message }) {
  return message;
}

/**
 * @param {readonly Message[]} messages Oldest first.
 * @param {number} seq
 * @returns {number} The index of the first message at or above `seq`.
 */
export function indexOf(messages, seq) {
  let [low, high] = [0, messages.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (messages[middle].seq < seq) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * Applies a frame to the messages that it concerns. Adds none.
 * @param {readonly Message[]} messages Oldest first.
 * @param {Entry} frame
 * @param {string | undefined} username The reader.
 * @param {(message: Message) => void} [onUpdate]
 * @returns {readonly Message[]} The same array if nothing changed.
 */
export function applyFrame(messages, frame, username, onUpdate) {
  if (frame.type === "trimmed") {
    const count = indexOf(messages, frame.oldest);
    return count ? messages.slice(count) : messages;
  }
  /**
   * @param {number} seq
   * @param {(old: Message) => Message} change
   */
  const update = (seq, change) => {
    const old = messages[indexOf(messages, seq)];
    const next = old?.seq === seq ? change(old) : old;
    if (next === old) return;
    messages = messages.map((message) => (message === old ? next : message));
    onUpdate?.(next);
  };
  const { seq } = frame;
  if (frame.type === "message") {
    update(seq, (old) => merge(old, messageOf(frame)));
  } else {
    update(seq, (old) =>
      isAfter(frame.pos, old.updated) ? { ...applyChange(old, frame, username), updated: frame.pos } : old,
    );
  }
  if ("thread" in frame && frame.thread) {
    const deleted = frame.type === "deleted" ? frame.deleted_replies : 0;
    update(frame.thread, (root) => countReplies(root, (root.replies?.count ?? 0) + 1, seq, deleted));
  }
  return messages;
}

/**
 * Adds a part, or replaces the one with its `id` in its place.
 * @param {readonly PlacedPart[] | undefined} parts
 * @param {PlacedPart} part
 */
export function withPart(parts = [], part) {
  const old = parts.find(({ id }) => id === part.id);
  return old
    ? parts.map((each) => (each === old ? { ...part, text_offset: old.text_offset } : each))
    : [...parts, part];
}

/**
 * Combines two forms of one message. A reply does not change `updated`, so `replies` is compared apart.
 * @param {Message} old
 * @param {Message} other
 */
function merge(old, other) {
  const [earlier, later] = isAfter(other.updated, old.updated) ? [old, other] : [other, old];
  const { count = 0, last_seq = 0, visible = count } = earlier.replies ?? {};
  return countReplies(later, count, last_seq, count - visible);
}

/**
 * Updates a root, unless it includes both the reply `seq` and that many deleted replies.
 * @param {Message} root
 * @param {number} total The number of replies up to `seq`.
 * @param {number} seq
 * @returns {Message}
 */
function countReplies(root, total, seq, deleted = 0) {
  let { count = 0, last_seq = 0, visible = count } = root.replies ?? {};
  if (seq <= last_seq && deleted <= count - visible) return root;
  deleted = Math.max(deleted, count - visible);
  if (seq > last_seq) [count, last_seq] = [total, seq];
  return { ...root, replies: { count, last_seq, visible: count - deleted } };
}

/**
 * @param {Message} old
 * @param {Exclude<Change, {type: "trimmed"}>} change
 * @param {string | undefined} username
 * @returns {Message}
 */
function applyChange(old, change, username) {
  switch (change.type) {
    case "edited": {
      // A replay skips the appends of an edited message, including the one that ended it. So only
      // the frame tells whether the message still streams, as it does when an agent starts a new attempt.
      const { data, parts, streaming, ...kept } = old;
      const { message, edited_at } = change;
      return {
        ...kept,
        message,
        edited_at,
        ...(change.data && { data: change.data }),
        ...(change.parts && { parts: change.parts }),
        ...(change.streaming && { streaming: true }),
        ...endingOf(change),
      };
    }
    case "deleted": {
      const {
        data,
        parts,
        mentions,
        reactions,
        edited_at,
        streaming,
        interrupted,
        failed,
        truncated,
        ...kept
      } = old;
      return { ...kept, message: "", deleted: true };
    }
    case "appended": {
      const { streaming, ...ended } = old;
      const { text, part, end, interrupted } = change;
      const message = old.message + text;
      return {
        ...(end ? ended : old),
        message,
        ...(part && { parts: withPart(old.parts, part) }),
        ...(interrupted && { interrupted }),
        ...endingOf(change),
      };
    }
    case "reaction": {
      const { reactions: before = [], ...kept } = old;
      const reactions = applyReaction(before, change, username);
      return reactions.length > 0 ? { ...kept, reactions } : kept;
    }
  }
}

/** @param {Ending} change */
function endingOf({ failed, truncated }) {
  return { ...(failed && { failed }), ...(truncated && { truncated }) };
}

/**
 * @param {readonly Reaction[]} reactions
 * @param {Change & {type: "reaction"}} change
 * @param {string | undefined} reader
 */
function applyReaction(reactions, { key, count, on, username }, reader) {
  const old = reactions.find((reaction) => reaction.key === key);
  const next = { key, count, me: username === reader ? on : (old?.me ?? false) };
  const all = old ? reactions.map((reaction) => (reaction === old ? next : reaction)) : [...reactions, next];
  return all.filter((reaction) => reaction.count > 0);
}
