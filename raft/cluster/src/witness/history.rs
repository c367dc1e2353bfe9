//! The starts of a node on one disk, and whether that disk holds all that others saw of it. Pure.
//!
//! A disk cannot detect that it is an older copy of itself: everything in it fits together. But each start adds a
//! random number to a list on the disk before any other node learns of it, and the others remember the last one, with
//! the number of the last record that was on the disk by then. A copy from before that start lacks it; a copy from
//! the middle of it shows that it ended too early; and of two copies that both run, the one that was started last has
//! a start that the other lacks.

use bincode::Decode;
use bincode::Encode;

/// Starts that are listed: 16 KiB, more than anybody misses between two looks at a disk.
const STARTS_MAX: usize = 1_000;

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Start {
    tag: u64,
    /// The number of the last record that was found on the disk.
    found: u64,
}

/// All starts on one disk, but for the oldest of very many.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct History {
    /// How many were left out.
    forgotten: u64,
    starts: Vec<Start>,
}

/// How far a disk was when its node last reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Reached {
    /// How many starts there were before the one that was under way.
    start: u64,
    /// The number of the last record that was on the disk.
    records: u64,
    tag: u64,
}

impl Reached {
    pub(crate) fn is_same_start(self, other: Reached) -> bool {
        (self.start, self.tag) == (other.start, other.tag)
    }
}

impl History {
    /// Adds a start, which found this many records.
    pub(crate) fn begin(&mut self, tag: u64, found: u64) {
        self.starts.push(Start { tag, found });
        let surplus = self.starts.len().saturating_sub(STARTS_MAX);
        self.starts.drain(..surplus);
        self.forgotten += surplus as u64;
    }

    /// What others are to remember now that so many records are on the disk; `None` before the first start.
    pub(crate) fn reached(&self, records: u64) -> Option<Reached> {
        let start = self.starts.last()?;
        Some(Reached {
            start: self.forgotten + self.starts.len() as u64 - 1,
            tag: start.tag,
            records: records.max(start.found),
        })
    }

    /// Whether a disk with this history holds all that it held when it was `seen`. It cannot go back while its
    /// node runs, so of the last start only the tag counts: what a node says of itself may arrive later than
    /// what others say of it.
    pub(crate) fn holds(&self, seen: Reached) -> bool {
        let Some(place) = seen.start.checked_sub(self.forgotten) else {
            // It is not listed any more, but what came next began where it had ended.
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

    pub(crate) fn history(starts: &[(u64, u64)]) -> History {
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
        // From before the start that was seen, and started again since.
        assert!(!history(&[(7, 0)]).holds(seen));
        assert!(!history(&[(7, 0), (9, 100)]).holds(seen));
        // From the middle of it.
        assert!(!history(&[(7, 0), (8, 100), (9, 200)]).holds(seen));
        // The disk that was copied, once the copy was started and seen.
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
        let further = Reached {
            records: 61,
            ..seen
        };
        assert!(!history.holds(further));
    }

    /// A disk, and everything that ever happened to it by names that are used once.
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
        /// Exactly the disks that lack something of what was seen are found out, whatever is written,
        /// started, copied and put back.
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
