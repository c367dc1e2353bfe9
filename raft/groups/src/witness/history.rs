//! The history of a node's starts on one disk, used to detect a rollback. Pure.
//!
//! A disk cannot detect that it is an older copy of itself, because the copy is internally consistent. So
//! each start durably appends a random tag to a list before any peer learns of it. Peers remember the latest
//! tag and the number of the last synced record. This exposes three cases:
//! - A copy taken before that start lacks the tag.
//! - A copy taken during that run has too few records.
//! - Of two copies that both run, the one started last has a tag that the other lacks.

use bincode::Decode;
use bincode::Encode;

/// The maximum number of starts kept (16 KiB): more than a peer misses between two checks of a disk.
const STARTS_MAX: usize = 1_000;

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Start {
    tag: u64,
    /// The number of the last record on the disk at startup.
    found: u64,
}

/// The most recent starts on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct History {
    /// The number of older starts that were dropped from the list.
    forgotten: u64,
    starts: Vec<Start>,
}

/// A disk's high-water mark, as last reported by its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct HighWaterMark {
    /// The index of the start during which the mark was reported.
    start: u64,
    /// The number of the last synced record.
    records: u64,
    tag: u64,
}

impl HighWaterMark {
    /// Whether no single disk can have reached both marks.
    pub(crate) fn conflicts_with(self, other: HighWaterMark) -> bool {
        self.start == other.start && self.tag != other.tag
    }

    pub(crate) fn is_same_start(self, other: HighWaterMark) -> bool {
        (self.start, self.tag) == (other.start, other.tag)
    }
}

impl History {
    /// Appends a start. `found` is the number of records on the disk at startup.
    pub fn begin(&mut self, tag: u64, found: u64) {
        self.starts.push(Start { tag, found });
        let surplus = self.starts.len().saturating_sub(STARTS_MAX);
        self.starts.drain(..surplus);
        self.forgotten += surplus as u64;
    }

    /// Returns the high-water mark for peers to remember once `records` records are synced. Returns `None`
    /// before the first start.
    pub fn reached(&self, records: u64) -> Option<HighWaterMark> {
        let start = self.starts.last()?;
        Some(HighWaterMark {
            start: self.forgotten + self.starts.len() as u64 - 1,
            tag: start.tag,
            records: records.max(start.found),
        })
    }

    /// Whether a disk with this history contains everything up to the mark `seen`.
    ///
    /// For the current start, only the tag is compared. A disk cannot roll back while its node runs, and the
    /// node's own report may be older than a mark relayed by a peer.
    pub(crate) fn holds(&self, seen: HighWaterMark) -> bool {
        let Some(place) = seen.start.checked_sub(self.forgotten) else {
            // The start was dropped from the list. The oldest listed start must have found at least as many
            // records.
            return self
                .starts
                .first()
                .is_some_and(|next| next.found >= seen.records);
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        let Some(start) = self.starts.get(place) else {
            return false;
        };
        let next = self.starts.get(place.saturating_add(1));
        start.tag == seen.tag && next.is_none_or(|next| next.found >= seen.records)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub fn history(starts: &[(u64, u64)]) -> History {
        let mut history = History::default();
        for (tag, found) in starts {
            history.begin(*tag, *found);
        }
        history
    }

    #[test]
    fn a_disk_that_went_on_holds_what_was_seen() {
        let before = history(&[(7, 0), (8, 100)]);
        let seen = before.reached(250).unwrap();
        assert!(before.holds(seen));
        let restarted = history(&[(7, 0), (8, 100), (9, 260)]);
        assert!(restarted.holds(seen));
    }

    #[test]
    fn an_older_copy_does_not() {
        let seen = history(&[(7, 0), (8, 100)]).reached(250).unwrap();
        // A copy from before the observed start, with and without a later restart.
        assert!(!history(&[(7, 0)]).holds(seen));
        assert!(!history(&[(7, 0), (9, 100)]).holds(seen));
        // A copy taken during the observed run.
        assert!(!history(&[(7, 0), (8, 100), (9, 200)]).holds(seen));
        // The original disk, after its copy was started and observed.
        let copy = history(&[(7, 0), (8, 100), (9, 250)]).reached(250).unwrap();
        assert!(!history(&[(7, 0), (8, 100)]).holds(copy));
        assert!(!History::default().holds(seen));
    }

    #[test]
    fn what_is_not_listed_any_more_counts_by_its_records() {
        let mut history = history(&[(1, 0)]);
        let seen = history.reached(50).unwrap();
        for start in 0..STARTS_MAX as u64 {
            history.begin(start, 60 + start);
        }
        assert_eq!(history.starts.len(), STARTS_MAX);
        assert!(history.holds(seen));
        let further = HighWaterMark {
            records: 61,
            ..seen
        };
        assert!(!history.holds(further));
    }

    /// A model disk that records each event under a unique id.
    #[derive(Clone, Default)]
    struct Disk {
        history: History,
        records: u64,
        happened: Vec<u64>,
    }

    impl Disk {
        fn write(&mut self, name: u64) {
            self.records += 1;
            self.happened.push(name);
        }

        fn start(&mut self, name: u64) {
            self.history.begin(name, self.records);
            self.happened.push(name);
        }
    }

    proptest! {
        /// A disk is rejected exactly if it lacks an observed event, for any sequence of writes, starts,
        /// copies and restores.
        #[test]
        fn what_went_back_is_found_and_nothing_else(acts in prop::collection::vec(0..8_u8, 0..80)) {
            let mut disk = Disk::default();
            disk.start(0);
            let mut copy = disk.clone();
            let mut seen = disk.clone();
            for (act, name) in acts.into_iter().zip(1..) {
                match act {
                    0..=3 => disk.write(name),
                    4 => disk.start(name),
                    5 => copy = disk.clone(),
                    6 => {
                        disk = copy.clone();
                        disk.start(name);
                    }
                    _ => {
                        let reached = seen.history.reached(seen.records).expect("it was started");
                        let is_whole = disk.happened.starts_with(&seen.happened);
                        prop_assert_eq!(disk.history.holds(reached), is_whole);
                        if is_whole {
                            seen = disk.clone();
                        }
                    }
                }
            }
        }
    }
}
