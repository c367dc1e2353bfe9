//! The keys of a channel's rows.
//!
//! | table | key | value |
//! |---|---|---|
//! | State | `01` | head |
//! | State | `01 1b` | the range of packed idempotency keys, see `window/packed.rs` |
//! | State | `02` node u64 BE | the node's newest session, see `session.rs` |
//! | State | `03` key hash (16 bytes) | stored result for a single idempotency key, see `window.rs` |
//! | State | `04` seq u64 BE | expiry index: key hash and timestamp, in order of age |
//! | State | `04` seq u64 BE, id (16 bytes) | expiry index, for a message scheduled when the head was at seq |
//! | State | `05` due_ms u64 BE, id (16 bytes) | due-time index of scheduled messages: only a version byte |
//! | State | `06` id (16 bytes) | scheduled message |
//! | State | `07` seq u64 BE | job of the agent command with that seq |
//! | State | `08` user | ban: only a version byte |
//! | State | `09` seq u64 BE | message row, see `message_row.rs` |
//! | State | `0a` seq u64 BE, number u32 BE | a long body (number 0), or a chunk of an open stream |
//! | State | `0b` seq u64 BE, user | the keys of the user's reactions to the message |
//! | State | `0c` root seq u64 BE, seq u64 BE | a reply in a thread: only a version byte |
//! | State | `0d` seq u64 BE | the deadline of an open stream |
//! | State | `0e` key hash (16 bytes) | stored result for the idempotency key of a change |
//! | State | `0f` number u64 BE | expiry index of those keys |
//! | State | `10` key | the version of a state key, and its value if that is small, see `values/` |
//! | State | `11` key | a large value of a state key |
//! | State | `12` key hash (16 bytes) | stored result of a transaction |
//! | State | `13` number u64 BE | expiry index of a batch's results |
//! | State | `14` seq u64 BE, page u64 BE | the positions of a stream's appends, or its sockets, see `ops/appends.rs` |
//! | State | `15` root seq u64 BE, seq u64 BE | a reply whose root is trimmed, see `threads.rs` |
//! | State | `16` seq u64 BE, root seq u64 BE | the same reply, in the order of trimming |
//! | State | `17` | exists after a checked trim: the timestamp of the last trimmed message |
//! | State | `18` node u64 BE, number u8 | the results of a part, see `session/results.rs` |
//! | State | `19` | the number of the last copied ban change |
//! | State | `1b` (seq / 16) u64 BE | a block of packed idempotency keys, see `window/block.rs` |
//! | State | `1c` generation u64 BE, bucket u8 | the index of those blocks, see `window/index.rs` |
//! | State | `1d` seq u64 BE, number u64 BE | a job's checkpoint (number 0), or an append to its draft, see `agenda/work.rs` |
//! | State | `1e` slot u8 | the cursor of a subscription, see `cursors.rs` |
//! | State | `1f` seq u64 BE | the users whom a message mentions, see `mentions.rs` |
//! | State | `20` user hash (16 bytes), seq u64 BE | a mention of the user: only a version byte |
//! | State | `21` seq u64 BE, name hash (16 bytes) | the size and revision of a job's step, see `agenda/steps.rs` |
//! | State | `22` seq u64 BE, name hash (16 bytes) | the name and value of that step |
//! | State | `24` slot u8 | the end of a subscription's last pushed batch, see `ops/pin_batch.rs` |
//! | State | `25` seq u64 BE, rank u32 BE | a part of a message, see `parts.rs` |
//! | State | `26` seq u64 BE, id hash (16 bytes) | the rank of that part |
//! | Index | seq u64 BE | index row of a batch that starts with a message |
//! | Index | seq u64 BE, change u64 BE | index row of a batch that starts with a change |
//!
//! Keys in `Table::State` that start with `00` are reserved for the Raft layer. Storage rewrites the rows
//! with tags up to `02` on every change to the channel (`accord_storage::INLINE_TAG_MAX`).
//!
//! Invariant: numbers are big-endian, so keys sort in numeric order.

use std::ops::Bound;

use crate::Pos;
use crate::session::SESSION_TAG;

const HEAD_TAG: u8 = 0x01;
const KEY_RECORD_TAG: u8 = 0x03;
const EXPIRY_TAG: u8 = 0x04;
const DUE_INDEX_TAG: u8 = 0x05;
const SCHEDULED_TAG: u8 = 0x06;
const JOB_TAG: u8 = 0x07;
const BAN_TAG: u8 = 0x08;
const MESSAGE_TAG: u8 = 0x09;
pub(super) const TEXT_TAG: u8 = 0x0a;
pub(super) const USER_REACTIONS_TAG: u8 = 0x0b;
pub(super) const REPLY_TAG: u8 = 0x0c;
const STREAM_TAG: u8 = 0x0d;
const CHANGE_KEY_TAG: u8 = 0x0e;
const CHANGE_KEY_EXPIRY_TAG: u8 = 0x0f;
const STATE_VERSION_TAG: u8 = 0x10;
const STATE_VALUE_TAG: u8 = 0x11;
const RESULT_TAG: u8 = 0x12;
const RESULT_EXPIRY_TAG: u8 = 0x13;
const APPENDS_TAG: u8 = 0x14;
pub(super) const ORPHAN_TAG: u8 = 0x15;
pub(super) const ORPHAN_EXPIRY_TAG: u8 = 0x16;
const CHECKED_TRIM_TAG: u8 = 0x17;
pub(super) const PART_RESULTS_TAG: u8 = 0x18;
const COPIED_BANS_TAG: u8 = 0x19;
const KEY_BLOCK_TAG: u8 = 0x1b;
const KEY_BUCKET_TAG: u8 = 0x1c;
const JOB_TEXT_TAG: u8 = 0x1d;
const CURSOR_TAG: u8 = 0x1e;
pub(super) const MENTIONS_TAG: u8 = 0x1f;
const MENTIONED_TAG: u8 = 0x20;
pub(super) const STEP_HEADER_TAG: u8 = 0x21;
pub(super) const STEP_TEXT_TAG: u8 = 0x22;
const PINNED_BATCH_TAG: u8 = 0x24;
pub(super) const PART_TAG: u8 = 0x25;
pub(super) const PART_ID_TAG: u8 = 0x26;
/// The tags of the rows that are deleted when their message is trimmed. The largest rows come first, because
/// they limit how many of the others a trim reads.
pub(super) const MESSAGE_TAGS: [u8; 9] = [
    TEXT_TAG,
    PART_TAG,
    PART_ID_TAG,
    MESSAGE_TAG,
    USER_REACTIONS_TAG,
    REPLY_TAG,
    APPENDS_TAG,
    ORPHAN_EXPIRY_TAG,
    MENTIONS_TAG,
];

/// The hash of a username and an idempotency key, of a step's name, or of a part's id.
pub(super) type KeyHash = [u8; 16];

/// Whether a key belongs to the Raft layer, the head, a session, an index of keys or the copying of bans. These rows
/// depend on how commands reached the log, so the logical hash skips them.
pub(super) fn is_bookkeeping(key: &[u8]) -> bool {
    matches!(
        key.first(),
        Some(
            &(0..=SESSION_TAG
                | EXPIRY_TAG
                | KEY_BUCKET_TAG
                | CHANGE_KEY_EXPIRY_TAG
                | RESULT_EXPIRY_TAG
                | PART_RESULTS_TAG
                | COPIED_BANS_TAG)
        )
    )
}

pub(super) fn head() -> Vec<u8> {
    vec![HEAD_TAG]
}

pub(super) fn key_record(key_hash: &KeyHash) -> Vec<u8> {
    tagged(KEY_RECORD_TAG, key_hash)
}

/// The key of the range of packed keys. It changes with most batches, so it is an inline row.
pub(super) const KEY_RANGE: [u8; 2] = [HEAD_TAG, KEY_BLOCK_TAG];

/// Returns an array, because each keyed post needs this key.
pub(super) fn key_block(number: u64) -> [u8; 9] {
    let mut key = [KEY_BLOCK_TAG; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn key_bucket(generation: u64, bucket: u8) -> Vec<u8> {
    numbered(KEY_BUCKET_TAG, generation, &[bucket])
}

pub(super) fn ban(user: &str) -> Vec<u8> {
    tagged(BAN_TAG, user.as_bytes())
}

pub(super) fn cursor(slot: u8) -> Vec<u8> {
    vec![CURSOR_TAG, slot]
}

pub(super) fn pinned_batch(slot: u8) -> Vec<u8> {
    vec![PINNED_BATCH_TAG, slot]
}

pub(super) fn copied_bans() -> Vec<u8> {
    vec![COPIED_BANS_TAG]
}

pub(super) fn expiry(seq: u64) -> Vec<u8> {
    tagged(EXPIRY_TAG, &seq.to_be_bytes())
}

/// Returns the expiry key for a scheduled message. The message has no `seq` yet, so `seq` is the head's.
pub(super) fn expiry_of_scheduled(seq: u64, id: &[u8; 16]) -> Vec<u8> {
    numbered(EXPIRY_TAG, seq, id)
}

/// Returns the `seq` in the expiry key of a post or a scheduled message.
pub(super) fn parse_expiry(key: &[u8]) -> Option<u64> {
    let (seq, id) = parse_number(EXPIRY_TAG, key)?;
    matches!(id.len(), 0 | 16).then_some(seq)
}

pub(super) fn due_key(due_ms: u64, id: &[u8; 16]) -> Vec<u8> {
    numbered(DUE_INDEX_TAG, due_ms, id)
}

pub(super) fn parse_due_key(key: &[u8]) -> Option<(u64, [u8; 16])> {
    let (due_ms, id) = parse_number(DUE_INDEX_TAG, key)?;
    Some((due_ms, id.try_into().ok()?))
}

/// The key range of the due-time index.
pub(super) const ALL_DUE_INDEX: (Bound<&[u8]>, Bound<&[u8]>) = (
    Bound::Included(&[DUE_INDEX_TAG]),
    Bound::Excluded(&[DUE_INDEX_TAG + 1]),
);

pub(super) fn scheduled(id: &[u8; 16]) -> Vec<u8> {
    tagged(SCHEDULED_TAG, id)
}

pub(super) fn job(seq: u64) -> Vec<u8> {
    numbered(JOB_TAG, seq, &[])
}

pub(super) fn job_text(seq: u64, number: u64) -> Vec<u8> {
    pair(JOB_TEXT_TAG, seq, number)
}

pub(super) fn step(tag: u8, seq: u64, name: &KeyHash) -> Vec<u8> {
    numbered(tag, seq, name)
}

pub(super) fn parse_job(key: &[u8]) -> Option<u64> {
    let (seq, rest) = parse_number(JOB_TAG, key)?;
    rest.is_empty().then_some(seq)
}

/// The key range of all jobs.
pub(super) const ALL_JOBS: (Bound<&[u8]>, Bound<&[u8]>) =
    (Bound::Included(&[JOB_TAG]), Bound::Excluded(&[JOB_TAG + 1]));

#[cfg(feature = "planted-bugs")]
pub fn is_idempotency_row(key: &[u8]) -> bool {
    let tags = [KEY_RECORD_TAG, EXPIRY_TAG, KEY_BLOCK_TAG, KEY_BUCKET_TAG];
    key == KEY_RANGE || key.first().is_some_and(|tag| tags.contains(tag))
}

/// The key range of the expiry index.
pub(super) const ALL_EXPIRY: (Bound<&[u8]>, Bound<&[u8]>) = (
    Bound::Included(&[EXPIRY_TAG]),
    Bound::Excluded(&[EXPIRY_TAG + 1]),
);

/// Returns the lowest key with this tag that belongs to a message.
pub(super) fn of_message(tag: u8, seq: u64) -> Vec<u8> {
    numbered(tag, seq, &[])
}

/// Returns the `seq` that follows the tag of a key.
pub(super) fn parse_seq(key: &[u8]) -> Option<u64> {
    Some(parse_number(*key.first()?, key)?.0)
}

pub(super) fn message(seq: u64) -> Vec<u8> {
    of_message(MESSAGE_TAG, seq)
}

#[cfg(feature = "planted-bugs")]
pub fn is_message_row(key: &[u8]) -> bool {
    key.first() == Some(&MESSAGE_TAG)
}

pub(super) fn text(seq: u64, number: u32) -> Vec<u8> {
    numbered(TEXT_TAG, seq, &number.to_be_bytes())
}

pub(super) fn part(seq: u64, rank: u32) -> Vec<u8> {
    numbered(PART_TAG, seq, &rank.to_be_bytes())
}

pub(super) fn part_id(seq: u64, id: &KeyHash) -> Vec<u8> {
    numbered(PART_ID_TAG, seq, id)
}

pub(super) fn user_reactions(seq: u64, user: &str) -> Vec<u8> {
    numbered(USER_REACTIONS_TAG, seq, user.as_bytes())
}

pub(super) fn mentions(seq: u64) -> Vec<u8> {
    of_message(MENTIONS_TAG, seq)
}

pub(super) fn mentioned(user: &[u8; 16], seq: u64) -> Vec<u8> {
    [&[MENTIONED_TAG][..], user, &seq.to_be_bytes()].concat()
}

pub(super) fn reply(root: u64, seq: u64) -> Vec<u8> {
    pair(REPLY_TAG, root, seq)
}

pub(super) fn pair(tag: u8, first: u64, second: u64) -> Vec<u8> {
    numbered(tag, first, &second.to_be_bytes())
}

pub(super) fn parse_pair(tag: u8, key: &[u8]) -> Option<(u64, u64)> {
    let (first, second) = parse_number(tag, key)?;
    Some((first, u64::from_be_bytes(second.try_into().ok()?)))
}

pub(super) fn appends(seq: u64, page: u64) -> Vec<u8> {
    pair(APPENDS_TAG, seq, page)
}

pub(super) fn checked_trim() -> Vec<u8> {
    vec![CHECKED_TRIM_TAG]
}

pub(super) fn stream(seq: u64) -> Vec<u8> {
    of_message(STREAM_TAG, seq)
}

/// The key range of the deadlines of open streams.
pub(super) const ALL_STREAMS: (Bound<&[u8]>, Bound<&[u8]>) = (
    Bound::Included(&[STREAM_TAG]),
    Bound::Excluded(&[STREAM_TAG + 1]),
);

pub(super) fn change_key(key_hash: &KeyHash) -> Vec<u8> {
    tagged(CHANGE_KEY_TAG, key_hash)
}

pub(super) fn change_key_expiry(number: u64) -> Vec<u8> {
    numbered(CHANGE_KEY_EXPIRY_TAG, number, &[])
}

pub(super) fn state_version(key: &str) -> Vec<u8> {
    tagged(STATE_VERSION_TAG, key.as_bytes())
}

pub(super) fn state_value(key: &str) -> Vec<u8> {
    tagged(STATE_VALUE_TAG, key.as_bytes())
}

pub(super) fn result(key_hash: &KeyHash) -> Vec<u8> {
    tagged(RESULT_TAG, key_hash)
}

pub(super) fn result_expiry(first_number: u64) -> Vec<u8> {
    numbered(RESULT_EXPIRY_TAG, first_number, &[])
}

pub(super) fn parse_state_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?).ok()
}

/// Returns the key of the index row that starts at `first`.
#[must_use]
pub fn index(first: Pos) -> Vec<u8> {
    match first.change {
        0 => first.seq.to_be_bytes().to_vec(),
        change => [first.seq.to_be_bytes(), change.to_be_bytes()].concat(),
    }
}

pub(super) fn parse_index(key: &[u8]) -> Option<Pos> {
    let (seq, change) = key.split_first_chunk()?;
    let change = match change {
        [] => 0,
        bytes => Some(u64::from_be_bytes(bytes.try_into().ok()?)).filter(|change| *change > 0)?,
    };
    let seq = u64::from_be_bytes(*seq);
    Some(Pos { seq, change })
}

fn numbered(tag: u8, number: u64, rest: &[u8]) -> Vec<u8> {
    let mut key = tagged(tag, &number.to_be_bytes());
    key.extend_from_slice(rest);
    key
}

fn parse_number(tag: u8, key: &[u8]) -> Option<(u64, &[u8])> {
    let (found, rest) = key.split_first()?;
    let (number, rest) = rest.split_first_chunk()?;
    (*found == tag).then_some((u64::from_be_bytes(*number), rest))
}

fn tagged(tag: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(tag);
    key.extend_from_slice(rest);
    key
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        assert_eq!(head(), [1]);
        assert_eq!(key_record(&[9; 16])[..3], [3, 9, 9]);
        assert_eq!(key_record(&[9; 16]).len(), 17);
        assert_eq!(expiry(0x0102), [4, 0, 0, 0, 0, 0, 0, 1, 2]);
        let with_id = |start: [u8; 9]| [&start[..], &[9; 16]].concat();
        assert_eq!(
            expiry_of_scheduled(0x0102, &[9; 16]),
            with_id([4, 0, 0, 0, 0, 0, 0, 1, 2])
        );
        assert_eq!(
            due_key(0x0102, &[9; 16]),
            with_id([5, 0, 0, 0, 0, 0, 0, 1, 2])
        );
        assert_eq!(scheduled(&[9; 16]), [&[6][..], &[9; 16]].concat());
        assert_eq!(job(0x0102), [7, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(index(Pos::of(0x0102)), [0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(
            index(Pos { seq: 1, change: 2 }),
            [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2]
        );
    }

    proptest! {
        #[test]
        fn round_trip_in_order(a: u64, b: u64, id: [u8; 16], bytes in proptest::collection::vec(any::<u8>(), 0..27)) {
            prop_assert_eq!(parse_expiry(&expiry(a)), Some(a));
            let positions = [Pos::of(a), Pos::of(b), Pos { seq: a, change: b }, Pos { seq: a, change: a }];
            for (one, other) in positions.iter().zip(positions.iter().cycle().skip(1)) {
                prop_assert_eq!(parse_index(&index(*one)), Some(*one));
                prop_assert_eq!(index(*one).cmp(&index(*other)), one.cmp(other));
            }
            prop_assert_eq!(expiry(a).cmp(&expiry(b)), a.cmp(&b));
            prop_assert_eq!(parse_expiry(&expiry_of_scheduled(a, &id)), Some(a));
            prop_assert_eq!(parse_due_key(&due_key(a, &id)), Some((a, id)));
            prop_assert_eq!(parse_job(&job(a)), Some(a));
            prop_assert_eq!(due_key(a, &id).cmp(&due_key(b, &id)), a.cmp(&b));
            prop_assert_eq!(job(a).cmp(&job(b)), a.cmp(&b));
            if let Some(seq) = parse_expiry(&bytes) {
                prop_assert!(bytes.starts_with(&expiry(seq)));
            }
            if let Some((due_ms, id)) = parse_due_key(&bytes) {
                prop_assert_eq!(due_key(due_ms, &id), &*bytes);
            }
            if let Some(seq) = parse_job(&bytes) {
                prop_assert_eq!(job(seq), &*bytes);
            }
            if let Some(seq) = parse_index(&bytes) {
                prop_assert_eq!(index(seq), bytes);
            }
        }
    }
}
