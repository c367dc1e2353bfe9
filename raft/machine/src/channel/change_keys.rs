//! The deduplication window for the idempotency keys of edits, reactions and transactions.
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
use super::ops::{Changed, StoredTransaction};
use super::window::{self, Expiry, Fingerprint, KEY_AGE_MS_MAX, KEY_MESSAGES_MAX};
use crate::{MachineError, Overlay, View, codec};

/// The version of a record also tells the type of its result.
const CHANGE_VERSION: u8 = 1;
const TRANSACTION_VERSION: u8 = 2;

/// The range of numbers that stored keys may have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct ChangeKeys {
    first: u64,
    /// A lower bound on the time of the first key. It avoids a read when no key has expired.
    first_ms: u64,
    next: u64,
}

/// The fields of a record that precede its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Record {
    number: u64,
    stored_ms: u64,
    fingerprint: Fingerprint,
}

enum StoredResult {
    Change(Changed),
    Transaction(StoredTransaction),
}

/// The result of looking up the key of a change.
pub(super) struct ChangeKey {
    key_hash: KeyHash,
    fingerprint: Fingerprint,
    /// The stored record, even if it has expired: reusing the key must delete the old expiry row.
    found: Option<(Record, StoredResult)>,
}

/// The stored result for a key.
pub(super) enum Stored<T> {
    Same(T),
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
        key.map(|key| Self::of(view, username, key, request))
            .transpose()
    }

    /// Like [`ChangeKey::find`], for a request that always has a key.
    pub(super) fn of(
        view: &dyn View,
        username: &str,
        key: &str,
        request: &impl Encode,
    ) -> Result<ChangeKey, MachineError> {
        let key_hash = window::key_hash(username, key);
        let row = view.get(Table::State, &keys::change_key(&key_hash))?;
        let found = row.map(|row| match row.first() {
            Some(&TRANSACTION_VERSION) => codec::decode_record(TRANSACTION_VERSION, &row)
                .map(|(record, result)| (record, StoredResult::Transaction(result))),
            _ => codec::decode_record(CHANGE_VERSION, &row)
                .map(|(record, result)| (record, StoredResult::Change(result))),
        });
        Ok(ChangeKey {
            key_hash,
            fingerprint: window::hash_of(&codec::encode(request)),
            found: found
                .transpose()
                .map_err(|_| MachineError::Row("idempotency key"))?,
        })
    }

    /// Returns the stored result of a change, unless the key is new or has expired.
    pub(super) fn stored(&self, head: &Head) -> Option<Stored<Changed>> {
        Some(match self.live_result(head)? {
            (true, StoredResult::Change(changed)) => Stored::Same(*changed),
            _ => Stored::Conflict,
        })
    }

    /// Like [`ChangeKey::stored`], for a transaction.
    pub(super) fn stored_transaction(&self, head: &Head) -> Option<Stored<StoredTransaction>> {
        Some(match self.live_result(head)? {
            (true, StoredResult::Transaction(result)) => Stored::Same(result.clone()),
            _ => Stored::Conflict,
        })
    }

    /// Also returns whether the result belongs to the same request. A rejected transaction wrote nothing, so
    /// another request may take its key.
    fn live_result(&self, head: &Head) -> Option<(bool, &StoredResult)> {
        let (record, result) = self.found.as_ref()?;
        let is_same = record.fingerprint == self.fingerprint;
        let is_free = !is_same && matches!(result, StoredResult::Transaction(Err(_)));
        (is_live(head, record.number, record.stored_ms) && !is_free).then_some((is_same, result))
    }

    pub(super) fn store(&self, rows: &mut Overlay<'_>, head: &mut Head, result: Changed) {
        self.write(rows, head, CHANGE_VERSION, &result);
    }

    pub(super) fn store_transaction(
        &self,
        rows: &mut Overlay<'_>,
        head: &mut Head,
        result: &StoredTransaction,
    ) {
        self.write(rows, head, TRANSACTION_VERSION, result);
    }

    fn write(&self, rows: &mut Overlay<'_>, head: &mut Head, version: u8, result: &impl Encode) {
        if let Some((replaced, _)) = &self.found {
            rows.delete(Table::State, keys::change_key_expiry(replaced.number));
        }
        let record = Record {
            number: head.extension.change_keys.next,
            stored_ms: head.clock_ms,
            fingerprint: self.fingerprint,
        };
        let expiry = Expiry {
            timestamp_ms: head.clock_ms,
            key_hash: self.key_hash,
        };
        head.extension.change_keys.next += 1;
        rows.put(
            Table::State,
            keys::change_key(&self.key_hash),
            codec::encode_record(version, &(record, result)),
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
