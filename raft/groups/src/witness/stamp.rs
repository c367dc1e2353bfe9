//! Compares two logs at one index, where the term alone cannot be trusted.
//!
//! After a disk was rolled back, two leaders can write different entries with the same term and index. Erasure
//! rewrites payloads, so a hash cannot tell them apart. The leader's timestamp can, and erasure keeps it.

use accord_consensus::entry_time_ms;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use bincode::Decode;
use bincode::Encode;

/// The number of entries searched for a timestamp. Each election adds one entry without a timestamp.
const LOOKBACK_MAX: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Stamp {
    pub term: u64,
    pub index: u64,
    /// The size of one of Raft's own entries, which tells a membership from a blank entry.
    raft_bytes: Option<u64>,
    /// The time of the nearest batch at or before the index, if it is still stored.
    time_ms: Option<u64>,
}

impl Stamp {
    /// Returns `None` if the entry is not stored.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn read(
        store: &Store,
        group: GroupId,
        index: u64,
    ) -> Result<Option<Stamp>, storage::Error> {
        let Some(entry) = store.entry_at(group, index)? else {
            return Ok(None);
        };
        let mut stamp = Stamp::of(&entry);
        if stamp.time_ms.is_none() {
            stamp.time_ms = Stamp::last_batch(store, group, index)?.and_then(|it| it.time_ms);
        }
        Ok(Some(stamp))
    }

    /// Returns the stamp of the nearest batch at or before `index`.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub(crate) fn last_batch(
        store: &Store,
        group: GroupId,
        index: u64,
    ) -> Result<Option<Stamp>, storage::Error> {
        for index in (index.saturating_sub(LOOKBACK_MAX)..=index).rev() {
            let stamp = store.entry_at(group, index)?.as_ref().map(Stamp::of);
            if stamp.is_none_or(|it| it.time_ms.is_some()) {
                return Ok(stamp);
            }
        }
        Ok(None)
    }

    fn of(entry: &storage::Entry) -> Stamp {
        let time_ms = entry_time_ms(entry);
        Stamp {
            term: entry.log_id.term,
            index: entry.log_id.index,
            raft_bytes: time_ms.is_none().then_some(entry.payload.len() as u64),
            time_ms,
        }
    }

    /// Whether two stamps of one index prove that the logs differ.
    pub(crate) fn conflicts_with(self, other: Stamp) -> bool {
        let times = self.time_ms.zip(other.time_ms);
        (self.term, self.raft_bytes) != (other.term, other.raft_bytes)
            || times.is_some_and(|(one, other)| one != other)
    }
}
