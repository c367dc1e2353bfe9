//! The entries that a replica holds in memory until they are committed and applied.

use std::collections::VecDeque;

use accord_types::Entry;

/// The maximum number of unapplied entries. A leader has only a few batches in flight, so more indicate a fault.
pub(super) const ENTRIES_MAX: usize = 1_024;
/// Their maximum size. It is twice the size of a leader's batches in flight, which also bounds a follower's.
pub(super) const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The entries after the last applied one, in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Unapplied {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Unapplied {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there are entries up to index `upto`.
    pub(super) fn is_due(&self, upto: u64) -> bool {
        let first = self.entries.front();
        first.is_some_and(|entry| entry.log_id.index <= upto)
    }

    /// Whether so many more entries of so many bytes may wait.
    pub(super) fn can_hold(&self, entries: usize, bytes: usize) -> bool {
        self.entries.len() + entries <= ENTRIES_MAX && self.bytes + bytes <= BYTES_MAX
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += entry.payload.len();
        self.entries.push_back(entry);
    }

    /// The first ones up to index `upto`, at most so many.
    pub(super) fn take(&mut self, upto: u64, most: usize) -> Vec<Entry> {
        let is_due = |entry: &&Entry| entry.log_id.index <= upto;
        let due = self.entries.iter().take(most).take_while(is_due);
        let (count, bytes) = due.fold((0, 0), |(count, bytes), entry| {
            (count + 1, bytes + entry.payload.len())
        });
        self.bytes -= bytes;
        self.entries.drain(..count).collect()
    }
}

#[cfg(test)]
mod tests {
    use accord_types::LogId;

    use super::*;

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry {
            log_id: LogId { term: 1, index },
            payload: vec![0; bytes].into(),
        }
    }

    fn taken(unapplied: &mut Unapplied, upto: u64, most: usize) -> Vec<u64> {
        let taken = unapplied.take(upto, most);
        taken.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn so_many_bytes_and_entries_wait_and_no_more() {
        let mut unapplied = Unapplied::default();
        assert!(unapplied.can_hold(ENTRIES_MAX, BYTES_MAX));
        assert!(!unapplied.can_hold(ENTRIES_MAX + 1, 0));
        assert!(!unapplied.can_hold(1, BYTES_MAX + 1));
        for index in 5..9 {
            unapplied.push(entry(index, BYTES_MAX / 4));
        }
        assert!(!unapplied.can_hold(1, 1));
        assert!(unapplied.can_hold(0, 0), "a commit notification");
        assert_eq!(taken(&mut unapplied, 4, 9), []);
        assert_eq!(taken(&mut unapplied, 9, 1), [5]);
        assert!(unapplied.can_hold(1, BYTES_MAX / 4));
        assert_eq!(taken(&mut unapplied, 7, 9), [6, 7]);
        assert_eq!(taken(&mut unapplied, 8, 9), [8]);
        assert!(unapplied.can_hold(ENTRIES_MAX, BYTES_MAX));
    }
}
