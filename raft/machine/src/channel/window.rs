//! The deduplication window for idempotency keys.
//!
//! A key is live while its message is less than a day old by the channel's clock *and* is among the last
//! 100,000 messages. Lookups apply this rule to the row that they find, so results do not depend on when
//! expired rows are deleted.
//!
//! From feature level 11 on, the keys of posts are [packed](PackedKeys). The keys of scheduled messages, and those
//! of earlier batches, are *single keys* with rows of their own. A lookup searches both kinds.
//!
//! Invariants of single keys:
//! - Each stored key has two rows: its result, keyed by the key's hash, and an expiry row, keyed by the `seq`
//!   of its message. The clock never goes backwards, so keys expire in the order of their expiry rows.
//! - A scheduled message has no `seq` yet. Its key ages from the time of scheduling, and its expiry row is
//!   keyed by the head's `seq` and the message id.
//! - A batch deletes a bounded number of expired keys. The bound exceeds the number of keys that the batch
//!   added, so any backlog of expired rows shrinks.

mod block;
mod index;
mod packed;
#[cfg(test)]
mod packed_tests;

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use sha2::{Digest as _, Sha256};

use super::Head;
use super::keys::{self, KeyHash};
use super::ops::{Command, Extras, Post, State};
use super::ops::{PostRejection, Posted, Schedule, Scheduled};
use crate::{Batch, MachineError, Overlay, PartRef, Response, Row, View, codec};

pub(super) use packed::PackedKeys;

/// An idempotency key expires when its message reaches this age by the channel's clock.
pub const KEY_AGE_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// An idempotency key expires after this many further messages.
pub const KEY_MESSAGES_MAX: u64 = 100_000;

/// The number of expired keys that any batch may delete, even if it added no keys.
const DELETE_BUDGET_MIN: usize = 64;
/// The number of expired keys that a batch may delete for each key that it added. Above 1, so that deletion
/// catches up.
const DELETE_BUDGET_PER_KEY: usize = 2;

/// The number of expiry rows searched for the key of a scheduled message that is edited or deleted.
const SCHEDULED_SEARCH_ROWS: usize = 4_096;
/// The fingerprint of a request whose text was edited or deleted. It matches every request.
const CLEARED: Fingerprint = [0; 16];
const KEY_RECORD_VERSION: u8 = 1;
/// The row version for the key of a scheduled message, which adds the due time.
const SCHEDULED_VERSION: u8 = 2;
const EXPIRY_VERSION: u8 = 1;

/// The stored record of an idempotency key: the first request's result and fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyRecord {
    pub(super) seq: u64,
    pub(super) timestamp_ms: u64,
    pub(super) id: [u8; 16],
    pub(super) fingerprint: Fingerprint,
    /// The due time, if the request scheduled a message.
    pub(super) due_ms: Option<u64>,
}

/// A hash of a request's content. It distinguishes a retry from another request with the same key.
pub(super) type Fingerprint = [u8; 16];

impl KeyRecord {
    fn is_live(&self, head: &Head) -> bool {
        is_live(head, self.seq, self.timestamp_ms)
    }

    /// Returns the key of this record's expiry row.
    fn expiry_key(&self) -> Vec<u8> {
        match self.due_ms {
            None => keys::expiry(self.seq),
            Some(_) => keys::expiry_of_scheduled(self.seq, &self.id),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let all = (self.seq, self.timestamp_ms, self.id, self.fingerprint);
        match self.due_ms {
            None => codec::encode_record(KEY_RECORD_VERSION, &all),
            Some(due_ms) => codec::encode_record(SCHEDULED_VERSION, &(all, due_ms)),
        }
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, MachineError> {
        type All = (u64, u64, [u8; 16], Fingerprint);
        let damaged = |_| MachineError::Row("idempotency key");
        let (all, due_ms): (All, _) = match row.first() {
            Some(&SCHEDULED_VERSION) => {
                let (all, due_ms) =
                    codec::decode_record(SCHEDULED_VERSION, row).map_err(damaged)?;
                (all, Some(due_ms))
            }
            _ => {
                let all = codec::decode_record(KEY_RECORD_VERSION, row).map_err(damaged)?;
                (all, None)
            }
        };
        let (seq, timestamp_ms, id, fingerprint) = all;
        Ok(Self {
            seq,
            timestamp_ms,
            id,
            fingerprint,
            due_ms,
        })
    }
}

/// The value of an expiry row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct Expiry {
    pub(super) timestamp_ms: u64,
    pub(super) key_hash: KeyHash,
}

impl Expiry {
    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode_record(EXPIRY_VERSION, self)
    }
}

/// The hashes of an idempotency key and of its request. Their size is fixed, whatever the client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct KeyedRequest {
    key_hash: KeyHash,
    fingerprint: Fingerprint,
}

impl KeyedRequest {
    /// Hashes a command's idempotency key and content. Returns `None` if the command has no key.
    #[must_use]
    pub fn of(command: &Command<'_>) -> Option<Self> {
        let (post, due_ms) = command.keyed_post()?;
        Self::new(post, due_ms, &command.extras())
    }

    /// Returns a request with the same key and other content. It matches only a record whose hash is cleared.
    #[must_use]
    pub fn with_other_content(mut self) -> Self {
        self.fingerprint[0] ^= 1;
        self
    }

    fn new(post: &Post<'_>, due_ms: Option<u64>, extras: &Extras<'_>) -> Option<Self> {
        Some(Self {
            key_hash: key_hash(post.username, post.key?),
            fingerprint: with_extras(fingerprint(post, due_ms), extras),
        })
    }
}

/// Returns the response that a retry with this key would get. Returns `None` if the key is new or has
/// expired, in which case the command would run normally.
///
/// # Errors
/// If the rows cannot be read.
pub fn find_stored_response(
    view: &dyn View,
    keyed: KeyedRequest,
) -> Result<Option<Response>, MachineError> {
    let head = super::head(view)?;
    let mut packed = PackedKeys::load(view)?;
    Ok(KeyLookup::find(view, &head, &mut packed, keyed)?
        .replay()
        .map(|replay| match replay {
            Replay::Posted(first) => Response::of::<Post<'_>>(&Ok(first)),
            Replay::Scheduled(first) => Response::of::<Schedule<'_>>(&Ok(first)),
            // `Schedule` encodes this rejection in the same way.
            Replay::Conflict => Response::of::<Post<'_>>(&Err(PostRejection::KeyReused)),
        }))
}

/// The stored result for an idempotency key.
pub(super) enum Replay {
    Posted(Posted),
    Scheduled(Scheduled),
    /// The key belongs to a different request.
    Conflict,
}

/// The result of looking up an idempotency key.
pub(super) struct KeyLookup {
    keyed: KeyedRequest,
    /// The key's record, if it is in the window.
    live: Option<KeyRecord>,
    /// The record of a single key, even if it has expired: replacing it must delete the old expiry row.
    single: Option<KeyRecord>,
}

impl KeyLookup {
    /// Looks up a post's idempotency key, if it has one. `due_ms` is set for a scheduled message.
    pub(super) fn of(
        state: &mut State<'_, '_>,
        post: &Post<'_>,
        due_ms: Option<u64>,
        extras: &Extras<'_>,
    ) -> Result<Option<Self>, MachineError> {
        KeyedRequest::new(post, due_ms, extras)
            .map(|keyed| Self::find(state.rows, state.head, state.packed_keys, keyed))
            .transpose()
    }

    fn find(
        view: &dyn View,
        head: &Head,
        packed: &mut PackedKeys,
        keyed: KeyedRequest,
    ) -> Result<Self, MachineError> {
        let row = match head.oldest_key {
            Some(_) => view.get(Table::State, &keys::key_record(&keyed.key_hash))?,
            None => None,
        };
        let single = row.map(|row| KeyRecord::decode(&row)).transpose()?;
        let live = match single {
            Some(single) if single.is_live(head) => Some(single),
            _ => packed.find(view, head, &keyed.key_hash)?,
        };
        Ok(Self {
            keyed,
            live,
            single,
        })
    }

    /// Returns the stored result for the key, unless the key is new or has expired.
    pub(super) fn replay(&self) -> Option<Replay> {
        let first = self.live?;
        if ![self.keyed.fingerprint, CLEARED].contains(&first.fingerprint) {
            return Some(Replay::Conflict);
        }
        let (id, repeated) = (first.id, true);
        Some(match first.due_ms {
            None => Replay::Posted(Posted {
                seq: first.seq,
                timestamp_ms: first.timestamp_ms,
                id,
                repeated,
            }),
            Some(due_ms) => Replay::Scheduled(Scheduled {
                id,
                due_ms,
                repeated,
            }),
        })
    }

    /// Stores the key for the message that was just posted, or just scheduled for `due_ms`.
    pub(super) fn store(
        &self,
        state: &mut State<'_, '_>,
        id: [u8; 16],
        due_ms: Option<u64>,
    ) -> Result<(), MachineError> {
        let (overlay, head) = (&mut *state.rows, &mut *state.head);
        let key_record = KeyRecord {
            seq: head.seq,
            timestamp_ms: head.clock_ms,
            id,
            fingerprint: self.keyed.fingerprint,
            due_ms,
        };
        if state.packs_keys && due_ms.is_none() {
            let key_hash = &self.keyed.key_hash;
            return state.packed_keys.store(overlay, key_hash, &key_record);
        }
        if let Some(expired) = self.single {
            overlay.delete(Table::State, expired.expiry_key());
        }
        let expiry = Expiry {
            timestamp_ms: head.clock_ms,
            key_hash: self.keyed.key_hash,
        };
        overlay.put(
            Table::State,
            keys::key_record(&self.keyed.key_hash),
            key_record.encode(),
        );
        overlay.put(Table::State, key_record.expiry_key(), expiry.encode());
        head.oldest_key.get_or_insert((head.seq, head.clock_ms));
        Ok(())
    }
}

/// Returns whether a batch packs its keys. Only parts from feature level 11 on keep results, so a batch that an
/// older program could apply still writes the rows that it did then.
pub(super) fn packs_keys(batch: &Batch<'_>) -> bool {
    let mut headers = batch.parts().iter().filter_map(PartRef::header);
    headers.any(|header| header.kept_parts > 0)
}

/// Returns whether a user's post with this idempotency key is stored, and still in the window.
pub(super) fn is_stored(
    state: &mut State<'_, '_>,
    username: &str,
    key: &str,
) -> Result<bool, MachineError> {
    let keyed = KeyedRequest {
        key_hash: key_hash(username, key),
        fingerprint: CLEARED,
    };
    if state.packed_keys.is_newest(state.head, &keyed.key_hash) {
        return Ok(true);
    }
    let found = KeyLookup::find(state.rows, state.head, state.packed_keys, keyed)?;
    Ok(found.live.is_some())
}

/// Clears the fingerprint in the single key of the message `seq`, if it has one. The fingerprint is an unsalted hash,
/// from which a short text could be guessed. The key remains, so that a retry cannot post the text again.
pub(super) fn clear_fingerprint(
    overlay: &mut Overlay<'_>,
    seq: u64,
    id: &[u8; 16],
    was_scheduled: bool,
) -> Result<(), MachineError> {
    let expiry_key = keys::expiry(seq);
    let expiry = match was_scheduled {
        false => overlay.get(Table::State, &expiry_key)?,
        // The key is filed under the head at the time of scheduling, which is not stored.
        true => {
            let (from, to) = (keys::ALL_EXPIRY.0, Bound::Excluded(&*expiry_key));
            let rows = overlay.scan(
                Table::State,
                from,
                to,
                Order::Descending,
                SCHEDULED_SEARCH_ROWS,
            )?;
            rows.into_iter()
                .find(|(key, _)| key.ends_with(id))
                .map(|(_, value)| value)
        }
    };
    let Some(expiry) = expiry else {
        return Ok(());
    };
    let key = keys::key_record(&decode_expiry(&expiry)?.key_hash);
    if let Some(row) = overlay.get(Table::State, &key)? {
        let record = KeyRecord {
            fingerprint: CLEARED,
            ..KeyRecord::decode(&row)?
        };
        overlay.put(Table::State, key, record.encode());
    }
    Ok(())
}

/// Returns the number of expired keys that a batch may delete if it added `added` keys.
pub(super) fn delete_budget(added: usize) -> usize {
    DELETE_BUDGET_MIN.max(added * DELETE_BUDGET_PER_KEY)
}

/// Deletes expired single keys, oldest first. Runs at the end of each batch; `added` is the number of its commands
/// that had a key.
pub(super) fn delete_expired(
    overlay: &mut Overlay<'_>,
    head: &mut Head,
    added: usize,
) -> Result<(), MachineError> {
    // Start at the oldest stored key. A scan from the start of the range would have to skip tombstones.
    let mut next = match head.oldest_key {
        Some((seq, timestamp_ms)) if !is_live(head, seq, timestamp_ms) => keys::expiry(seq),
        _ => return Ok(()),
    };
    let mut left = delete_budget(added);
    // In a steady state about as many keys expire as are added, so the first page wastes few reads. Pages
    // grow only if there is a backlog.
    let mut page = added + 2;
    loop {
        let rows = expiries_from(overlay, &next, page)?;
        let is_last = rows.len() < page;
        for (key, seq, expiry) in rows {
            if left == 0 || is_live(head, seq, expiry.timestamp_ms) {
                head.oldest_key = Some((seq, expiry.timestamp_ms));
                return Ok(());
            }
            overlay.delete(Table::State, keys::key_record(&expiry.key_hash));
            // The next page starts at this key, which the scan skips because it is deleted.
            next.clone_from(&key);
            overlay.delete(Table::State, key);
            left -= 1;
        }
        if is_last {
            head.oldest_key = None;
            return Ok(());
        }
        page *= 2;
    }
}

fn expiries_from(
    view: &dyn View,
    from: &[u8],
    limit: usize,
) -> Result<Vec<(Vec<u8>, u64, Expiry)>, MachineError> {
    let (from, to) = (Bound::Included(from), keys::ALL_EXPIRY.1);
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    let decode = |(key, value): Row| {
        let seq = keys::parse_expiry(&key).ok_or(MachineError::Row("key expiry"))?;
        let expiry = decode_expiry(&value)?;
        Ok((key, seq, expiry))
    };
    rows.into_iter().map(decode).collect()
}

/// Returns whether the key of the message with this `seq` and timestamp is still in the window.
fn is_live(head: &Head, seq: u64, timestamp_ms: u64) -> bool {
    head.clock_ms.saturating_sub(timestamp_ms) < KEY_AGE_MS_MAX
        && head.seq.saturating_sub(seq) < KEY_MESSAGES_MAX
}

/// Hashes a key together with its username, because each user has separate keys. The length prefix keeps the
/// boundary between the two unambiguous.
pub(super) fn key_hash(username: &str, key: &str) -> KeyHash {
    let mut hash = Sha256::new();
    hash.update((username.len() as u64).to_le_bytes());
    hash.update(username);
    hash.update(key);
    truncated(hash)
}

/// Hashes a request's content. The input starts with a different byte for scheduled messages, so they never
/// match a post.
fn fingerprint(post: &Post<'_>, due_ms: Option<u64>) -> Fingerprint {
    let mut hash = Sha256::new();
    if let Some(due_ms) = due_ms {
        hash.update([2]);
        hash.update(due_ms.to_le_bytes());
    }
    match &post.reply_to {
        Some(id) => {
            hash.update([1]);
            hash.update(id);
        }
        None => hash.update([0]),
    }
    hash.update(post.body);
    truncated(hash)
}

/// Adds a message's extras to its fingerprint. `follows` is a condition, which a retry may omit.
fn with_extras(fingerprint: Fingerprint, extras: &Extras<'_>) -> Fingerprint {
    let extras = Extras {
        follows: None,
        ..*extras
    };
    match extras == Extras::default() {
        true => fingerprint,
        false => hash_of(&codec::encode_record(3, &(fingerprint, extras))),
    }
}

pub(super) fn hash_of(bytes: &[u8]) -> Fingerprint {
    truncated(Sha256::new_with_prefix(bytes))
}

fn truncated(hash: Sha256) -> [u8; 16] {
    let hash: [u8; 32] = hash.finalize().into();
    *hash.first_chunk().expect("16 of 32 bytes")
}

pub(super) fn decode_expiry(row: &[u8]) -> Result<Expiry, MachineError> {
    codec::decode_record(EXPIRY_VERSION, row).map_err(|_| MachineError::Row("key expiry"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        let post = Post {
            id: [1; 16],
            username: "ada",
            body: "hello",
            key: Some("k"),
            expected_head: None,
            reply_to: None,
        };
        let hex = |bytes: [u8; 16]| bytes.map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(hex(key_hash("ada", "k")), SCOPE);
        assert_eq!(hex(fingerprint(&post, None)), FINGERPRINT);
        let key_record = KeyRecord {
            seq: 5,
            timestamp_ms: 300,
            id: [1; 16],
            fingerprint: [2; 16],
            due_ms: None,
        };
        let row = key_record.encode();
        assert_eq!(row, [&[1, 5, 251, 44, 1][..], &[1; 16], &[2; 16]].concat());
        let scheduled = KeyRecord {
            due_ms: Some(300),
            ..key_record
        };
        let row = [&[2, 5, 251, 44, 1][..], &[1; 16], &[2; 16], &[251, 44, 1]];
        assert_eq!(scheduled.encode(), row.concat());
        let expiry = Expiry {
            timestamp_ms: 300,
            key_hash: [3; 16],
        };
        let row = codec::encode_record(EXPIRY_VERSION, &expiry);
        assert_eq!(row, [&[1, 251, 44, 1][..], &[3; 16]].concat());
    }

    // Computed once with another program (Python's hashlib).
    const SCOPE: &str = "967a5f8146ca523b819d244f91e5cc73";
    const FINGERPRINT: &str = "8a2a5c9b768827de5a9552c38a044c66";

    #[test]
    fn scope_and_fingerprint_keep_things_apart() {
        assert_ne!(key_hash("ab", "c"), key_hash("a", "bc"));
        assert_ne!(key_hash("a", "b"), key_hash("b", "b"));
        let mut post = Post {
            id: [1; 16],
            username: "ada",
            body: "hello",
            key: Some("k"),
            expected_head: None,
            reply_to: None,
        };
        let plain = fingerprint(&post, None);
        post.id = [2; 16];
        post.expected_head = Some(1);
        assert_eq!(fingerprint(&post, None), plain);
        let later = |due_ms| fingerprint(&post, Some(due_ms));
        assert_ne!(later(5), plain);
        assert_ne!(later(5), later(6));
        post.reply_to = Some([0; 16]);
        assert_ne!(fingerprint(&post, None), plain);
    }

    #[test]
    fn live_while_younger_than_a_day_and_among_the_last() {
        let head = |seq, clock_ms| Head {
            seq,
            clock_ms,
            ..Head::default()
        };
        assert!(is_live(&head(100_004, 0), 5, 0));
        assert!(!is_live(&head(100_005, 0), 5, 0));
        assert!(is_live(&head(5, KEY_AGE_MS_MAX + 6), 5, 7));
        assert!(!is_live(&head(5, KEY_AGE_MS_MAX + 7), 5, 7));
    }

    proptest! {
        #[test]
        fn rows_round_trip(seq: u64, timestamp_ms: u64, id: [u8; 16], fingerprint: [u8; 16], due_ms: Option<u64>) {
            let key_record = KeyRecord { seq, timestamp_ms, id, fingerprint, due_ms };
            prop_assert_eq!(KeyRecord::decode(&key_record.encode()).unwrap(), key_record);
            let expiry = Expiry { timestamp_ms, key_hash: id };
            let row = codec::encode_record(EXPIRY_VERSION, &expiry);
            prop_assert_eq!(decode_expiry(&row).unwrap(), expiry);
        }

        #[test]
        fn any_bytes_decode_or_fail(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = KeyRecord::decode(&bytes);
            let _ = decode_expiry(&bytes);
        }
    }
}
