//! A channel's key-value state (docs/adr/0044).
//!
//! Each key has a *version row*, which is small and answers conditions, quotas and replays. It also holds a small
//! value. A larger one has its own *value row*. A deleted key keeps its version row as a tombstone, so that a replay
//! can report the deletion.
//!
//! Invariants:
//! - [`Totals`] counts exactly the rows that exist.
//! - Every deletion after [`Totals::forgotten_at`] has a tombstone, unless its key was written again.
//! - No read needs a value from the log, so erasure can blank every applied transaction.

mod read;
pub(super) mod results;
#[cfg(test)]
mod tests;
mod transaction;

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

pub use read::{StateEntry, StateSnapshot};
pub use transaction::{InvalidTransaction, StateRejection, StateWrite, Transaction};

use super::keys;
use crate::{MachineError, Overlay, Pos, Row, Text, View, codec};

/// The maximum size of a key.
pub const STATE_KEY_BYTES_MAX: usize = 256;
/// The maximum number of different keys that a transaction names.
pub const TRANSACTION_KEYS_MAX: usize = 128;
/// The maximum size of a transaction's values. With its keys and its message, it then fits into one part.
pub const TRANSACTION_BYTES_MAX: usize = 512 << 10;
/// The limits of a channel's state. Every snapshot of a replica and every new subscriber copies all of it.
pub const STATE_KEYS_MAX: u32 = 10_000;
pub const STATE_BYTES_MAX: u64 = 8 << 20;
/// The number of deletions that are always remembered. The older ones are dropped at twice this number.
pub const TOMBSTONES_KEPT: u32 = 1_024;

/// The maximum size of a value in a version row. One row is cheaper to write than two, but replays scan all of them.
const INLINE_BYTES_MAX: usize = 256;

const ROW_VERSION: u8 = 1;

/// The part of the head that describes the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Totals {
    /// The position of the last state change.
    pub(super) changed_at: Pos,
    /// The position of the last deletion whose tombstone was dropped.
    forgotten_at: Pos,
    keys: u32,
    /// The size of all keys and their values.
    pub(super) bytes: u64,
    tombstones: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct VersionRow {
    /// The position of the key's last change.
    version: Pos,
    value: Place,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
enum Place {
    Deleted,
    Inline(Text),
    /// The value is in the value row, and has this size.
    Separate(u64),
}

impl Place {
    fn of(value: Option<&Text>) -> Place {
        match value {
            None => Place::Deleted,
            Some(value) if value.as_bytes().len() <= INLINE_BYTES_MAX => {
                Place::Inline(value.clone())
            }
            Some(value) => Place::Separate(value.as_bytes().len() as u64),
        }
    }

    /// Returns the size of the value, unless the key is deleted.
    fn bytes(&self) -> Option<u64> {
        match self {
            Place::Deleted => None,
            Place::Inline(value) => Some(value.as_bytes().len() as u64),
            Place::Separate(bytes) => Some(*bytes),
        }
    }

    /// Returns the value of `key`, unless it is deleted.
    fn read(self, view: &dyn View, key: &str) -> Result<Option<Text>, MachineError> {
        match self {
            Place::Deleted => Ok(None),
            Place::Inline(value) => Ok(Some(value)),
            Place::Separate(_) => {
                let row = view.get(Table::State, &keys::state_value(key))?;
                decode(&row.ok_or(MachineError::Row("state"))?).map(Some)
            }
        }
    }
}

impl VersionRow {
    fn find(view: &dyn View, key: &str) -> Result<Option<VersionRow>, MachineError> {
        let row = view.get(Table::State, &keys::state_version(key))?;
        row.map(|row| decode(&row)).transpose()
    }
}

fn decode<T: Decode<()>>(row: &[u8]) -> Result<T, MachineError> {
    codec::decode_record(ROW_VERSION, row).map_err(|_| MachineError::Row("state"))
}

/// Returns the version rows of the keys that start with `prefix`, in key order.
fn scan(view: &dyn View, prefix: &str) -> Result<Vec<Row>, MachineError> {
    let from = keys::state_version(prefix);
    // 0xff never occurs in UTF-8.
    let to = [&from[..], &[0xff]].concat();
    let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
    let limit = (STATE_KEYS_MAX + 2 * TOMBSTONES_KEPT) as usize + TRANSACTION_KEYS_MAX;
    Ok(view.scan(Table::State, from, to, Order::Ascending, limit)?)
}

/// Returns the state key in the key of a version row.
fn key_of(row_key: &[u8]) -> Result<&str, MachineError> {
    keys::parse_state_key(row_key).ok_or(MachineError::Row("state"))
}

/// Drops the oldest tombstones if there are too many.
fn drop_tombstones(rows: &mut Overlay<'_>, totals: &mut Totals) -> Result<(), MachineError> {
    if totals.tombstones < 2 * TOMBSTONES_KEPT {
        return Ok(());
    }
    let mut tombstones = Vec::new();
    for (key, row) in scan(rows, "")? {
        let row: VersionRow = decode(&row)?;
        if row.value == Place::Deleted {
            tombstones.push((row.version, key));
        }
    }
    tombstones.sort_unstable();
    tombstones.truncate(tombstones.len().saturating_sub(TOMBSTONES_KEPT as usize));
    for (version, key) in tombstones {
        rows.delete(Table::State, key);
        totals.forgotten_at = version;
    }
    totals.tombstones = TOMBSTONES_KEPT;
    Ok(())
}
