//! Reads a group's log entries and rows.

use std::ops::{Bound, Range};
use std::sync::PoisonError;

use bytes::Bytes;

use crate::engine::{Family, Rows};
use crate::entry_cache::Budget;
use crate::error::Error;
use crate::group::{Group, QueuedState, Shared};
use crate::inline_rows;
use crate::keys;
use crate::layout::{self, Layout};
use crate::pool::CacheReservation;
use crate::records;
use crate::row_cache::CACHED_GROUP;
use crate::types::{Entry, GroupId, HeldData, Order, Table};

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

impl Group {
    /// Returns the unpurged log entries in `range`, in order, with at most `bytes_max` bytes of payload in
    /// total. The first entry is returned regardless of its size. Recent entries are served from the entry
    /// cache.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] if the log has a gap.
    pub fn entries(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        let shared = self.shared();
        shared.core.queue.check()?;
        let (from_disk, from_cache) = {
            let mem = shared.mem();
            let Some(held) = mem.held(range) else {
                return Ok(Vec::new());
            };
            let cache_first = mem.entry_cache.first().unwrap_or(u64::MAX).max(held.start);
            let from_cache = mem.entry_cache.range(cache_first..held.end, bytes_max);
            if cache_first == held.start {
                return Ok(from_cache);
            }
            // Create the iterator under the lock, so that it is consistent with the cache. Every uncached
            // entry is already written, and the iterator cannot see deletions that are queued later.
            let disk = held.start..held.end.min(cache_first);
            (shared.log_rows(&mem, disk), from_cache)
        };
        let (mut rows, disk) = from_disk;
        let mut budget = Budget::new(bytes_max);
        let mut found = Vec::new();
        rows.seek_to_first();
        for index in disk {
            let entry = shared.entry_at_iterator(&rows, index)?;
            if !budget.admits(entry.payload.len()) {
                return Ok(found);
            }
            found.push(entry);
            rows.step(true);
        }
        let more = from_cache
            .into_iter()
            .take_while(|entry| budget.admits(entry.payload.len()));
        found.extend(more);
        Ok(found)
    }

    /// Returns the entry at `index`, even if it is purged. Returns `None` if this replica never stored it or
    /// `index` is past the end of the log. An entry above the applied position may still be overwritten.
    pub fn history(&self, index: u64) -> Result<Option<Entry>, Error> {
        let shared = self.shared();
        shared.core.queue.check()?;
        shared.history(index)
    }

    /// Reports corruption that the caller detected at log `index`, or outside the log if `index` is 0.
    pub fn report_corruption(&self, index: u64, detail: impl Into<String>) -> Error {
        self.shared().corrupt(index, detail.into())
    }

    /// Returns an empty reservation for the rows that this group's state machine caches.
    #[must_use]
    pub fn cache_reservation(&self) -> CacheReservation {
        let core = &self.shared().core;
        CacheReservation::of(&core.cached_rows, &core.recent)
    }

    /// Returns the value of a row. Queued writes are not visible.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.shared().get(table, key)
    }

    /// Returns up to `limit` rows between `from` and `to`, in the given key order. Queued writes are not
    /// visible.
    pub fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, Error> {
        let shared = self.shared();
        shared.core.queue.check()?;
        shared.core.counters.record_read(shared.id);
        let (inline, parts) = {
            // Each iterator reads from an implicit snapshot, so the layout lock is needed only while
            // creating them.
            let layout = shared.layout.read().unwrap_or_else(PoisonError::into_inner);
            let inline = match table {
                Table::State => shared.inline_rows_in(from, to),
                Table::Index => Vec::new(),
            };
            let parts = key_ranges(shared.id, &layout, table, from, to)
                .into_iter()
                .map(|(lower, upper)| shared.core.engine.iterate(Family::Rows, lower, upper));
            (inline, parts.collect())
        };
        collect_rows(inline, parts, order, limit)
    }

    /// Describes the data that this replica already has, which a snapshot sender can omit. If the layout is
    /// fragmented, reports no data in order to get a full snapshot.
    pub fn have(&self) -> Result<HeldData, Error> {
        let shared = self.shared();
        let is_fragmented = shared
            .layout
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .is_fragmented();
        // Read the applied position before the rows. A concurrent apply can then only add index rows beyond
        // that position, and never leaves one missing.
        let Some(applied) = shared.applied().filter(|_| !is_fragmented) else {
            return Ok(HeldData::default());
        };
        let unbounded = Bound::Unbounded;
        let last = self.scan(Table::Index, unbounded, unbounded, Order::Descending, 1)?;
        Ok(HeldData {
            applied_index: Some(applied.index),
            index_after: last.into_iter().next().map(|(key, _)| key),
        })
    }
}

impl QueuedState {
    /// Returns the part of `range` that is in the unpurged log, if any.
    fn held(&self, range: Range<u64>) -> Option<Range<u64>> {
        let first = self
            .hard
            .meta
            .purged
            .map_or(0, |purged| purged.index.saturating_add(1))
            .max(self.hard.meta.layout.last_segment().first);
        let end = self.last?.index.saturating_add(1);
        let held = layout::held(range, first, end);
        (!held.is_empty()).then_some(held)
    }
}

impl Shared {
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.core.queue.check()?;
        self.core.counters.record_read(self.id);
        let layout = self.layout.read().unwrap_or_else(PoisonError::into_inner);
        if table == Table::State && inline_rows::is_inline(key) {
            return Ok(self.written().inline_rows.get(key).map(<[u8]>::to_vec));
        }
        let generation = match table {
            Table::State => layout.state_generation,
            Table::Index => layout.index_generation(key),
        };
        let key = keys::row(self.id, table, generation, key);
        let read = |key: &[u8]| self.core.engine.get(Family::Rows, key);
        match self.id == CACHED_GROUP {
            true => self.core.row_cache.get(key, read),
            false => read(&key),
        }
    }

    /// Returns the inline rows between `from` and `to`.
    fn inline_rows_in(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Vec<Row> {
        let written = self.written();
        let rows = written.inline_rows.range(from, to).iter();
        rows.map(|row| (**row).clone()).collect()
    }

    /// Returns an iterator over unpurged log entries, which are all in the last segment.
    fn log_rows(&self, mem: &QueuedState, range: Range<u64>) -> (Rows<'_>, Range<u64>) {
        let generation = mem.hard.meta.layout.last_segment().generation;
        let key = |index| keys::entry(self.id, generation, index).to_vec();
        let rows = self
            .core
            .engine
            .iterate(Family::Log, key(range.start), key(range.end));
        (rows, range)
    }

    /// Decodes the entry at the iterator's position, and checks that its index is `index`.
    fn entry_at_iterator(&self, rows: &Rows<'_>, index: u64) -> Result<Entry, Error> {
        match rows.item()? {
            Some((key, record)) if keys::entry_index(key) == Some(index) => {
                self.decode_entry(index, Bytes::copy_from_slice(record))
            }
            _ => Err(self.corrupt(index, "the entry is missing".into())),
        }
    }

    fn decode_entry(&self, index: u64, record: Bytes) -> Result<Entry, Error> {
        records::decode_entry(index, record).map_err(|detail| self.corrupt(index, detail))
    }

    fn corrupt(&self, index: u64, detail: String) -> Error {
        let error = Error::Corrupt {
            group: self.id,
            index,
            detail,
        };
        self.core.alarm.check(&error);
        error
    }
}

/// Returns up to `limit` rows from the inline rows and the iterators, which are all in ascending key order.
pub(crate) fn collect_rows(
    inline: Vec<Row>,
    mut parts: Vec<Rows<'_>>,
    order: Order,
    limit: usize,
) -> Result<Vec<Row>, Error> {
    let forward = match order {
        Order::Ascending => true,
        Order::Descending => {
            parts.reverse();
            false
        }
    };
    let mut found = Vec::new();
    if forward {
        found.extend(inline.iter().take(limit).cloned());
    }
    for mut rows in parts {
        if found.len() >= limit {
            break;
        }
        if forward {
            rows.seek_to_first();
        } else {
            rows.seek_to_last();
        }
        while found.len() < limit
            && let Some((key, value)) = rows.item()?
        {
            let key = keys::row_key(key).unwrap_or_default();
            found.push((key.to_vec(), value.to_vec()));
            rows.step(forward);
        }
    }
    if !forward {
        let missing = limit - found.len();
        found.extend(inline.into_iter().rev().take(missing));
    }
    Ok(found)
}

/// Returns the ranges of database keys that together cover a key range of `table`, in key order.
pub(crate) fn key_ranges(
    id: GroupId,
    layout: &Layout,
    table: Table,
    from: Bound<&[u8]>,
    to: Bound<&[u8]>,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let part = |generation, from, to| {
        let (lower, upper) = bounds(id, table, generation, from, to);
        (lower < upper).then_some((lower, upper))
    };
    if table == Table::State {
        // Skip the inline rows, which are stored in the hard state.
        let from = max_lower_bound(from, Bound::Included(inline_rows::END));
        return part(layout.state_generation, from, to)
            .into_iter()
            .collect();
    }
    let segments = layout.index.iter().enumerate();
    segments
        .filter_map(|(position, segment)| {
            let after = segment.after.as_deref();
            let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
            let end = layout
                .index_end(position)
                .map_or(Bound::Unbounded, Bound::Included);
            part(
                segment.generation,
                max_lower_bound(from, begin),
                min_upper_bound(to, end),
            )
        })
        .collect()
}

/// Converts row key bounds to a half-open range of database keys.
fn bounds(
    id: GroupId,
    table: Table,
    generation: u32,
    from: Bound<&[u8]>,
    to: Bound<&[u8]>,
) -> (Vec<u8>, Vec<u8>) {
    let row = |key| keys::row(id, table, generation, key);
    let lower = match from {
        Bound::Included(key) => row(key),
        Bound::Excluded(key) => keys::after(&row(key)),
        Bound::Unbounded => row(&[]),
    };
    let upper = match to {
        Bound::Included(key) => keys::after(&row(key)),
        Bound::Excluded(key) => row(key),
        Bound::Unbounded => keys::rows_end(id, table, generation),
    };
    (lower, upper)
}

/// Returns the tighter of two lower bounds.
fn max_lower_bound<'a>(a: Bound<&'a [u8]>, b: Bound<&'a [u8]>) -> Bound<&'a [u8]> {
    match (a, b) {
        (Bound::Unbounded, other) | (other, Bound::Unbounded) => other,
        (Bound::Included(x) | Bound::Excluded(x), Bound::Included(y) | Bound::Excluded(y)) => {
            let a_wins = x > y || (x == y && matches!(a, Bound::Excluded(_)));
            if a_wins { a } else { b }
        }
    }
}

/// Returns the tighter of two upper bounds.
fn min_upper_bound<'a>(a: Bound<&'a [u8]>, b: Bound<&'a [u8]>) -> Bound<&'a [u8]> {
    match (a, b) {
        (Bound::Unbounded, other) | (other, Bound::Unbounded) => other,
        (Bound::Included(x) | Bound::Excluded(x), Bound::Included(y) | Bound::Excluded(y)) => {
            let a_wins = x < y || (x == y && matches!(a, Bound::Excluded(_)));
            if a_wins { a } else { b }
        }
    }
}

impl Shared {
    /// Implements [`Group::history`].
    pub fn history(&self, index: u64) -> Result<Option<Entry>, Error> {
        {
            let mem = self.mem();
            if mem.last.is_none_or(|last| last.index < index) {
                return Ok(None);
            }
            if let Some(entry) = mem.entry_cache.get(index) {
                return Ok(Some(entry.clone()));
            }
        }
        let layout = self.layout.read().unwrap_or_else(PoisonError::into_inner);
        let Some(generation) = layout.log_generation(index) else {
            return Ok(None);
        };
        let key = keys::entry(self.id, generation, index);
        match self.core.engine.get(Family::Log, &key)? {
            None => Ok(None),
            Some(record) => self.decode_entry(index, record.into()).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Step;
    use crate::options::Options;
    use crate::store::Store;
    use crate::types::{GroupId, LogId};

    /// Corruption does not exit the test process.
    fn lasting(dir: &std::path::Path) -> Options {
        Options {
            on_fatal: std::sync::Arc::new(|_| ()),
            ..Options::new(dir, "test", 1)
        }
    }

    #[test]
    fn a_missing_or_unreadable_entry_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let id = GroupId(4);
        let open = || {
            let store = Store::open(lasting(dir.path())).unwrap();
            let group = store.group(id).unwrap();
            (store, group)
        };
        let (store, group) = open();
        let entries = (0..10).map(|index| Entry {
            log_id: LogId { term: 1, index },
            payload: Bytes::from_static(b"x"),
        });
        group.append(entries.collect(), Box::new(|_| ()));
        let (family, key) = (Family::Log, |index| keys::entry(id, 0, index).to_vec());
        drop((group, store));
        let (store, group) = open();
        let damage = [
            Step::Delete {
                family,
                key: key(5),
            },
            Step::Put {
                family,
                key: key(7),
                value: vec![9; 20],
            },
        ];
        group.shared().core.engine.write_steps(&damage).unwrap();
        let index_of = |result| match result {
            Err(Error::Corrupt { group, index, .. }) => (group, index),
            other => panic!("{other:?}"),
        };
        assert_eq!(index_of(group.entries(0..10, 1_000)), (id, 5));
        assert_eq!(index_of(group.entries(6..10, 1_000)), (id, 7));
        assert_eq!(group.entries(0..5, 1_000).unwrap().len(), 5);
        assert_eq!(group.history(5).unwrap(), None);
        drop((group, store));
    }

    #[test]
    fn a_log_that_ends_before_what_was_applied_is_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Options::new(dir.path(), "test", 1)).unwrap();
        let group = store.group(GroupId(4)).unwrap();
        let applied = LogId { term: 1, index: 3 };
        group.apply(applied, Vec::new(), Default::default(), Box::new(|_| ()));
        drop((group, store));
        let store = Store::open(lasting(dir.path())).unwrap();
        let refused = store.group(GroupId(4)).err().unwrap();
        assert!(
            matches!(refused, Error::Corrupt { index: 3, .. }),
            "{refused}"
        );
    }

    #[test]
    fn the_narrower_bound_wins() {
        let (a, b) = (&b"a"[..], &b"b"[..]);
        assert_eq!(
            max_lower_bound(Bound::Unbounded, Bound::Excluded(a)),
            Bound::Excluded(a)
        );
        assert_eq!(
            max_lower_bound(Bound::Included(a), Bound::Excluded(a)),
            Bound::Excluded(a)
        );
        assert_eq!(
            max_lower_bound(Bound::Included(b), Bound::Excluded(a)),
            Bound::Included(b)
        );
        assert_eq!(
            min_upper_bound(Bound::Included(b), Bound::Excluded(a)),
            Bound::Excluded(a)
        );
        assert_eq!(
            min_upper_bound(Bound::Excluded(a), Bound::Included(a)),
            Bound::Excluded(a)
        );
        assert_eq!(
            min_upper_bound(Bound::Included(a), Bound::Unbounded),
            Bound::Included(a)
        );
    }
}
