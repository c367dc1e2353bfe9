//! Rebuilds a replica from a backup, before its node has ever started (docs/adr/0042).
//!
//! The functions here queue their writes, and pass each result to a callback from `done`.

use std::io;
use std::sync::Arc;

use accord_machine::Batch;
use accord_machine::Kind;
use accord_storage as storage;
use accord_storage::DueChange;
use accord_storage::LogId;
use accord_storage::Write;
use accord_transport::NodeId;

use crate::applier::Applier;
use crate::applier::NoListeners;
use crate::bootstrap::FIRST_ENTRY;
use crate::openraft::membership;
use crate::payload::BLANK;
use crate::payload::is_batch;
use crate::proposal::Responder;

/// Returns the time at which the leader built an entry, or `None` for Raft's own entries.
pub fn entry_time_ms(entry: &storage::Entry) -> Option<u64> {
    let batch = is_batch(&entry.payload).then(|| Batch::read(&entry.payload))?;
    batch.ok().map(|batch| batch.timestamp_ms())
}

/// Appends and applies committed entries.
pub struct Replay(Applier);

impl Replay {
    /// # Errors
    /// If the group's rows cannot be read.
    pub fn begin(kind: Kind, group: storage::Group) -> io::Result<Replay> {
        Applier::load(kind, group, Arc::new(NoListeners), Arc::default()).map(Replay)
    }

    /// The writes of the previous call must have completed, because the state machine reads them.
    ///
    /// # Errors
    /// If the entries do not continue the log, or the rows cannot be read.
    pub fn apply(
        &mut self,
        entries: Vec<storage::Entry>,
        mut done: impl FnMut() -> storage::Done,
    ) -> io::Result<()> {
        let (group, Some(first)) = (self.0.group(), entries.first()) else {
            return Ok(());
        };
        let (first, next) = (first.log_id.index, next_index(group));
        if first != next {
            return Err(io::Error::other(format!(
                "entry {next} is missing before entry {first}"
            )));
        }
        group.append(entries.clone(), done());
        let entries = entries.into_iter().map(|entry| (entry, None::<Responder>));
        self.0.apply(entries, None, usize::MAX, done())
    }
}

/// Hands a restored replica to the voters of the new cluster, in a term above all restored ones. Every voter
/// writes the same entries, as in a bootstrap, so no other leader can exist in that term.
pub struct Takeover {
    group: storage::Group,
    term: u64,
}

impl Takeover {
    pub fn begin(group: storage::Group) -> Takeover {
        let term = group.log_state().last.map_or(0, |last| last.term) + 1;
        Takeover { group, term }
    }

    /// Writes rows with a blank entry. The group must not be empty.
    pub fn write(&self, rows: Vec<Write>, mut done: impl FnMut() -> storage::Done) {
        let entry = storage::Entry {
            log_id: self.next_log_id(),
            payload: BLANK,
        };
        self.commit(entry, rows, &mut done);
    }

    /// Writes the last rows with the new membership, and purges the log. Nothing applies these entries again, so a
    /// replica that is added later gets a snapshot.
    ///
    /// # Errors
    /// If `voters` is empty.
    pub fn finish(
        self,
        voters: &[NodeId],
        mut rows: Vec<Write>,
        mut done: impl FnMut() -> storage::Done,
    ) -> io::Result<()> {
        let log_id = self.next_log_id();
        let (entry, row) = membership::first(log_id, voters)?;
        rows.push(row);
        let vote = storage::Vote {
            term: self.term,
            node: voters[0],
            committed: true,
        };
        self.group.save_vote(vote, done());
        self.commit(entry, rows, &mut done);
        self.group.purge(log_id, done());
        Ok(())
    }

    fn commit(
        &self,
        entry: storage::Entry,
        rows: Vec<Write>,
        done: &mut impl FnMut() -> storage::Done,
    ) {
        let log_id = entry.log_id;
        self.group.append(vec![entry], done());
        drop(self.group.apply(log_id, rows, DueChange::default(), done()));
    }

    fn next_log_id(&self) -> LogId {
        match next_index(&self.group) {
            0 => FIRST_ENTRY,
            index => LogId {
                term: self.term,
                index,
            },
        }
    }
}

fn next_index(group: &storage::Group) -> u64 {
    group.log_state().last.map_or(0, |last| last.index + 1)
}
