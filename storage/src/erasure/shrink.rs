//! The writes that remove a group's data: rewriting entries, raising the floor, and destroying or releasing
//! the group.
//!
//! Invariant: only entries that are both purged and applied are rewritten or deleted. Raft never sends or
//! applies those again.

use std::ops::{Bound, Range};

use crate::due::{DUE_KEY, DueChange};
use crate::engine::{Family, Step};
use crate::error::Error;
use crate::group::{
    self, Change, Group, POINT_DELETES_MAX, QueuedState, VisibleState, WriterWakeUp,
};
use crate::inline_rows::InlineRows;
use crate::keys;
use crate::layout::Layout;
use crate::queue::Completion;
use crate::records::{self, HardState, Meta, StaleRange};
use crate::store::Store;
use crate::types::{Done, Entry, GroupId, Order, Table, Vote};

/// The key of the inline row that marks a destroyed group. Callers must not use it for their own rows.
pub const TOMBSTONE_KEY: &[u8] = b"\0destroyed";
/// The values of that row. A released group may be admitted again, and a destroyed one may not.
const DESTROYED: u8 = 1;
const RELEASED: u8 = 2;

/// The oldest data that a replica must keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Floor {
    /// The index of the first entry to keep.
    pub entry: u64,
    /// The key of the first row of [`Table::Index`] to keep.
    pub index_key: Vec<u8>,
    /// Ranges of [`Table::State`] whose rows are already deleted. Their space is freed with that of the entries.
    pub deleted_rows: Vec<Range<Vec<u8>>>,
}

/// Returns the mutation which records that the entries up to `last` may have been rewritten.
pub(crate) fn mark_rewritten(id: GroupId, last: u64) -> Step {
    Step::Put {
        family: Family::Facts,
        key: keys::intact_from(id),
        value: last.saturating_add(1).to_le_bytes().to_vec(),
    }
}

impl Group {
    /// Replaces the payloads of `entries`, and queues the old payloads for erasure. Skips entries below the
    /// floor. Calls `done` once the change is visible to reads. Does not fsync.
    ///
    /// # Errors
    /// Passes [`Error::Misuse`] to `done` unless all the entries are purged and applied.
    pub fn rewrite(&self, entries: Vec<Entry>, done: Done) {
        let shared = self.shared();
        let (id, tasks) = (shared.id, &shared.core.erasure);
        shared.change(done, |mem| {
            if let Some(last) = entries.iter().map(|entry| entry.log_id.index).max() {
                mem.check_settled(id, last)?;
            }
            // The purge mark never falls, so the bound needs no read.
            let purged = mem.hard.meta.purged.filter(|_| !entries.is_empty());
            let mut steps = Vec::from_iter(purged.map(|last| mark_rewritten(id, last.index)));
            for entry in entries {
                let index = entry.log_id.index;
                let Some(generation) = mem.hard.meta.layout.log_generation(index) else {
                    continue;
                };
                let key = keys::entry(id, generation, index);
                steps.push(tasks.stale(id, Family::Log, key.to_vec(), keys::after(&key)));
                steps.push(Step::Entry {
                    key,
                    term: entry.log_id.term,
                    payload: entry.payload.clone(),
                });
                mem.entry_cache.replace(entry);
            }
            Ok(Change::unsynced(steps))
        });
    }

    /// Deletes the entries and index rows below `floor`, and queues them for erasure. A follower that needs
    /// those entries gets a snapshot that replaces all its data. Blocks on disk I/O, and calls `done` once
    /// the change is visible to reads. Does not fsync.
    ///
    /// # Errors
    /// Passes [`Error::Misuse`] to `done` unless all entries below the floor are purged and applied.
    pub fn raise_floor(&self, floor: &Floor, done: Done) {
        let below = Bound::Excluded(&floor.index_key[..]);
        let limit = POINT_DELETES_MAX as usize + 1;
        let rows = self.scan(
            Table::Index,
            Bound::Unbounded,
            below,
            Order::Ascending,
            limit,
        );
        let rows: Vec<Vec<u8>> = match rows {
            Ok(rows) => rows.into_iter().map(|(key, _)| key).collect(),
            Err(error) => return done(Err(error)),
        };
        let shared = self.shared();
        shared.change(done, |mem| {
            if let Some(last) = floor.entry.checked_sub(1) {
                mem.check_settled(shared.id, last)?;
            }
            let layout = &mem.hard.meta.layout;
            let mut steps = self.delete_entries(layout, floor.entry);
            steps.extend(self.delete_index_rows(layout, &rows, &floor.index_key));
            if steps.is_empty() {
                return Ok(Change::unsynced(steps));
            }
            let row = |key| keys::row(shared.id, Table::State, layout.state_generation, key);
            let deleted = floor.deleted_rows.iter().map(|keys| StaleRange {
                family: Family::Rows,
                from: row(&keys.start),
                to: row(&keys.end),
                is_empty: true,
            });
            // These need no durable task, because the review of the trim erases them at the latest.
            shared.core.erasure.ledger().add_emptied(deleted);
            mem.hard.meta.layout.raise_first(floor.entry);
            mem.entry_cache.remove_before(floor.entry);
            steps.push(mem.put_hard_state(shared.id));
            Ok(Change {
                then: Completion::Switched(mem.hard.meta.layout.clone(), mem.next_visible()),
                ..Change::unsynced(steps)
            })
        });
    }

    /// Returns the mutations that delete the entries before `floor`.
    fn delete_entries(&self, layout: &Layout, floor: u64) -> Vec<Step> {
        let (id, family, tasks) = (self.id(), Family::Log, &self.shared().core.erasure);
        let mut steps = Vec::new();
        let mut first = layout.first();
        while first < floor
            && let Some((generation, end)) = layout.log_run(first)
        {
            let end = end.min(floor);
            let key = |index| keys::entry(id, generation, index).to_vec();
            steps.extend(group::delete_entries(id, generation, first..end));
            steps.push(tasks.emptied(id, family, key(0), key(end)));
            first = end;
        }
        steps
    }

    /// Returns the mutations that delete the index rows before `floor`, given the keys of the first few.
    fn delete_index_rows(&self, layout: &Layout, rows: &[Vec<u8>], floor: &[u8]) -> Vec<Step> {
        let (id, family, tasks) = (self.id(), Family::Rows, &self.shared().core.erasure);
        let Some(first) = rows.first() else {
            return Vec::new();
        };
        let row = |generation, key| keys::row(id, Table::Index, generation, key);
        let is_few = rows.len() as u64 <= POINT_DELETES_MAX;
        let mut steps = Vec::new();
        if is_few {
            steps.extend(rows.iter().map(|key| Step::Delete {
                family,
                key: row(layout.index_generation(key), key),
            }));
        }
        for (position, segment) in layout.index.iter().enumerate() {
            let is_above = segment.after.as_deref().is_some_and(|after| after >= floor);
            let is_deleted = layout
                .index_end(position)
                .is_some_and(|end| end < &first[..]);
            if is_above || is_deleted {
                continue;
            }
            let (start, to) = (row(segment.generation, &[]), row(segment.generation, floor));
            steps.push(tasks.emptied(id, family, start, to.clone()));
            if !is_few {
                // Overlapping range tombstones are expensive, so this one starts where the last one ended.
                let from = row(segment.generation, first);
                steps.push(Step::DeleteRange { family, from, to });
            }
        }
        steps
    }
}

impl Store {
    /// Atomically deletes all data of a group, queues it for erasure, and leaves a tombstone with the vote.
    /// The group can never be opened again. Calls `done` once that is durable. The write is small, so it fits
    /// on a nearly full disk. Destroying a group twice succeeds.
    ///
    /// # Errors
    /// Passes [`Error::GroupOpen`] to `done` if the group has a handle.
    pub fn destroy(&self, id: GroupId, done: Done) {
        self.destroy_all(vec![(id, done)]);
    }

    /// Calls [`destroy`](Self::destroy) for each group, with one fsync. Blocks while it reads their states.
    pub fn destroy_all(&self, groups: Vec<(GroupId, Done)>) {
        // All reads come first: a read after a range deletion sorts all range deletions of the memtable again.
        let open = |(id, done)| (self.group(id), done);
        let opened: Vec<_> = groups.into_iter().map(open).collect();
        let remove = |(group, done)| self.remove(group, DESTROYED, done);
        let wake_ups: Vec<WriterWakeUp> = opened.into_iter().filter_map(remove).collect();
        drop(wake_ups);
    }

    /// Like [`destroy`](Self::destroy), but [`admit`](Self::admit) makes the group usable again.
    ///
    /// # Errors
    /// Passes [`Error::GroupOpen`] to `done` if the group has a handle.
    pub fn release(&self, id: GroupId, done: Done) {
        drop(self.remove(self.group(id), RELEASED, done));
    }

    /// Prepares an empty or released group for a leader's entries: removes its tombstone, and saves `vote` unless
    /// the stored vote has a later term. Calls `done` once that is durable.
    ///
    /// # Errors
    /// Passes an error to `done`: [`Error::GroupOpen`] if the group is in use, [`Error::Destroyed`], or
    /// [`Error::Misuse`] if the group has entries.
    pub fn admit(&self, id: GroupId, vote: Vote, done: Done) {
        let core = self.core();
        // A snapshot install can outlive the group's handles, and must not write to the admitted group.
        if core.groups.memory(id).is_some() {
            return done(Err(Error::GroupOpen(id)));
        }
        let group = match core.groups.open(core, id) {
            Ok(group) => group,
            Err(error) => return done(Err(error)),
        };
        let shared = group.shared();
        let mut mem = shared.mem();
        if mem.hard.inline_rows.get(TOMBSTONE_KEY) == Some(&[RELEASED]) {
            mem.is_destroyed = false;
            *shared.written() = VisibleState::default();
        }
        drop(mem);
        shared.change(done, |mem| {
            if mem.last.is_some() {
                return Err(Error::Misuse(format!("group {id} has entries")));
            }
            let later = mem.hard.vote.filter(|stored| stored.term > vote.term);
            mem.hard.vote = later.or(Some(vote));
            mem.hard.inline_rows = InlineRows::default();
            Ok(Change::synced(vec![mem.put_hard_state(id)]))
        });
    }

    /// Queues the removal of a group, given the result of opening it.
    fn remove(
        &self,
        opened: Result<Group, Error>,
        tombstone: u8,
        done: Done,
    ) -> Option<WriterWakeUp> {
        let group = match opened {
            Ok(group) => group,
            // The first call may not be durable yet.
            Err(Error::Destroyed(_)) => {
                self.write(Vec::new(), true, done);
                return None;
            }
            Err(error) => {
                done(Err(error));
                return None;
            }
        };
        let (id, tasks) = (group.id(), &self.core().erasure);
        let queued = group.shared().try_change(done, |mem| {
            let due = mem.hard.inline_rows.get(DUE_KEY).map(records::decode_due);
            let was = due.transpose().map_err(Error::Read)?;
            let mut steps = DueChange { was, is: None }.steps(id);
            // Whole files are dropped from an emptied range of the log, at any later time. So a group that may
            // return continues with a generation above that range.
            let generation = mem.hard.meta.layout.next_generation;
            let layout = match tombstone {
                RELEASED => Layout::at_generation(generation),
                _ => Layout::default(),
            };
            if !mem.is_pristine() || mem.hard.meta.staged.is_some() {
                for family in [Family::Log, Family::Rows] {
                    let (from, mut to) = keys::group_range(id);
                    if tombstone == RELEASED && family == Family::Log {
                        to = keys::entry(id, generation, 0).to_vec();
                    }
                    steps.push(tasks.emptied(id, family, from.clone(), to.clone()));
                    steps.push(Step::DeleteRange { family, from, to });
                }
            }
            let tombstone = (TOMBSTONE_KEY.to_vec(), Some(vec![tombstone]));
            mem.hard = HardState {
                vote: mem.hard.vote,
                inline_rows: InlineRows::default().with([tombstone]),
                meta: Meta {
                    layout: layout.clone(),
                    ..Meta::default()
                },
                ..HardState::default()
            };
            mem.last = None;
            mem.is_destroyed = true;
            mem.entry_cache.clear();
            steps.push(mem.put_hard_state(id));
            Ok(Change {
                then: Completion::Switched(layout, mem.next_visible()),
                ..Change::synced(steps)
            })
        });
        queued.map_err(|(error, done)| done(Err(error))).ok()
    }

    /// Returns whether a group was destroyed or released. Queued writes are not visible.
    ///
    /// # Errors
    /// Fails if the hard state cannot be read.
    pub fn is_destroyed(&self, id: GroupId) -> Result<bool, Error> {
        Ok(self.state_row(id, TOMBSTONE_KEY)?.is_some())
    }
}

impl QueuedState {
    /// Checks that the entries up to `last` are purged and applied.
    fn check_settled(&self, id: GroupId, last: u64) -> Result<(), Error> {
        let marks = [self.hard.meta.purged, self.hard.applied];
        if marks.iter().all(|it| it.is_some_and(|it| it.index >= last)) {
            return Ok(());
        }
        let detail = format!("entry {last} of group {id} is not both purged and applied");
        Err(Error::Misuse(detail))
    }
}
