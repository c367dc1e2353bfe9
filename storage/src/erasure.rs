//! The durable queue of erasure work (docs/adr/0038).
//!
//! Deleting or overwriting a key leaves its old value in SST files and journal segments. Two kinds of task
//! record where such data may be:
//! - A *review* names log entries that the owner of the group must examine, because the store does not know
//!   which parts of a payload are still needed.
//! - A *stale range* names keys whose old values only a compaction removes.
//!
//! Invariants:
//! - A task is written before, or together with, the change that causes it.
//! - A task's key is unique, so deleting a finished task never deletes a newer one.
//! - A stale range is deleted only after its old values have left the files.

mod compact;
mod ledger;
pub(crate) mod shrink;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use crate::core::Core;
use crate::engine::{Family, Step};
use crate::error::Error;
use crate::group::{Change, Group, WriterWakeUp};
use crate::keys::{self, TaskKind};
use crate::read::Row;
use crate::records::{self, StaleRange};
use crate::store::Store;
use crate::types::{Done, GroupId, LogSpan, Table};
use ledger::Ledger;
pub use shrink::{Floor, TOMBSTONE_KEY};

/// The number of tasks that are read into memory at a time.
const PAGE_TASKS: usize = 16_384;

/// The in-memory state of the queue.
pub struct Tasks {
    /// The journal's sequence number at startup, which distinguishes this run's task ids from earlier ones.
    run: u64,
    next: AtomicU64,
    /// The size of the reviewed data that is known to be unneeded, since [`Store::reset_garbage_bytes`].
    garbage_bytes: AtomicU64,
    /// Whether an erasure waits for older snapshots to be dropped.
    is_waiting: AtomicBool,
    ledger: Mutex<Ledger>,
}

/// A point in the queue. It limits a pass to the tasks that existed when the pass began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cutoff(u128);

/// A queued review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedReview {
    id: u128,
    pub span: LogSpan,
}

impl Tasks {
    pub fn new(run: u64) -> Self {
        Self {
            run,
            next: AtomicU64::new(0),
            garbage_bytes: AtomicU64::new(0),
            is_waiting: AtomicBool::new(false),
            ledger: Mutex::default(),
        }
    }

    /// Returns the mutation that queues a review.
    pub fn review(&self, group: GroupId, span: &LogSpan) -> Step {
        self.put(TaskKind::Review, group, records::encode_span(span))
    }

    /// Returns the mutation that queues a compaction of the keys in `from..to`.
    pub fn stale(&self, group: GroupId, family: Family, from: Vec<u8>, to: Vec<u8>) -> Step {
        let range = StaleRange {
            family,
            from,
            to,
            is_empty: false,
        };
        self.put(TaskKind::Stale, group, records::encode_stale(&range))
    }

    /// Like [`stale`](Self::stale), for a range without live keys. [`Store::reclaim`] frees its space early.
    fn emptied(&self, group: GroupId, family: Family, from: Vec<u8>, to: Vec<u8>) -> Step {
        let range = StaleRange {
            family,
            from,
            to,
            is_empty: true,
        };
        self.put(TaskKind::Stale, group, records::encode_stale(&range))
    }

    /// Adds a stale range to `steps` for each of its range deletions.
    pub fn add_stale_ranges(&self, group: GroupId, steps: &mut Vec<Step>) {
        let deleted = steps.iter().filter_map(|step| match step {
            Step::DeleteRange { family, from, to } if from < to => {
                Some(self.stale(group, *family, from.clone(), to.clone()))
            }
            _ => None,
        });
        let tasks: Vec<Step> = deleted.collect();
        steps.extend(tasks);
    }

    /// Records the tasks among `steps`, which have just become visible to reads.
    pub fn observe(&self, steps: &[Step]) {
        for step in steps {
            if let Step::Put { family, key, value } = step
                && *family == Family::Facts
                && let Some((kind, group, _)) = keys::parse_task(key)
            {
                self.ledger().add(kind, group, value);
            }
        }
    }

    fn put(&self, kind: TaskKind, group: GroupId, value: Vec<u8>) -> Step {
        let id = self.id(self.next.fetch_add(1, Ordering::Relaxed));
        Step::Put {
            family: Family::Facts,
            key: keys::task(kind, group, id),
            value,
        }
    }

    fn id(&self, number: u64) -> u128 {
        u128::from(self.run) << u64::BITS | u128::from(number)
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        // Poisoning is harmless: no critical section can leave a partial update.
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Group {
    /// Reports that a queued review will free about this much space.
    pub fn add_garbage_bytes(&self, bytes: u64) {
        let tasks = &self.shared().core.erasure;
        tasks.garbage_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Queues a review of entries that are about to be applied. Does not fsync, and the write stays queued
    /// until the returned guard is dropped or another write wakes the writer.
    pub fn queue_review(&self, span: &LogSpan) -> Option<WriterWakeUp> {
        let shared = self.shared();
        let task = shared.core.erasure.review(shared.id, span);
        // Ignore errors: the apply that follows fails in the same way.
        let queued = shared.try_change(Box::new(drop), |_| Ok(Change::unsynced(vec![task])));
        queued.ok()
    }
}

impl Store {
    /// Returns the sum of all [`Group::add_garbage_bytes`] since the last [`Store::reset_garbage_bytes`].
    pub fn garbage_bytes(&self) -> u64 {
        self.core().erasure.garbage_bytes.load(Ordering::Relaxed)
    }

    pub fn reset_garbage_bytes(&self) {
        self.core()
            .erasure
            .garbage_bytes
            .store(0, Ordering::Relaxed);
    }

    /// Waits for all queued writes, and returns a cutoff that includes their tasks.
    ///
    /// # Errors
    /// Fails if the store is closed or has failed.
    pub async fn erasure_cutoff(&self) -> Result<Cutoff, Error> {
        let (sender, receiver) = oneshot::channel();
        // Ignore a send error: it means that the caller has stopped waiting.
        self.write(
            Vec::new(),
            false,
            Box::new(|result| drop(sender.send(result))),
        );
        receiver.await.unwrap_or(Err(Error::Closed))?;
        let tasks = &self.core().erasure;
        Ok(Cutoff(tasks.id(tasks.next.load(Ordering::Relaxed))))
    }

    /// Returns up to `limit` of a group's reviews from before `cutoff`, oldest first.
    ///
    /// # Errors
    /// Fails if the queue cannot be read.
    pub fn reviews(
        &self,
        group: GroupId,
        after: Option<&QueuedReview>,
        cutoff: Cutoff,
        limit: usize,
    ) -> Result<Vec<QueuedReview>, Error> {
        let key = |id| keys::task(TaskKind::Review, group, id);
        let from = key(after.map_or(0, |review| review.id + 1));
        let decode = |(key, value): Row| {
            let (_, _, id) = keys::parse_task(&key).ok_or("its key is malformed")?;
            let span = records::decode_span(&value)?;
            Ok(QueuedReview { id, span })
        };
        let rows = read_tasks(self.core(), from, key(cutoff.0), limit)?;
        let reviews: Result<_, String> = rows.into_iter().map(decode).collect();
        reviews.map_err(|detail| damaged(self.core(), &detail))
    }

    /// Replaces a group's finished reviews with a compaction of its state rows, which the reviewed entries
    /// may have overwritten. Calls `done` once that is written.
    pub fn finish_reviews(&self, group: GroupId, reviews: &[QueuedReview], done: Done) {
        let (from, to) = keys::table_range(group, Table::State);
        let mut steps = vec![self.core().erasure.stale(group, Family::Rows, from, to)];
        steps.extend(reviews.iter().map(|review| Step::Delete {
            family: Family::Facts,
            key: keys::task(TaskKind::Review, group, review.id),
        }));
        self.write(steps, false, done);
    }

    /// Queues a compaction of all groups, for data that was written before the store recorded tasks. Calls
    /// `done` once that is written.
    pub fn queue_full_compaction(&self, done: Done) {
        let (from, _) = keys::group_range(GroupId(0));
        let (_, to) = keys::group_range(GroupId(u64::MAX));
        let tasks = &self.core().erasure;
        let steps = [Family::Log, Family::Rows]
            .map(|family| tasks.stale(GroupId(0), family, from.clone(), to.clone()));
        self.write(steps.into(), false, done);
    }

    /// Returns the number of groups with tasks. It includes earlier runs' tasks, and excludes finished ones,
    /// only after [`count_erasures`](Self::count_erasures).
    pub fn erasures_pending(&self) -> usize {
        self.core().erasure.ledger().pending.len()
    }

    /// Lists the groups that [`erasures_pending`](Self::erasures_pending) counts.
    pub fn groups_to_erase(&self) -> Vec<GroupId> {
        let ledger = self.core().erasure.ledger();
        ledger.pending.keys().copied().collect()
    }

    /// Returns the groups that got a review after `cursor`, and the next cursor. The first cursor of a run is
    /// 0. The list is `None` if the store no longer remembers that far back.
    pub fn changed_groups(&self, cursor: u64) -> (Option<Vec<GroupId>>, u64) {
        self.core().erasure.ledger().changed_after(cursor)
    }

    /// Reads the whole queue to find the groups with tasks. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the queue cannot be read.
    pub fn count_erasures(&self) -> Result<(), Error> {
        let core = self.core();
        let began = core.erasure.ledger().stamp();
        let mut found = Ledger::default();
        for kind in [TaskKind::Review, TaskKind::Stale] {
            for_each_page(core, kind, |page| {
                for (key, value) in &page {
                    if let Some((kind, group, _)) = keys::parse_task(key) {
                        found.add(kind, group, value);
                    }
                }
                Ok(())
            })?;
        }
        core.erasure.ledger().replace_until(began, found);
        Ok(())
    }
}

/// Calls `visit` with all tasks of one kind, in key order.
fn for_each_page(
    core: &Core,
    kind: TaskKind,
    mut visit: impl FnMut(Vec<Row>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut from = keys::task(kind, GroupId(0), 0);
    let to = keys::task(kind, GroupId(u64::MAX), u128::MAX);
    loop {
        let page = read_tasks(core, from, to.clone(), PAGE_TASKS)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        from = keys::after(last);
        visit(page)?;
    }
}

fn read_tasks(core: &Core, from: Vec<u8>, to: Vec<u8>, limit: usize) -> Result<Vec<Row>, Error> {
    core.queue.check()?;
    let mut rows = core.engine.iterate(Family::Facts, from, to);
    rows.seek_to_first();
    let mut found = Vec::new();
    while found.len() < limit
        && let Some((key, value)) = rows.item()?
    {
        found.push((key.to_vec(), value.to_vec()));
        rows.step(true);
    }
    Ok(found)
}

fn damaged(core: &Core, detail: &str) -> Error {
    let error = Error::Read(format!("an erasure task: {detail}"));
    core.alarm.unreadable(None, None, &error);
    error
}
