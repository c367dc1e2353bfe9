//! Reads single rows, row ranges and log entries from a snapshot.

use std::ops::{Bound, Range};

use bytes::Bytes;

use super::{Inner, Snapshot};
use crate::engine::{Family, Rows};
use crate::error::Error;
use crate::layout::Layout;
use crate::read::{self, Row};
use crate::types::{Entry, Order, Table};
use crate::{inline_rows, keys, records};

/// The size of the payloads at which a read ahead ends.
const READ_AHEAD_BYTES: usize = 64 << 10;

impl Snapshot {
    /// Returns the value of a row.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let inner = &*self.inner;
        let generation = match table {
            Table::State if inline_rows::is_inline(key) => {
                return Ok(inner.inline_rows.get(key).map(<[u8]>::to_vec));
            }
            Table::State => inner.layout.state_generation,
            Table::Index => inner.layout.index_generation(key),
        };
        inner.get(Family::Rows, &keys::row(inner.id, table, generation, key))
    }

    /// Returns up to `limit` rows between `from` and `to`, in the given key order.
    pub fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, Error> {
        let inner = &*self.inner;
        let inline = match table {
            Table::State => inner.inline_rows.range(from, to),
            Table::Index => &[],
        };
        let inline = inline.iter().map(|row| (**row).clone()).collect();
        let (core, view) = (inner.held.borrow_owner(), inner.held.borrow_dependent());
        let parts = read::key_ranges(inner.id, &inner.layout, table, from, to)
            .into_iter()
            .map(|(lower, upper)| core.engine.scan_at(view, Family::Rows, lower, upper));
        read::collect_rows(inline, parts.collect(), order, limit)
    }

    /// Returns the index from which all entries are stored as they were committed, so that they can be applied again.
    pub fn intact_from(&self) -> Result<u64, Error> {
        let fact = self
            .inner
            .get(Family::Facts, &keys::intact_from(self.inner.id))?;
        let bound = fact.map_or(Ok([0; 8]), <[u8; 8]>::try_from);
        let bound = bound
            .map_err(|_| Error::Read("the bound of the rewritten entries is damaged".into()))?;
        Ok(u64::from_le_bytes(bound).max(self.first_entry()))
    }

    /// Returns the applied entry at `index`, even if it is purged. Returns `None` if it is not stored.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, Error> {
        let inner = &*self.inner;
        let is_applied = inner.applied.is_some_and(|applied| index <= applied.index);
        let Some(generation) = inner.layout.log_generation(index).filter(|_| is_applied) else {
            return Ok(None);
        };
        let Some(record) = inner.get(Family::Log, &keys::entry(inner.id, generation, index))?
        else {
            return Ok(None);
        };
        let entry = records::decode_entry(index, record.into()).map_err(|detail| Error::Corrupt {
            group: inner.id,
            index,
            detail,
        });
        entry
            .map(Some)
            .inspect_err(|error| inner.held.borrow_owner().alarm.check(error))
    }

    /// Returns the indexes and payloads of the first few applied entries in `indexes`, in the given order. It stops at an
    /// error, which [`Snapshot::entry`] reports once that entry is needed.
    pub fn read_ahead(&self, indexes: Range<u64>, order: Order) -> Vec<(u64, Bytes)> {
        let (inner, mut found) = (&*self.inner, Vec::new());
        let (Some(applied), Some((generation, run_end))) =
            (inner.applied, inner.layout.log_run(indexes.start))
        else {
            return found;
        };
        let key = |index| keys::entry(inner.id, generation, index).to_vec();
        let end = indexes.end.min(applied.index.saturating_add(1));
        // Only one generation's entries are adjacent.
        if end > run_end {
            return found;
        }
        let (core, view) = (inner.held.borrow_owner(), inner.held.borrow_dependent());
        let mut rows = (core.engine).scan_at(view, Family::Log, key(indexes.start), key(end));
        match order {
            Order::Ascending => rows.seek_to_first(),
            Order::Descending => rows.seek_to_last(),
        }
        let mut bytes = 0;
        while let Ok(Some((key, record))) = rows.item()
            && let Some(index) = keys::entry_index(key)
            && let Ok(entry) = records::decode_entry(index, Bytes::copy_from_slice(record))
        {
            bytes += entry.payload.len();
            found.push((index, entry.payload));
            if bytes >= READ_AHEAD_BYTES {
                break;
            }
            rows.step(order == Order::Ascending);
        }
        found
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.inner.layout
    }

    /// Returns an iterator over a range of database keys.
    pub(crate) fn iterate(&self, family: Family, keys: Range<Vec<u8>>) -> Rows<'_> {
        let held = &self.inner.held;
        let (core, view) = (held.borrow_owner(), held.borrow_dependent());
        core.engine.iterate_at(view, family, keys.start, keys.end)
    }
}

impl Inner {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let core = self.held.borrow_owner();
        core.engine
            .get_at(self.held.borrow_dependent(), family, key)
    }
}
