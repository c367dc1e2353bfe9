//! The entry cache: the most recent entries of one group's log. This module does no I/O.
//!
//! Invariants:
//! - The cached entries are consecutive and end with the last entry of the log, or the cache is empty.
//! - An entry is never evicted before it is written. Any uncached entry can therefore be read from the
//!   database, and no queued write affects it.
//! - Written entries are evicted to stay within [`ENTRIES_MAX`], [`BYTES_MAX`] and the memory budget that all
//!   groups share.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::pool::{MemoryPool, MemoryReservation};
use crate::types::Entry;

/// The maximum number of cached entries: enough for the apply path and for followers that lag by a few
/// batches.
pub const ENTRIES_MAX: usize = 1_024;
/// The maximum payload bytes cached per group. It is small because many groups are open at once.
pub const BYTES_MAX: usize = 1 << 20;
/// The payload bytes that a group may cache even when the shared budget is exceeded: enough for the apply
/// path and for up-to-date followers.
const BYTES_MIN: usize = 16 << 10;

#[derive(Debug, Default)]
pub struct EntryCache {
    held: VecDeque<CachedEntry>,
    kept: MemoryReservation,
}

#[derive(Debug)]
struct CachedEntry {
    entry: Entry,
    /// The queue ticket of the write that stores this entry.
    ticket: u64,
}

impl EntryCache {
    /// Creates an empty cache that charges its memory to `pool`.
    pub fn of(pool: &Arc<MemoryPool>) -> Self {
        Self {
            held: VecDeque::new(),
            kept: MemoryReservation::of(pool),
        }
    }

    /// Returns the index of the first cached entry.
    pub fn first(&self) -> Option<u64> {
        Some(self.held.front()?.entry.log_id.index)
    }

    pub fn get(&self, index: u64) -> Option<&Entry> {
        let position = usize::try_from(index.checked_sub(self.first()?)?).ok()?;
        self.held.get(position).map(|held| &held.entry)
    }

    /// Caches the entries that were just queued with `ticket`. They must follow the last cached entry.
    pub fn append(&mut self, entries: Vec<Entry>, ticket: u64) {
        for entry in entries {
            self.kept.add(entry.payload.len());
            self.held.push_back(CachedEntry { entry, ticket });
        }
    }

    /// Replaces the cached entry that has the same index, if there is one.
    pub fn replace(&mut self, entry: Entry) {
        let index = entry.log_id.index;
        let found = self
            .held
            .binary_search_by_key(&index, |held| held.entry.log_id.index);
        if let Ok(position) = found {
            self.kept.add(entry.payload.len());
            let old = std::mem::replace(&mut self.held[position].entry, entry);
            self.kept.remove(old.payload.len());
        }
    }

    /// Removes the entries before `index`, which the log no longer contains.
    pub fn remove_before(&mut self, index: u64) {
        while self.first().is_some_and(|first| first < index) {
            let held = self.held.pop_front();
            self.kept
                .remove(held.map_or(0, |held| held.entry.payload.len()));
        }
    }

    /// Removes the entries after `index`.
    pub fn truncate_after(&mut self, index: u64) {
        while self
            .held
            .back()
            .is_some_and(|held| held.entry.log_id.index > index)
        {
            let held = self.held.pop_back();
            self.kept
                .remove(held.map_or(0, |held| held.entry.payload.len()));
        }
    }

    pub fn clear(&mut self) {
        self.held.clear();
        self.kept.clear();
    }

    /// Evicts the oldest entries while the cache exceeds its limits. Entries with a ticket above `written`
    /// are still queued and are never evicted.
    pub fn trim(&mut self, written: u64) {
        while let Some(front) = self.held.front() {
            let must_evict = self.kept.must_evict(BYTES_MAX, BYTES_MIN);
            let within = self.held.len() <= ENTRIES_MAX && !must_evict;
            if within || front.ticket > written {
                return;
            }
            self.kept.remove(front.entry.payload.len());
            self.held.pop_front();
        }
    }

    /// Returns the cached entries in `range`, with at most `bytes_max` bytes of payload in total. The first
    /// entry is returned regardless of its size.
    pub fn range(&self, range: Range<u64>, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.first() else {
            return Vec::new();
        };
        let position = |index: u64| {
            usize::try_from(index.saturating_sub(first))
                .map_or(self.held.len(), |position| position.min(self.held.len()))
        };
        let (start, end) = (position(range.start), position(range.end));
        let mut budget = Budget::new(bytes_max);
        self.held
            .range(start..end.max(start))
            .map(|held| &held.entry)
            .take_while(|entry| budget.admits(entry.payload.len()))
            .cloned()
            .collect()
    }
}

/// A byte limit for one read. It always admits the first item, so that a reader makes progress with any
/// limit.
#[derive(Debug)]
pub struct Budget {
    left: usize,
    first: bool,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            left: bytes_max,
            first: true,
        }
    }

    /// Charges `bytes` to the limit and returns whether the item fits. Stop calling after the first `false`.
    pub fn admits(&mut self, bytes: usize) -> bool {
        let admitted = self.first || bytes <= self.left;
        self.first = false;
        self.left = self.left.saturating_sub(bytes);
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    fn entries(range: Range<u64>, bytes: usize) -> Vec<Entry> {
        range
            .map(|index| Entry {
                log_id: LogId { term: 1, index },
                payload: vec![0; bytes].into(),
            })
            .collect()
    }

    fn indexes(found: &[Entry]) -> Vec<u64> {
        found.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn what_is_not_written_stays_whatever_the_bounds() {
        let mut entry_cache = EntryCache::default();
        entry_cache.append(entries(0..10, BYTES_MAX), 1);
        entry_cache.append(entries(10..12, BYTES_MAX), 2);
        entry_cache.trim(0);
        assert_eq!(entry_cache.first(), Some(0));
        entry_cache.trim(1);
        assert_eq!(entry_cache.first(), Some(10));
        entry_cache.trim(2);
        assert_eq!(entry_cache.first(), Some(11));
    }

    #[test]
    fn the_number_of_entries_is_bounded_too() {
        let mut entry_cache = EntryCache::default();
        entry_cache.append(entries(0..ENTRIES_MAX as u64 + 5, 0), 1);
        entry_cache.trim(1);
        assert_eq!(entry_cache.first(), Some(5));
    }

    #[test]
    fn an_index_that_comes_again_is_judged_by_its_own_write() {
        let mut entry_cache = EntryCache::default();
        entry_cache.append(entries(0..2, BYTES_MAX), 1);
        entry_cache.truncate_after(0);
        entry_cache.append(entries(1..3, BYTES_MAX), 3);
        entry_cache.trim(1);
        assert_eq!(entry_cache.first(), Some(1), "entry 1 is queued again");
    }

    #[test]
    fn a_range_is_cut_to_what_is_held_and_to_the_bytes() {
        let mut entry_cache = EntryCache::default();
        entry_cache.append(entries(5..10, 10), 1);
        assert_eq!(indexes(&entry_cache.range(0..100, 1_000)), [5, 6, 7, 8, 9]);
        assert_eq!(indexes(&entry_cache.range(6..9, 20)), [6, 7]);
        assert_eq!(indexes(&entry_cache.range(6..9, 0)), [6]);
        assert!(entry_cache.range(10..20, 100).is_empty());
        assert!(entry_cache.range(0..5, 100).is_empty());
        assert_eq!(entry_cache.get(9).map(|entry| entry.log_id.index), Some(9));
        assert!(entry_cache.get(4).is_none());
        assert!(entry_cache.get(10).is_none());
    }

    #[test]
    fn bytes_are_counted_through_every_change() {
        let mut entry_cache = EntryCache::default();
        entry_cache.append(entries(0..8, 3), 1);
        entry_cache.truncate_after(3);
        assert_eq!(entry_cache.kept.bytes(), 12);
        entry_cache.truncate_after(100);
        assert_eq!(entry_cache.kept.bytes(), 12);
        entry_cache.clear();
        assert_eq!(entry_cache.kept.bytes(), 0);
    }
}
