//! Maps the hash of an idempotency key to the blocks that may hold it.
//!
//! The keys of the newest *span* of 1,024 messages are indexed in memory, from their blocks. The first key of a later
//! span merges them into the rows of their *generation* of 32,768 messages. A generation has one row per bucket, and
//! its rows are deleted together.
//!
//! ```text
//! entry   bucket (5 bits) | more bits of the key hash (37) | the block's number within its generation (11)
//! bucket  version u8 | entries without their bucket, 6 bytes BE each, ascending
//! ```
//!
//! Invariants:
//! - Every key in a block has an entry. An entry in a bucket may outlive its key.
//! - Memory holds only copies, so dropping them changes no result and no row.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hint::black_box;
use std::ops::{Bound, RangeInclusive};

use accord_types::{Order, Table};

use super::block::{BLOCK_MESSAGES, Block};
use crate::channel::keys::{self, KeyHash};
use crate::{MachineError, Overlay, View};

/// A longer span would make merges rarer, but an open channel larger and its first lookup slower.
const SPAN_BLOCKS: u64 = 1_024 / BLOCK_MESSAGES;
/// A lookup reads one bucket of each generation, and a merge rewrites one generation. With this size, the window has
/// at most five generations.
const GENERATION_BLOCKS: u64 = 32_768 / BLOCK_MESSAGES;
const BLOCK_BITS: u32 = GENERATION_BLOCKS.ilog2();
/// With 42 bits, a client cannot compute many keys with the same prefix, which would each cost a read.
const PREFIX_BITS: u32 = 42;
/// The bits of an entry above these bytes select its bucket. A full bucket has about 6 KiB.
const ENTRY_BYTES: usize = 6;
const ENTRY_BITS: u32 = 48;
/// After two interpolations, an entry of a full bucket is rarely further from its estimated position than this.
const NEAR_ENTRIES: usize = 8;
const BUCKET_VERSION: u8 = 1;
/// The time for which buckets stay cached after a merge. A channel with fewer than 100 messages per second reads them
/// for each batch, and leaves the memory to busier ones.
const CACHED_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Index {
    /// The sorted entries of the newest span, or `None` until a command needs them.
    newest: Option<Vec<u64>>,
    /// Bucket rows by bucket and generation. A row that does not exist has no entries here.
    cache: BTreeMap<(u8, u64), Vec<u8>>,
    /// The channel's clock at the last merge.
    merged_ms: Option<u64>,
}

impl Index {
    /// Calls `check` with each block that may hold the key, until it returns a value. `blocks` ends with the newest
    /// block.
    pub(super) fn find<T>(
        &mut self,
        view: &dyn View,
        blocks: RangeInclusive<u64>,
        key_hash: &KeyHash,
        check: impl Fn(u64) -> Result<Option<T>, MachineError>,
    ) -> Result<Option<T>, MachineError> {
        let (first, last) = blocks.into_inner();
        let lowest = entry(key_hash, 0);
        let check_all = |generation, entries: &mut dyn Iterator<Item = u64>| {
            let matching = entries.take_while(|entry| entry >> BLOCK_BITS == lowest >> BLOCK_BITS);
            matching
                .map(|entry| generation * GENERATION_BLOCKS + entry % GENERATION_BLOCKS)
                .find_map(|block| check(block).transpose())
        };
        let newest = self.newest_span(view, last)?;
        let rest = &newest[newest.partition_point(|entry| *entry < lowest)..];
        if let Some(found) = check_all(generation_of(last), &mut rest.iter().copied()) {
            return found.map(Some);
        }
        let merged_end = last - last % SPAN_BLOCKS;
        if first >= merged_end {
            return Ok(None);
        }
        let bucket = bucket_of(lowest);
        let (oldest, newest) = (generation_of(first), generation_of(merged_end - 1));
        let wanted = (bucket, oldest)..=(bucket, newest);
        // These loads do not depend on each other, so the processor waits for memory once for all generations.
        let touch = |row: &Vec<u8>| black_box(row[expected(lowest, row.len())]);
        let cached = self.cache.range(wanted.clone()).fold(0, |count, (_, row)| {
            touch(row);
            count + 1
        });
        if cached <= newest - oldest {
            (oldest..=newest).try_for_each(|it| self.bucket(view, it, bucket).map(drop))?;
        }
        for (&(_, generation), row) in self.cache.range(wanted).rev() {
            let entries = entries_of(row);
            let rest = &entries[count_below(entries, lowest)..];
            let mut rest = rest.iter().map(|stored| decode_entry(bucket, *stored));
            if let Some(found) = check_all(generation, &mut rest) {
                return found.map(Some);
            }
        }
        Ok(None)
    }

    /// Adds a key that is about to be appended to `block`. `last` is the newest block so far.
    pub(super) fn add(
        &mut self,
        overlay: &mut Overlay<'_>,
        last: Option<u64>,
        block: u64,
        key_hash: &KeyHash,
        clock_ms: u64,
    ) -> Result<(), MachineError> {
        let newest = match last {
            None => self.newest.insert(Vec::new()),
            Some(last) if is_same_span(last, block) => self.newest_span(overlay, last)?,
            Some(last) => {
                let mut entries = std::mem::take(self.newest_span(overlay, last)?);
                self.merge(overlay, generation_of(last), &entries)?;
                self.merged_ms = Some(clock_ms);
                entries.clear();
                self.newest.insert(entries)
            }
        };
        insert(newest, entry(key_hash, block));
        Ok(())
    }

    /// Follows the removal of keys from the block `number`, of which `rest` remains. `last` is the newest block.
    pub(super) fn shrink_block(&mut self, last: u64, number: u64, rest: Option<&Block>) {
        if let Some(newest) = self.newest.as_mut().filter(|_| is_same_span(last, number)) {
            newest.retain(|entry| entry % GENERATION_BLOCKS != number % GENERATION_BLOCKS);
            for (key_hash, _) in rest.into_iter().flat_map(Block::records) {
                insert(newest, entry(&key_hash, number));
            }
        }
    }

    /// Deletes the buckets of a generation that has no blocks any more.
    pub(super) fn delete_generation(
        &mut self,
        overlay: &mut Overlay<'_>,
        generation: u64,
    ) -> Result<(), MachineError> {
        let [from, to] = [0, u8::MAX].map(|bucket| keys::key_bucket(generation, bucket));
        let (from, to) = (Bound::Included(&*from), Bound::Included(&*to));
        for (key, _) in overlay.scan(Table::State, from, to, Order::Ascending, usize::MAX)? {
            overlay.delete(Table::State, key);
        }
        self.cache.retain(|(_, cached), _| *cached != generation);
        Ok(())
    }

    /// Drops the cache unless the channel is busy.
    pub(super) fn finish_batch(&mut self, clock_ms: u64) {
        let is_recent = |merged_ms| clock_ms.saturating_sub(merged_ms) <= CACHED_MS_MAX;
        if !self.merged_ms.is_some_and(is_recent) {
            self.drop_cache();
        }
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.cache.values().map(Vec::capacity).sum()
    }

    pub(super) fn drop_cache(&mut self) {
        self.cache.clear();
    }

    /// Returns the entries of the span of the newest block, `last`.
    fn newest_span(&mut self, view: &dyn View, last: u64) -> Result<&mut Vec<u64>, MachineError> {
        if self.newest.is_none() {
            let [from, to] = [last - last % SPAN_BLOCKS, last].map(keys::key_block);
            let (from, to) = (Bound::Included(&from[..]), Bound::Included(&to[..]));
            let mut entries = Vec::new();
            for (key, row) in view.scan(Table::State, from, to, Order::Ascending, usize::MAX)? {
                let block = Block::decode(&key, row)?;
                entries.extend(block.records().map(|(hash, _)| entry(&hash, block.number)));
            }
            entries.sort_unstable();
            self.newest = Some(entries);
        }
        Ok(self.newest.get_or_insert_default())
    }

    fn bucket(
        &mut self,
        view: &dyn View,
        generation: u64,
        bucket: u8,
    ) -> Result<&mut Vec<u8>, MachineError> {
        match self.cache.entry((bucket, generation)) {
            Entry::Occupied(cached) => Ok(cached.into_mut()),
            Entry::Vacant(vacant) => {
                let row = view.get(Table::State, &keys::key_bucket(generation, bucket))?;
                let row = row.unwrap_or_else(|| vec![BUCKET_VERSION]);
                match row.first() == Some(&BUCKET_VERSION) && row.len() % ENTRY_BYTES == 1 {
                    true => Ok(vacant.insert(row)),
                    false => Err(MachineError::Row("index of idempotency keys")),
                }
            }
        }
    }

    /// Merges sorted entries into the buckets of their generation.
    fn merge(
        &mut self,
        overlay: &mut Overlay<'_>,
        generation: u64,
        entries: &[u64],
    ) -> Result<(), MachineError> {
        for added in entries.chunk_by(|one, other| bucket_of(*one) == bucket_of(*other)) {
            let bucket = bucket_of(added[0]);
            let row = self.bucket(overlay, generation, bucket)?;
            let mut merged = Vec::with_capacity(row.len() + added.len() * ENTRY_BYTES);
            merged.push(BUCKET_VERSION);
            let mut rest = entries_of(row);
            for entry in added {
                let lower;
                (lower, rest) = rest.split_at(count_below(rest, *entry));
                merged.extend_from_slice(lower.as_flattened());
                merged.extend_from_slice(&entry.to_be_bytes()[8 - ENTRY_BYTES..]);
            }
            merged.extend_from_slice(rest.as_flattened());
            *row = merged.clone();
            overlay.put(Table::State, keys::key_bucket(generation, bucket), merged);
        }
        Ok(())
    }
}

pub(super) fn generation_of(block: u64) -> u64 {
    block / GENERATION_BLOCKS
}

fn is_same_span(block: u64, other: u64) -> bool {
    block / SPAN_BLOCKS == other / SPAN_BLOCKS
}

fn entry(key_hash: &KeyHash, block: u64) -> u64 {
    let start = u64::from_be_bytes(*key_hash.first_chunk().expect("8 of 16 bytes"));
    ((start >> (u64::BITS - PREFIX_BITS)) << BLOCK_BITS) | (block % GENERATION_BLOCKS)
}

fn insert(sorted: &mut Vec<u64>, entry: u64) {
    sorted.insert(sorted.partition_point(|other| *other < entry), entry);
}

fn bucket_of(entry: u64) -> u8 {
    entry.to_be_bytes()[1]
}

fn entries_of(row: &[u8]) -> &[[u8; ENTRY_BYTES]] {
    row[1..].as_chunks().0
}

fn decode_entry(bucket: u8, [a, b, c, d, e, f]: [u8; ENTRY_BYTES]) -> u64 {
    u64::from_be_bytes([0, bucket, a, b, c, d, e, f])
}

/// Returns the position of an entry among `count` evenly spread ones of its bucket. It is below a positive `count`.
fn expected(entry: u64, count: usize) -> usize {
    let position = (u128::from(entry % (1 << ENTRY_BITS)) * count as u128) >> ENTRY_BITS;
    usize::try_from(position).expect("the position is at most `count`")
}

/// Returns the number of stored entries below `entry`, which belongs to their bucket.
///
/// A busy channel's buckets do not fit into the processor's cache, so a binary search would wait for memory at most of
/// its steps. Hashes are uniform, so two interpolations find the right cache line instead.
fn count_below(stored: &[[u8; ENTRY_BYTES]], entry: u64) -> usize {
    let (wanted, Some(last)) = (entry % (1 << ENTRY_BITS), stored.len().checked_sub(1)) else {
        return 0;
    };
    let is_below = |other: &[u8; ENTRY_BYTES]| decode_entry(0, *other) < wanted;
    let first = expected(wanted, stored.len());
    let second = (2 * first).saturating_sub(expected(decode_entry(0, stored[first]), stored.len()));
    let near = second.min(last).saturating_sub(NEAR_ENTRIES)..last.min(second + NEAR_ENTRIES);
    // A client can choose keys whose hashes are not uniform.
    let range = match (is_below(&stored[near.start]), is_below(&stored[near.end])) {
        (false, _) => 0..near.start,
        (true, false) => near,
        (true, true) => near.end..stored.len(),
    };
    range.start + stored[range].partition_point(is_below)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn interpolation_finds_what_a_binary_search_does(
            mut entries in prop::collection::vec(0..1_u64 << ENTRY_BITS, 0..300),
            skew in 0..ENTRY_BITS,
            mut wanted in prop::collection::vec(0..1_u64 << ENTRY_BITS, 10),
        ) {
            entries.iter_mut().step_by(2).for_each(|entry| *entry >>= skew);
            entries.sort_unstable();
            let encode = |entry: &u64| *entry.to_be_bytes().last_chunk::<ENTRY_BYTES>().unwrap();
            let stored: Vec<_> = entries.iter().map(encode).collect();
            wanted.extend(entries.iter().chain(&[0, (1 << ENTRY_BITS) - 1]));
            for wanted in wanted {
                let below = entries.partition_point(|entry| *entry < wanted);
                prop_assert_eq!(count_below(&stored, wanted | (31 << ENTRY_BITS)), below);
            }
        }
    }
}
