//! The stored results of transactions, by idempotency key.
//!
//! They have the limits of the other keys (`window.rs`): a day, and 100,000 further results. Every transaction
//! stores one, and RocksDB's cost per row bounds their rate. So all results of a batch share one expiry row.
//!
//! Invariant: between batches, each record is in exactly one expiry row, at the offset that its number gives.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::{ROW_VERSION, decode};
use crate::channel::keys::{self, KeyHash};
use crate::channel::ops::StoredTransaction;
use crate::channel::window::{self, Fingerprint, KEY_AGE_MS_MAX, KEY_MESSAGES_MAX};
use crate::channel::{Head, State};
use crate::{MachineError, Overlay, View, codec};

/// The range of numbers that stored results may have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::channel) struct Results {
    first: u64,
    /// A lower bound on the time of the first result. It avoids a read when none has expired.
    first_ms: u64,
    /// The number of the first result of the next or current batch.
    next: u64,
}

#[derive(Encode, Decode)]
struct Record {
    number: u64,
    stored_ms: u64,
    fingerprint: Fingerprint,
    result: StoredTransaction,
}

/// The keys of consecutive results. A key that was used again since is `None`.
pub(in crate::channel) type ResultKeys = Vec<Option<KeyHash>>;

/// The result of looking up the key of a transaction.
pub(in crate::channel) struct ResultKey {
    key_hash: KeyHash,
    fingerprint: Fingerprint,
    /// The stored record, even if it has expired: reusing the key must remove it from its expiry row.
    found: Option<Record>,
}

pub(in crate::channel) enum Stored<'a> {
    Same(&'a StoredTransaction),
    /// The key belongs to a different transaction.
    Conflict,
}

impl ResultKey {
    /// Looks up a user's key. `request` identifies the transaction.
    pub(in crate::channel) fn find(
        view: &dyn View,
        username: &str,
        key: &str,
        request: &impl Encode,
    ) -> Result<ResultKey, MachineError> {
        let key_hash = window::key_hash(username, key);
        let row = view.get(Table::State, &keys::result(&key_hash))?;
        Ok(ResultKey {
            key_hash,
            fingerprint: window::hash_of(&codec::encode(request)),
            found: row.map(|row| decode(&row)).transpose()?,
        })
    }

    /// Returns the stored result, unless the key is new or has expired. A rejected transaction wrote nothing, so
    /// another one may take its key.
    pub(in crate::channel) fn stored(&self, head: &Head) -> Option<Stored<'_>> {
        let record = self
            .found
            .as_ref()
            .filter(|it| is_live(head, it.number, it.stored_ms))?;
        match record.fingerprint == self.fingerprint {
            true => Some(Stored::Same(&record.result)),
            false => record.result.is_ok().then_some(Stored::Conflict),
        }
    }

    pub(in crate::channel) fn store(
        self,
        state: &mut State<'_, '_>,
        result: StoredTransaction,
    ) -> Result<StoredTransaction, MachineError> {
        if let Some(replaced) = self.found {
            unlist(state, replaced.number)?;
        }
        let record = Record {
            number: state.head.results.next + state.batch.result_keys.len() as u64,
            stored_ms: state.head.clock_ms,
            fingerprint: self.fingerprint,
            result,
        };
        let row = codec::encode_record(ROW_VERSION, &record);
        state
            .rows
            .put(Table::State, keys::result(&self.key_hash), row);
        state.batch.result_keys.push(Some(self.key_hash));
        Ok(record.result)
    }
}

/// Removes a result from its expiry row, which would otherwise delete the newer result of the same key.
fn unlist(state: &mut State<'_, '_>, number: u64) -> Result<(), MachineError> {
    let damaged = || MachineError::Row("transaction result");
    let clear = |keys: &mut ResultKeys, first: u64| {
        let offset = usize::try_from(number.checked_sub(first)?).ok()?;
        keys.get_mut(offset)?.take()
    };
    if number >= state.head.results.next {
        clear(&mut state.batch.result_keys, state.head.results.next).ok_or_else(damaged)?;
        return Ok(());
    }
    let (from, to) = (
        keys::result_expiry(state.head.results.first),
        keys::result_expiry(number),
    );
    let (from, to) = (Bound::Included(&*from), Bound::Included(&*to));
    let mut found = state
        .rows
        .scan(Table::State, from, to, Order::Descending, 1)?;
    let (key, row) = found.pop().ok_or_else(damaged)?;
    let mut row: (u64, ResultKeys) = decode(&row)?;
    let first = keys::parse_seq(&key).ok_or_else(damaged)?;
    clear(&mut row.1, first).ok_or_else(damaged)?;
    state
        .rows
        .put(Table::State, key, codec::encode_record(ROW_VERSION, &row));
    Ok(())
}

/// Writes the expiry row of a batch, and deletes the oldest results if they have expired.
pub(in crate::channel) fn finish_batch(
    rows: &mut Overlay<'_>,
    head: &mut Head,
    added: &ResultKeys,
) -> Result<(), MachineError> {
    if !added.is_empty() {
        let row = codec::encode_record(ROW_VERSION, &(head.clock_ms, added));
        rows.put(Table::State, keys::result_expiry(head.results.next), row);
        head.results.next += added.len() as u64;
    }
    let mut budget = window::delete_budget(added.len());
    while budget > 0 {
        let Results {
            first,
            first_ms,
            next,
        } = head.results;
        if first == next || is_live(head, first, first_ms) {
            break;
        }
        let row = rows.get(Table::State, &keys::result_expiry(first))?;
        let row = row.ok_or(MachineError::Row("transaction result"))?;
        let (stored_ms, listed): (u64, ResultKeys) = decode(&row)?;
        let end = first + listed.len() as u64;
        head.results.first_ms = stored_ms;
        if is_live(head, end.saturating_sub(1), stored_ms) {
            break;
        }
        for key_hash in listed.iter().flatten() {
            rows.delete(Table::State, keys::result(key_hash));
        }
        rows.delete(Table::State, keys::result_expiry(first));
        head.results.first = end;
        budget = budget.saturating_sub(listed.len());
    }
    Ok(())
}

fn is_live(head: &Head, number: u64, stored_ms: u64) -> bool {
    head.clock_ms.saturating_sub(stored_ms) < KEY_AGE_MS_MAX
        && head.results.next.saturating_sub(number) <= KEY_MESSAGES_MAX
}
