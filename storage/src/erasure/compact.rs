//! Removes old values from the files: clears the journal and compacts the stale ranges.
//!
//! A compaction keeps every value that an open snapshot can see, so it starts only after older snapshots are
//! dropped. All functions here block, some for minutes.
//!
//! A flush or compaction that fills the disk fails the store, so each starts only if its output fits.

use std::iter;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Cutoff, damaged, for_each_page};
use crate::core::Core;
use crate::damage;
use crate::engine::{Family, Step};
use crate::error::Error;
use crate::keys::{self, TaskKind};
use crate::records::{self, StaleRange};
use crate::space::Space;
use crate::store::Store;
use crate::types::GroupId;

/// Two stale ranges are compacted together if at most this much data lies between them: about one SST file,
/// which separate compactions would rewrite twice.
const GAP_BYTES_MAX: u64 = 16 << 20;
/// The same limit for reclaiming space, which should rewrite little live data.
const RECLAIM_GAP_BYTES_MAX: u64 = 1 << 20;
/// The least space that is worth a compaction of its own, unless the disk is short of space.
const RECLAIM_BYTES_MIN: u64 = 4 << 20;
/// The most that a compaction writes before it deletes its inputs. RocksDB limits the inputs of one step to 25
/// files of the base level.
const COMPACTION_BYTES_MAX: u64 = 200 << 20;
/// The least space in a range that may include a whole SST file.
const DROP_BYTES_MIN: u64 = 1 << 20;
/// The interval between checks for dropped snapshots.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// One minute.
const POLLS_BEFORE_WARNING: u64 = 3_000;
/// The interval between attempts to delete obsolete files. Each attempt lists the directory.
const DELETE_INTERVAL: Duration = Duration::from_millis(200);

impl Store {
    /// Removes from all files the old values in the ranges that became stale before `cutoff`.
    ///
    /// # Errors
    /// Returns [`Error::NoSpace`] if a compaction might not fit on the disk. Also fails if the store is closed
    /// or has failed. The unfinished tasks stay queued.
    pub fn erase(&self, cutoff: Cutoff) -> Result<(), Error> {
        let core = self.core();
        let (mut has_begun, mut blocked) = (false, Ok(()));
        for_each_page(core, TaskKind::Stale, |mut tasks| {
            tasks.retain(|(key, _)| keys::parse_task(key).is_some_and(|task| task.2 < cutoff.0));
            if tasks.is_empty() {
                return Ok(());
            }
            if !std::mem::replace(&mut has_begun, true) {
                // Do not flush for compactions that cannot follow.
                check_room(core, output_bytes(core, Family::Log, 0))?;
                wait_for_older_snapshots(core)?;
                clear_journal(core)?;
            }
            let ranges = tasks.iter().map(|(_, value)| records::decode_stale(value));
            let ranges: Result<Vec<_>, String> = ranges.collect();
            let ranges = ranges.map_err(|detail| damaged(core, &detail))?;
            let mut tasks: Vec<_> = tasks.into_iter().zip(&ranges).collect();
            for range in merge(core, ranges.clone(), GAP_BYTES_MAX) {
                match compact(core, &range, 0) {
                    // A damaged file must not keep the other ranges from being erased.
                    Err(error @ Error::Read(_)) => {
                        let keys = &range.from..=&range.to;
                        tasks.retain(|(_, it)| {
                            it.family != range.family || !keys.contains(&&it.from)
                        });
                        blocked = Err(error);
                    }
                    compacted => compacted?,
                }
            }
            delete_obsolete_files(core)?;
            let family = Family::Facts;
            let finished = tasks
                .into_iter()
                .map(|((key, _), _)| Step::Delete { family, key });
            self.write_blocking(finished.collect())
        })?;
        blocked
    }

    /// Measures whether a flush and `bytes` more fit on the disk.
    pub fn has_room(&self, bytes: u64) -> bool {
        check_room(self.core(), bytes).is_ok()
    }

    /// Returns whether [`reclaim`](Self::reclaim) has any work.
    pub fn can_reclaim(&self) -> bool {
        self.core().erasure.ledger().has_emptied()
    }

    /// Returns whether an erasure waits for a snapshot to be dropped. Its holder should then finish soon.
    pub fn is_erasure_waiting(&self) -> bool {
        self.core().erasure.is_waiting.load(Ordering::Relaxed)
    }

    /// Frees the disk space of destroyed groups and of data below floors. Leaves small amounts to
    /// [`erase`](Self::erase), and postpones all work while an older snapshot is open.
    ///
    /// # Errors
    /// Returns [`Error::NoSpace`] if some work is postponed because it might not fit on the disk. Also fails if
    /// the store is closed or has failed.
    pub fn reclaim(&self) -> Result<(), Error> {
        let core = self.core();
        let ranges = core.erasure.ledger().take_emptied();
        let writes = core.engine.visible_writes();
        // Reads hold their snapshots briefly. Only a transfer to another replica takes long.
        if core.engine.has_view_before(writes)
            && (core.stop.wait(POLL_INTERVAL * 10) || core.engine.has_view_before(writes))
        {
            core.erasure.ledger().add_emptied(ranges);
            return Ok(());
        }
        let mut bytes_min = RECLAIM_BYTES_MIN;
        if self.space() < Space::Ample {
            bytes_min = 1;
            for range in &join_destroyed_groups(ranges.clone()) {
                self.drop_files(range)?;
            }
            if let Err(error) = clear_journal(core) {
                core.erasure.ledger().add_emptied(ranges);
                return Err(error);
            }
        }
        let mut result = Ok(());
        // The ledger has sorted the ranges already.
        let mut rest = ranges.clone().into_iter().peekable();
        for range in merge(core, ranges, RECLAIM_GAP_BYTES_MAX) {
            let is_part = |part: &StaleRange| part.family == range.family && part.from <= range.to;
            let parts: Vec<_> = iter::from_fn(|| rest.next_if(is_part)).collect();
            if file_bytes(core, &range) < bytes_min {
                continue;
            }
            let disjoint = merge(core, parts.clone(), 0);
            let dead_bytes = disjoint.iter().map(|part| file_bytes(core, part)).sum();
            match compact(core, &range, dead_bytes) {
                Err(Error::NoSpace) => {
                    core.erasure.ledger().add_emptied(parts);
                    result = Err(Error::NoSpace);
                }
                compacted => compacted?,
            }
        }
        result
    }

    /// Deletes the SST files that lie wholly in a range without live keys, which needs no free space. No view
    /// from before the range was emptied may be open.
    fn drop_files(&self, range: &StaleRange) -> Result<(), Error> {
        let core = self.core();
        // The rows of a destroyed group include its tombstone, so only the log's ranges are really empty.
        if range.family != Family::Log || file_bytes(core, range) < DROP_BYTES_MIN {
            return Ok(());
        }
        // RocksDB includes the end, which can be a live entry. A prefix of it sorts just before it.
        let last = &range.to[..range.to.len().saturating_sub(1)];
        if !core.engine.has_log_files(&range.from, last) {
            return Ok(());
        }
        // The files may hold the tombstones of entries in other files, so a new tombstone replaces those. Its
        // fsync also makes the floor durable. The second one is for a compaction that has moved the first.
        let delete = || {
            self.write_blocking(vec![Step::DeleteRange {
                family: range.family,
                from: range.from.clone(),
                to: range.to.clone(),
            }])
        };
        delete()?;
        checked(core, core.engine.drop_log_files(&range.from, last))?;
        delete()
    }
}

fn file_bytes(core: &Core, range: &StaleRange) -> u64 {
    core.engine.file_bytes(range.family, &range.from, &range.to)
}

/// Joins the sorted ranges that cover consecutive groups entirely. An SST file can span many small groups.
fn join_destroyed_groups(ranges: Vec<StaleRange>) -> Vec<StaleRange> {
    let whole_group = |range: &StaleRange| {
        let id = u64::from_be_bytes(range.from[..].try_into().ok()?);
        (keys::group_range(GroupId(id)).1 == range.to).then_some(id)
    };
    let mut ranges: Vec<_> = ranges
        .into_iter()
        .map(|it| (whole_group(&it), it))
        .collect();
    ranges.dedup_by(|(id, next), (last_id, kept)| {
        let joins = next.family == kept.family
            && last_id
                .zip(*id)
                .is_some_and(|(last, id)| last.checked_add(1) == Some(id));
        if joins {
            *last_id = *id;
            kept.to.clone_from(&next.to);
        }
        joins
    });
    ranges.into_iter().map(|(_, range)| range).collect()
}

/// Sorts `ranges`, and joins those with at most `gap_bytes_max` of data between them.
fn merge(core: &Core, mut ranges: Vec<StaleRange>, gap_bytes_max: u64) -> Vec<StaleRange> {
    ranges.sort();
    ranges.dedup_by(|next, kept| {
        let joins = next.family == kept.family
            && (next.from <= kept.to
                || core.engine.file_bytes(kept.family, &kept.to, &next.from) <= gap_bytes_max);
        if joins && next.to > kept.to {
            kept.to.clone_from(&next.to);
        }
        joins
    });
    ranges
}

/// Flushes the memtables, and deletes every journal segment that exists now.
fn clear_journal(core: &Core) -> Result<(), Error> {
    check_room(core, 0)?;
    checked(core, core.engine.clear_journal())
}

/// Compacts a range, of which `dead_bytes` are known to be deleted.
fn compact(core: &Core, range: &StaleRange, dead_bytes: u64) -> Result<(), Error> {
    check_room(core, output_bytes(core, range.family, dead_bytes))?;
    let errors = core.engine.background_errors();
    // RocksDB's C interface does not return the result.
    core.engine.compact(range.family, &range.from, &range.to);
    checked(core, damage::check_background_errors(core))?;
    match core.engine.background_errors() == errors {
        true => Ok(()),
        false => Err(Error::Read("a damaged file blocks the compaction".into())),
    }
}

/// Returns an upper estimate of the space that a compaction needs. Even a narrow range can overlap files that
/// span the whole column family.
fn output_bytes(core: &Core, family: Family, dead_bytes: u64) -> u64 {
    let live_bytes = core.engine.family_bytes(family).saturating_sub(dead_bytes);
    live_bytes.min(COMPACTION_BYTES_MAX)
}

/// Checks that a flush and `bytes` more fit on the disk.
fn check_room(core: &Core, bytes: u64) -> Result<(), Error> {
    let needed = bytes + core.engine.memtable_bytes();
    match core.engine.free_bytes() {
        Some(free) if free < needed => Err(Error::NoSpace),
        _ => Ok(()),
    }
}

/// Fails the store after an error. Closing the store interrupts flushes and compactions, so their results
/// mean nothing then.
fn checked(core: &Core, result: Result<(), String>) -> Result<(), Error> {
    if core.stop.wait(Duration::ZERO) {
        return Err(Error::Closed);
    }
    if let Err(reason) = result {
        core.fail(format!("erasure failed: {reason}"));
    }
    core.queue.check()
}

/// Deletes the files that are obsolete now. A read keeps the files that it uses, so this may wait.
fn delete_obsolete_files(core: &Core) -> Result<(), Error> {
    let mut files = core.engine.obsolete_files(None);
    while !files.is_empty() {
        if core.stop.wait(DELETE_INTERVAL) {
            return Err(Error::Closed);
        }
        checked(core, core.engine.delete_obsolete_files())?;
        files = core.engine.obsolete_files(Some(&files));
    }
    Ok(())
}

/// Waits until the snapshots that are open now are dropped. The longest of them belong to a scrub, which then
/// hurries, and to a transfer to another replica, which ends when one of its chunks times out.
fn wait_for_older_snapshots(core: &Core) -> Result<(), Error> {
    let writes = core.engine.visible_writes();
    let mut polls = 0;
    while core.engine.has_view_before(writes) {
        core.erasure.is_waiting.store(true, Ordering::Relaxed);
        if core.stop.wait(POLL_INTERVAL) {
            return Err(Error::Closed);
        }
        polls += 1;
        if polls == POLLS_BEFORE_WARNING {
            tracing::warn!("erasure is waiting for the end of a snapshot transfer");
        }
    }
    core.erasure.is_waiting.store(false, Ordering::Relaxed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(first: u64, last: u64) -> StaleRange {
        StaleRange {
            family: Family::Log,
            from: keys::group_range(GroupId(first)).0,
            to: keys::group_range(GroupId(last)).1,
            is_empty: true,
        }
    }

    #[test]
    fn a_joined_range_includes_no_live_group() {
        let below_floor = StaleRange {
            from: keys::entry(GroupId(8), 0, 0).to_vec(),
            to: keys::entry(GroupId(8), 0, 5).to_vec(),
            ..groups(8, 8)
        };
        let mut ranges = [1, 2, 3, 5, 7, 9].map(|id| groups(id, id)).to_vec();
        ranges.insert(5, below_floor.clone());
        let joined = [
            groups(1, 3),
            groups(5, 5),
            groups(7, 7),
            below_floor,
            groups(9, 9),
        ];
        assert_eq!(join_destroyed_groups(ranges), joined);
    }
}
