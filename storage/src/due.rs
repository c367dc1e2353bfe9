//! A node-wide index of groups, ordered by the time at which their next scheduled work is due.
//!
//! A hibernating group has no timer. Its due time is stored twice: in the row [`DUE_KEY`], which snapshots
//! carry like any other row, and in this index, which is scanned from the earliest time. The store does not
//! know what the scheduled work is.
//!
//! Invariant: a group either has a due row and exactly one index key with the same time, or has neither. Both
//! are updated in the same batch as the rows from which the due time is derived.

use crate::engine::{Family, Step};
use crate::error::Error;
use crate::group::{self, Group, WriterWakeUp};
use crate::keys;
use crate::records;
use crate::store::Store;
use crate::types::{Done, GroupId, LogId, Table, Vote, Write};

/// The key of the [`Table::State`] row that holds a group's due time. Callers must not use it for their own
/// rows.
pub const DUE_KEY: &[u8] = b"\0due";

/// A change to a group's due time, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DueChange {
    /// The due time before the entries are applied.
    pub was: Option<u64>,
    /// The due time after the entries are applied.
    pub is: Option<u64>,
}

impl DueChange {
    /// Returns the write that updates the group's due row, if the time changed.
    fn write(&self) -> Option<Write> {
        if self.was == self.is {
            return None;
        }
        let (table, key) = (Table::State, DUE_KEY.to_vec());
        Some(match self.is {
            Some(due_ms) => Write::Put {
                table,
                key,
                value: records::encode_due(due_ms),
            },
            None => Write::Delete { table, key },
        })
    }

    /// Returns the mutations that update the due index.
    pub fn steps(&self, group: GroupId) -> Vec<Step> {
        if self.was == self.is {
            return Vec::new();
        }
        let family = Family::Facts;
        let key = |due_ms| keys::due(due_ms, group).to_vec();
        let gone = self.was.map(|due_ms| Step::Delete {
            family,
            key: key(due_ms),
        });
        let new = self.is.map(|due_ms| Step::Put {
            family,
            key: key(due_ms),
            value: vec![records::DUE_VERSION],
        });
        gone.into_iter().chain(new).collect()
    }
}

impl Group {
    /// Atomically writes rows and advances the applied position to `applied`. Calls `done` once the change is
    /// visible to [`get`](Self::get), [`scan`](Self::scan) and [`applied`](Self::applied).
    ///
    /// Does not fsync. The write is ordered after the log entries, so the applied position on disk is never
    /// ahead of the log, and Raft reapplies any entries whose rows a crash loses.
    ///
    /// The same batch updates the due index. It stays queued until the returned guard is dropped or another write
    /// wakes the writer.
    ///
    /// # Errors
    /// Passes [`Error::Misuse`] to `done` if `applied` does not advance the position, or a key is longer than
    /// [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX), and returns `None`.
    pub fn apply(
        &self,
        applied: LogId,
        mut writes: Vec<Write>,
        due: DueChange,
        done: Done,
    ) -> Option<WriterWakeUp> {
        let shared = self.shared();
        let queued = shared.try_change(done, |mem| {
            writes.extend(due.write());
            let mut change = shared.plan_apply(mem, applied, writes)?;
            change.steps.extend(due.steps(shared.id));
            Ok(change)
        });
        queued.map_err(|(error, done)| done(Err(error))).ok()
    }
}

impl Store {
    /// Returns up to `limit` groups that are due at or before `until_ms`, earliest first. `after` is an
    /// exclusive cursor for pagination. Queued writes are not visible.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn due(
        &self,
        after: Option<(u64, GroupId)>,
        until_ms: u64,
        limit: usize,
    ) -> Result<Vec<(u64, GroupId)>, Error> {
        let core = self.core();
        core.queue.check()?;
        let from = match after {
            Some((due_ms, group)) => keys::after(&keys::due(due_ms, group)),
            None => keys::due(0, GroupId(0)).to_vec(),
        };
        let to = keys::after(&keys::due(until_ms, GroupId(u64::MAX)));
        let mut rows = core.engine.iterate(Family::Facts, from, to);
        rows.seek_to_first();
        let mut found = Vec::new();
        while found.len() < limit
            && let Some((key, _)) = rows.item()?
        {
            found.extend(keys::parse_due(key));
            rows.step(true);
        }
        Ok(found)
    }

    /// Returns a group's vote without opening the group. Includes a queued vote if the group is in memory,
    /// and reads the database otherwise.
    ///
    /// # Errors
    /// Fails if the hard state cannot be read.
    pub fn vote(&self, id: GroupId) -> Result<Option<Vote>, Error> {
        let core = self.core();
        core.queue.check()?;
        if let Some(shared) = core.groups.memory(id) {
            return Ok(shared.mem().hard.vote);
        }
        let state = group::load_hard_state(core, id);
        let state = state.inspect_err(|error| core.alarm.check(error))?;
        Ok(state.vote)
    }
}
