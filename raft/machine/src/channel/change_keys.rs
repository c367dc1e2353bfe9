//! The deduplication window for the idempotency keys of edits and reactions.
//!
//! Changes do not advance `seq`, so these keys are numbered separately from those of posts (`window.rs`), and
//! have the same limits: a day, and 100,000 further keys. A record holds no hash of a message's text, because
//! such a hash would outlive the text.
//!
//! Invariant: each stored key has two rows: its record, keyed by its hash, and an expiry row, keyed by its
//! number.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::Head;
use super::keys::{self, KeyHash};
use super::ops::Changed;
use super::window::{self, Expiry, Fingerprint, KEY_AGE_MS_MAX, KEY_MESSAGES_MAX};
use crate::{MachineError, Overlay, View, codec};

const RECORD_VERSION: u8 = 1;

/// The range of numbers that stored keys may have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct ChangeKeys {
    first: u64,
    /// A lower bound on the time of the first key. It avoids a read when no key has expired.
    first_ms: u64,
    next: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Record {
    number: u64,
    stored_ms: u64,
    fingerprint: Fingerprint,
    result: Changed,
}

/// The result of looking up the key of a change.
pub(super) struct ChangeKey {
    key_hash: KeyHash,
    fingerprint: Fingerprint,
    /// The stored record, even if it has expired: reusing the key must delete the old expiry row.
    found: Option<Record>,
}

/// The stored result for a key.
pub(super) enum Stored {
    Same(Changed),
    /// The key belongs to a different request.
    Conflict,
}

impl ChangeKeys {
    /// Returns the number of keys that were ever stored.
    pub(super) fn total(&self) -> u64 {
        self.next
    }
}

impl ChangeKey {
    /// Looks up a user's key, if the request has one. `request` identifies the request, apart from its text.
    pub(super) fn find(
        view: &dyn View,
        username: &str,
        key: Option<&str>,
        request: &impl Encode,
    ) -> Result<Option<ChangeKey>, MachineError> {
        let Some(key) = key else {
            return Ok(None);
        };
        let key_hash = window::key_hash(username, key);
        let row = view.get(Table::State, &keys::change_key(&key_hash))?;
        let found = row
            .map(|row| codec::decode_record(RECORD_VERSION, &row))
            .transpose();
        Ok(Some(ChangeKey {
            key_hash,
            fingerprint: window::hash_of(&codec::encode(request)),
            found: found.map_err(|_| MachineError::Row("idempotency key"))?,
        }))
    }

    /// Returns the stored result, unless the key is new or has expired.
    pub(super) fn stored(&self, head: &Head) -> Option<Stored> {
        let record = self
            .found
            .filter(|found| is_live(head, found.number, found.stored_ms))?;
        Some(match record.fingerprint == self.fingerprint {
            true => Stored::Same(record.result),
            false => Stored::Conflict,
        })
    }

    pub(super) fn store(&self, rows: &mut Overlay<'_>, head: &mut Head, result: Changed) {
        if let Some(expired) = self.found {
            rows.delete(Table::State, keys::change_key_expiry(expired.number));
        }
        let record = Record {
            number: head.extension.change_keys.next,
            stored_ms: head.clock_ms,
            fingerprint: self.fingerprint,
            result,
        };
        let expiry = Expiry {
            timestamp_ms: head.clock_ms,
            key_hash: self.key_hash,
        };
        head.extension.change_keys.next += 1;
        rows.put(
            Table::State,
            keys::change_key(&self.key_hash),
            codec::encode_record(RECORD_VERSION, &record),
        );
        rows.put(
            Table::State,
            keys::change_key_expiry(record.number),
            expiry.encode(),
        );
    }
}

/// Deletes expired keys, oldest first. Runs at the end of each batch, which added `added` keys.
pub(super) fn delete_expired(
    rows: &mut Overlay<'_>,
    head: &mut Head,
    added: usize,
) -> Result<(), MachineError> {
    for _ in 0..window::delete_budget(added) {
        let ChangeKeys {
            first,
            first_ms,
            next,
        } = head.extension.change_keys;
        if first == next || is_live(head, first, first_ms) {
            break;
        }
        let key = keys::change_key_expiry(first);
        if let Some(row) = rows.get(Table::State, &key)? {
            let expiry = window::decode_expiry(&row)?;
            head.extension.change_keys.first_ms = expiry.timestamp_ms;
            if is_live(head, first, expiry.timestamp_ms) {
                break;
            }
            rows.delete(Table::State, keys::change_key(&expiry.key_hash));
            rows.delete(Table::State, key);
        }
        head.extension.change_keys.first += 1;
    }
    Ok(())
}

fn is_live(head: &Head, number: u64, stored_ms: u64) -> bool {
    head.clock_ms.saturating_sub(stored_ms) < KEY_AGE_MS_MAX
        && head.extension.change_keys.next.saturating_sub(number) <= KEY_MESSAGES_MAX
}
