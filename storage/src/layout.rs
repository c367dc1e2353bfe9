//! Maps a group's log indexes and row keys to generations. This module does no I/O.
//!
//! Every key of a row or log entry includes a *generation* number. A snapshot is staged under a new
//! generation alongside the live data, and one layout update then switches to it atomically.
//!
//! The log is a list of segments, each stored under one generation. Segment `i` holds the entries from its
//! `first` index up to, but excluding, the `first` index of segment `i + 1`. The index table is partitioned
//! by key in the same way: segment `i` holds the keys greater than its `after`, up to and including the
//! `after` of segment `i + 1`.
//!
//! Invariants:
//! - The entries before the first log segment are deleted. Its `first` index is the *floor*.
//! - Both lists are non-empty and strictly ascending.
//! - The first index segment has no lower bound.
//! - All entries above the purge mark are in the last log segment.
//! - A generation is never reused.

use std::ops::Range;

/// The number of segments above which a replica requests a full snapshot, which resets the list to one
/// segment.
pub const SEGMENTS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub first: u64,
    pub generation: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexSegment {
    /// The exclusive lower bound on the segment's keys.
    pub after: Option<Vec<u8>>,
    pub generation: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub log: Vec<Segment>,
    pub index: Vec<IndexSegment>,
    pub state_generation: u32,
    /// The next generation to allocate. Any lower one may have been used.
    pub next_generation: u32,
}

/// The range of snapshot data staged under one generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staged {
    pub generation: u32,
    /// The first staged log index.
    pub first: u64,
    /// The last staged log index.
    pub last: u64,
    /// The exclusive lower bound on the keys of the staged index rows.
    pub index_after: Option<Vec<u8>>,
    /// Whether the staged entries replace the whole log, including the entries before `first`.
    pub replaces_log: bool,
}

/// A range of data that the layout no longer references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Garbage {
    /// The entries of `generation` in `first..end`, or in `first..` if `end` is `None`.
    Log {
        generation: u32,
        first: u64,
        end: Option<u64>,
    },
    /// The index rows of `generation` with keys greater than `after`.
    Index {
        generation: u32,
        after: Option<Vec<u8>>,
    },
    /// All state rows of `generation`.
    State { generation: u32 },
}

impl Default for Layout {
    fn default() -> Self {
        Self::at_generation(0)
    }
}

impl Layout {
    /// Returns the layout of an empty group that has used all generations below `generation`.
    pub fn at_generation(generation: u32) -> Self {
        Self {
            log: vec![Segment {
                first: 0,
                generation,
            }],
            index: vec![IndexSegment {
                after: None,
                generation,
            }],
            state_generation: generation,
            next_generation: generation.saturating_add(1),
        }
    }

    /// Returns the first index of the local log, including purged entries.
    pub fn first(&self) -> u64 {
        self.log.first().map_or(0, |segment| segment.first)
    }

    /// Returns the segment that receives appends.
    pub fn last_segment(&self) -> &Segment {
        self.log.last().expect("the list is never empty")
    }

    /// Returns the generation of entry `index`, or `None` if `index` precedes the first segment.
    pub fn log_generation(&self, index: u64) -> Option<u32> {
        Some(self.log_run(index)?.0)
    }

    /// Returns the generation of entry `index` and the exclusive end of its segment.
    pub fn log_run(&self, index: u64) -> Option<(u32, u64)> {
        let after = self.log.partition_point(|segment| segment.first <= index);
        let end = self.log.get(after).map_or(u64::MAX, |next| next.first);
        Some((self.log.get(after.checked_sub(1)?)?.generation, end))
    }

    /// Returns the generation of the index row `key`.
    pub fn index_generation(&self, key: &[u8]) -> u32 {
        let after = self
            .index
            .partition_point(|segment| segment.after.as_deref().is_none_or(|after| after < key));
        self.index[after.saturating_sub(1)].generation
    }

    /// Returns the inclusive upper bound of the index segment at `position`, or `None` for the last segment.
    pub fn index_end(&self, position: usize) -> Option<&[u8]> {
        self.index.get(position + 1)?.after.as_deref()
    }

    /// Returns whether there are so many segments that the replica should request a full snapshot.
    pub fn is_fragmented(&self) -> bool {
        self.log.len() > SEGMENTS_MAX || self.index.len() > SEGMENTS_MAX
    }

    /// Makes the log start at `first`. The log must be empty and never purged.
    pub fn restart_log(&mut self, first: u64) {
        let generation = self.last_segment().generation;
        self.log = vec![Segment { first, generation }];
    }

    /// Makes the log start at `first`, unless it starts later already.
    pub fn raise_first(&mut self, first: u64) {
        let at_or_below = self.log.partition_point(|segment| segment.first <= first);
        if let Some(covering) = at_or_below.checked_sub(1) {
            self.log.drain(..covering);
            self.log[0].first = first;
        }
    }

    /// Returns the layout after installing `staged`, and the data that becomes garbage. If `keep_tail` is
    /// set, the entries after `staged.last` remain in the log.
    pub fn install(&self, staged: &Staged, keep_tail: bool) -> (Layout, Vec<Garbage>) {
        let mut garbage = Vec::new();
        let kept_from = keep_tail.then(|| staged.last.saturating_add(1));
        let log = self.install_log(staged, kept_from, &mut garbage);
        let index = self.install_index(staged, &mut garbage);
        garbage.push(Garbage::State {
            generation: self.state_generation,
        });
        let layout = Layout {
            log,
            index,
            state_generation: staged.generation,
            next_generation: self
                .next_generation
                .max(staged.generation.saturating_add(1)),
        };
        (layout, garbage)
    }

    fn install_log(
        &self,
        staged: &Staged,
        kept_from: Option<u64>,
        garbage: &mut Vec<Garbage>,
    ) -> Vec<Segment> {
        let replaced_from = if staged.replaces_log { 0 } else { staged.first };
        let cut: Vec<Segment> = self
            .log
            .iter()
            .filter(|segment| segment.first < replaced_from)
            .cloned()
            .collect();
        let ends = self.log.iter().skip(1).map(|next| Some(next.first));
        for (segment, end) in self.log.iter().zip(ends.chain([kept_from])) {
            let first = segment.first.max(replaced_from);
            if end.is_none_or(|end| first < end) {
                garbage.push(Garbage::Log {
                    generation: segment.generation,
                    first,
                    end,
                });
            }
        }
        let tail = kept_from.map(|first| Segment {
            first,
            generation: self.last_segment().generation,
        });
        let middle = Segment {
            first: staged.first,
            generation: staged.generation,
        };
        // A sender whose floor is above its last entry sends none.
        let middle = Some(middle).filter(|middle| kept_from != Some(middle.first));
        cut.into_iter().chain(middle).chain(tail).collect()
    }

    fn install_index(&self, staged: &Staged, garbage: &mut Vec<Garbage>) -> Vec<IndexSegment> {
        let begins_below = |segment: &&IndexSegment| match (&segment.after, &staged.index_after) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(after), Some(cut)) => after < cut,
        };
        let mut index: Vec<IndexSegment> =
            self.index.iter().filter(begins_below).cloned().collect();
        for segment in &self.index {
            garbage.push(Garbage::Index {
                generation: segment.generation,
                after: staged.index_after.clone(),
            });
        }
        index.push(IndexSegment {
            after: staged.index_after.clone(),
            generation: staged.generation,
        });
        index
    }
}

/// Returns the intersection of `wanted` and `first..end`.
pub fn held(wanted: Range<u64>, first: u64, end: u64) -> Range<u64> {
    let start = wanted.start.max(first);
    start..wanted.end.min(end).max(start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn staged(generation: u32, first: u64, last: u64, index_after: Option<&[u8]>) -> Staged {
        Staged {
            generation,
            first,
            last,
            index_after: index_after.map(<[u8]>::to_vec),
            replaces_log: false,
        }
    }

    #[test]
    fn an_incremental_snapshot_goes_between_the_history_and_the_tail() {
        let (layout, garbage) = Layout::default().install(&staged(1, 5, 9, Some(b"k")), true);
        let log: Vec<_> = layout.log.iter().map(|s| (s.first, s.generation)).collect();
        assert_eq!(log, [(0, 0), (5, 1), (10, 0)]);
        assert_eq!(layout.state_generation, 1);
        assert_eq!(layout.next_generation, 2);
        assert_eq!(layout.index_generation(b"k"), 0);
        assert_eq!(layout.index_generation(b"l"), 1);
        assert_eq!(
            garbage,
            [
                Garbage::Log {
                    generation: 0,
                    first: 5,
                    end: Some(10)
                },
                Garbage::Index {
                    generation: 0,
                    after: Some(b"k".to_vec())
                },
                Garbage::State { generation: 0 },
            ]
        );
    }

    #[test]
    fn a_full_snapshot_leaves_one_segment() {
        let (first, _) = Layout::default().install(&staged(1, 5, 9, Some(b"k")), true);
        let (full, garbage) = first.install(&staged(2, 0, 20, None), false);
        assert_eq!(full.log.len(), 1);
        assert_eq!(full.index.len(), 1);
        assert_eq!(full.log_generation(0), Some(2));
        assert_eq!(full.log_generation(u64::MAX), Some(2));
        let logs = garbage
            .iter()
            .filter(|part| matches!(part, Garbage::Log { .. }))
            .count();
        assert_eq!(logs, 3);
    }

    #[test]
    fn a_fragmented_layout_says_so() {
        let mut layout = Layout::default();
        for round in 1..=SEGMENTS_MAX as u64 {
            let key = round.to_be_bytes();
            assert!(!layout.is_fragmented());
            let next = layout.next_generation;
            (layout, _) =
                layout.install(&staged(next, round * 10, round * 10 + 9, Some(&key)), false);
        }
        assert!(layout.is_fragmented());
    }

    #[test]
    fn a_wanted_range_is_cut_to_what_is_held() {
        assert_eq!(held(0..10, 3, 8), 3..8);
        assert_eq!(held(4..6, 3, 8), 4..6);
        assert!(held(9..12, 3, 8).is_empty());
        assert!(held(0..2, 3, 8).is_empty());
        #[allow(clippy::reversed_empty_ranges, reason = "a caller may ask for it")]
        let reversed = held(7..5, 3, 8);
        assert!(reversed.is_empty());
    }

    /// One step of a group's history: the entries applied, the snapshot received and the entries kept.
    fn steps() -> impl Strategy<Value = Vec<(u64, u64, bool, bool)>> {
        prop::collection::vec((0..10u64, 1..10u64, any::<bool>(), any::<bool>()), 0..80)
    }

    proptest! {
        /// Tracks the generation of every entry and index row,
        /// and checks that garbage never overlaps live data.
        #[test]
        fn installs_keep_every_entry_where_the_layout_says(steps in steps()) {
            let mut layout = Layout::default();
            let mut owner: Vec<u32> = Vec::new();
            for (appended, ahead, keep_tail, full) in steps {
                let applied = owner.len() as u64;
                let generation = layout.next_generation;
                let last = applied + ahead;
                let (first, cut) = if full || applied == 0 {
                    (0, None)
                } else {
                    (applied, Some((applied - 1).to_be_bytes()))
                };
                let old_generation = layout.last_segment().generation;
                let staged = staged(generation, first, last, cut.as_ref().map(|c| &c[..]));
                let (next, garbage) = layout.install(&staged, keep_tail);
                owner.truncate(first as usize);
                owner.resize(last as usize + 1, generation);
                let tail = if keep_tail { old_generation } else { generation };
                owner.resize(owner.len() + appended as usize, tail);
                for (index, expected) in (0u64..).zip(&owner) {
                    prop_assert_eq!(next.log_generation(index), Some(*expected));
                    let (run, end) = next.log_run(index).expect("it is held");
                    prop_assert_eq!(run, *expected);
                    prop_assert!(end > index);
                    for part in &garbage {
                        if let Garbage::Log { generation, first, end } = part {
                            let dead = index >= *first && end.is_none_or(|end| index < end);
                            prop_assert!(!(dead && generation == expected));
                        }
                    }
                }
                for pair in next.log.windows(2) {
                    prop_assert!(pair[0].first < pair[1].first);
                }
                prop_assert_eq!(&next.index[0].after, &None);
                for pair in next.index.windows(2) {
                    prop_assert!(pair[0].after < pair[1].after);
                }
                for segment in &next.index {
                    for part in &garbage {
                        if let Garbage::Index { generation, after } = part {
                            prop_assert!(*generation != segment.generation || segment.after < *after);
                        }
                    }
                }
                prop_assert!(next.next_generation > generation);
                layout = next;
            }
        }
    }
}
