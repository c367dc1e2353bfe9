//! openraft's log store over one group of the node's shared store.
//!
//! All writes of a group go through the store's one FIFO, so a later write is never durable before
//! an earlier one, votes included.

use std::fmt::Debug;
use std::io;
use std::ops::Bound;
use std::ops::RangeBounds;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

use accord_storage as storage;
use openraft::LogState;
use openraft::RaftLogReader;
use openraft::storage::IOFlushed;
use openraft::storage::RaftLogStorage;

use super::term_ends::term_ends;
use super::types;
use super::types::Entry;
use super::types::LogId;
use super::types::TypeConfig;
use super::types::Vote;
use crate::payload::is_batch;
use crate::store::completion;
use crate::write_trace;
use crate::write_trace::Step;

/// The maximum payload of an append request, unless a single entry is larger. Each group that catches up a follower
/// holds one request in memory while it waits for the link.
const REQUEST_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone)]
pub struct LogStore {
    group: storage::Group,
    /// Whether the next read of the vote clears its `committed` flag.
    hides_leader: Arc<AtomicBool>,
}

impl LogStore {
    pub fn new(group: storage::Group) -> Self {
        LogStore {
            group,
            hides_leader: Arc::default(),
        }
    }

    /// Makes openraft start with an uncommitted vote, as after a crash that lost the flag.
    ///
    /// With a committed vote, openraft starts with a full lease for that leader, and rejects candidates until it
    /// expires. That protects lease reads, which Accord does not use. It would delay every election after a
    /// restart, a wake-up or a fall back.
    pub fn without_lease(self) -> Self {
        self.hides_leader.store(true, Ordering::Relaxed);
        self
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        // The store returns the first entry whatever its size, so the result is not empty.
        self.read(start, end, REQUEST_BYTES_MAX)
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogId>,
    ) -> Result<Vec<LogId>, io::Error> {
        let read = |index| {
            let found = self.group.entries(index..index + 1, 0);
            let entry = found.map_err(io::Error::other)?.pop();
            let id = entry.map(|entry| entry.log_id);
            id.ok_or_else(|| types::invalid("the log lacks an entry"))
        };
        let [first, last] = [range.start(), range.end()].map(types::stored_log_id);
        let ends = term_ends(first, last, read)?;
        Ok(ends.into_iter().map(types::log_id).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let hides_leader = self.hides_leader.swap(false, Ordering::Relaxed);
        Ok(self.group.vote().map(|mut vote| {
            vote.committed &= !hides_leader;
            types::vote(vote)
        }))
    }
}

impl LogStore {
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let stored = self
            .group
            .entries(start..end, bytes_max)
            .map_err(io::Error::other)?;
        stored.into_iter().map(types::entry).collect()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.group.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(types::log_id),
            last_log_id: state.last.map(types::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = types::stored_vote(vote);
        // openraft saves the vote that it started with again when it learns that it is committed. Its term and
        // node are already durable, and the flag need not be.
        if self.group.vote() == Some(vote) {
            return Ok(());
        }
        let (done, written) = completion();
        self.group.save_vote(vote, done);
        written.wait().await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().map(types::stored_entry).collect();
        let step = Step::Appended { engine: "openraft" };
        write_trace::entries(self.group.id(), &entries, step);
        let done = Box::new(move |result: Result<(), storage::Error>| {
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.group.append(entries, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let (done, written) = completion();
        let last = last_log_id.as_ref().map(types::stored_log_id);
        // An election often replaces a blank entry, which must not count as text to erase.
        self.group.truncate_after_with(last, is_batch, done);
        written.wait().await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let (done, written) = completion();
        self.group.purge(types::stored_log_id(&log_id), done);
        written.wait().await
    }
}
