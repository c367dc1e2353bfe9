//! The high-water marks that this node remembers for a peer's disk. Pure.
//!
//! The mark of an earlier start is dropped only after the peer itself has shown that its disk contains both
//! that mark and the later one. A relayed mark is not enough: it may come from a node that unknowingly
//! connected to an old copy.

use accord_transport::Disk;
use bincode::Decode;
use bincode::Encode;

use super::history::HighWaterMark;
use super::history::History;

/// The maximum number of marks per disk. Relayed marks accumulate when a peer restarts repeatedly while this
/// node cannot reach it.
const MARKS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct DiskRecord {
    pub(super) disk: Disk,
    marks: Vec<HighWaterMark>,
}

/// The change that a relayed report caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeResult {
    Nothing,
    /// The disk has synced more records.
    Records,
    /// The peer restarted or replaced its disk.
    Start,
}

impl DiskRecord {
    /// Creates a record of a disk with a single high-water mark.
    pub(super) fn new(disk: Disk, reached: HighWaterMark) -> Self {
        Self {
            disk,
            marks: vec![reached],
        }
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = HighWaterMark> + '_ {
        self.marks.iter().copied()
    }

    /// Whether a disk with this history contains all remembered marks. A different disk always passes,
    /// because the marks do not apply to it.
    pub(super) fn admits(&self, disk: Disk, history: &History) -> bool {
        disk != self.disk || self.marks().all(|mark| history.holds(mark))
    }

    /// Whether a reported mark proves that the node has run on two copies of its data.
    pub(super) fn conflicts_with(&self, disk: Disk, reached: HighWaterMark) -> bool {
        match disk == self.disk {
            true => self.marks().any(|mark| mark.conflicts_with(reached)),
            false => disk.incarnation == self.disk.incarnation,
        }
    }

    /// Merges a mark reported by another node. A mark of a different disk with the same incarnation is kept too. The
    /// recorded disk does not contain it, so the node must rejoin.
    pub(super) fn merge(&mut self, disk: Disk, reached: HighWaterMark) -> MergeResult {
        if disk.incarnation > self.disk.incarnation {
            *self = Self::new(disk, reached);
            return MergeResult::Start;
        }
        if disk.incarnation < self.disk.incarnation {
            return MergeResult::Nothing;
        }
        let known = self
            .marks
            .iter_mut()
            .find(|mark| mark.is_same_start(reached));
        match known {
            Some(mark) if *mark >= reached => MergeResult::Nothing,
            Some(mark) => {
                *mark = reached;
                MergeResult::Records
            }
            None => {
                self.marks.truncate(MARKS_MAX - 1);
                self.marks.push(reached);
                MergeResult::Start
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::witness::history::tests::history;

    fn disk(identity: u8, incarnation: u64) -> Disk {
        Disk {
            identity: [identity; 16],
            incarnation,
        }
    }

    #[test]
    fn a_report_of_a_copy_does_not_admit_it() {
        let original = history(&[(1, 0), (2, 10)]);
        let copy = history(&[(1, 0), (3, 10), (4, 500)]);
        let mut memory = DiskRecord::new(disk(1, 0), original.reached(90).unwrap());
        // By a node that met the copy while this one was away.
        assert_eq!(
            memory.merge(disk(1, 0), copy.reached(700).unwrap()),
            MergeResult::Start
        );
        assert!(!memory.admits(disk(1, 0), &copy));
        assert!(!memory.admits(disk(1, 0), &original));
        assert!(memory.admits(disk(2, 5), &copy), "a disk that replaces it");
    }

    #[test]
    fn a_disk_is_refused_once_a_witness_reports_another_of_its_incarnation() {
        let (ours, theirs) = (history(&[(1, 0)]), history(&[(2, 0)]));
        let mut memory = DiskRecord::new(disk(1, 0), ours.reached(10).unwrap());
        let reported = theirs.reached(5).unwrap();
        assert!(!memory.conflicts_with(disk(1, 0), ours.reached(20).unwrap()));
        assert!(!memory.conflicts_with(disk(2, 7), reported));
        assert!(memory.conflicts_with(disk(1, 0), reported));
        assert!(memory.conflicts_with(disk(2, 0), reported));
        assert_eq!(memory.merge(disk(2, 0), reported), MergeResult::Start);
        assert!(!memory.admits(disk(1, 0), &ours));
    }

    #[test]
    fn news_are_told_apart() {
        let history = history(&[(1, 0)]);
        let reached = |records| history.reached(records).unwrap();
        let mut memory = DiskRecord::new(disk(1, 0), reached(10));
        assert_eq!(memory.merge(disk(1, 0), reached(10)), MergeResult::Nothing);
        assert_eq!(memory.merge(disk(1, 0), reached(5)), MergeResult::Nothing);
        assert_eq!(memory.merge(disk(1, 0), reached(11)), MergeResult::Records);
        assert_eq!(memory.merge(disk(2, 7), reached(1)), MergeResult::Start);
        assert_eq!(memory.merge(disk(1, 0), reached(99)), MergeResult::Nothing);
        assert_eq!(memory, DiskRecord::new(disk(2, 7), reached(1)));
    }

    #[test]
    fn marks_are_bounded_and_the_first_one_stays() {
        let first = history(&[(1, 0)]).reached(10).unwrap();
        let mut memory = DiskRecord::new(disk(1, 0), first);
        for tag in 2..50 {
            let reported = history(&[(1, 0), (tag, 10)]).reached(20).unwrap();
            assert_eq!(memory.merge(disk(1, 0), reported), MergeResult::Start);
        }
        assert_eq!(memory.marks().count(), MARKS_MAX);
        assert_eq!(memory.marks().next(), Some(first));
    }
}
