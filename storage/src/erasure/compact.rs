//! Removes old values from the files: clears the journal and compacts the stale ranges.
//!
//! A compaction keeps every value that an open snapshot can see, so it starts only after older snapshots are
//! dropped. All functions here block, some for minutes.

use std::time::Duration;

use super::{Cutoff, damaged, for_each_page};
use crate::core::Core;
use crate::engine::{Family, Step};
use crate::error::Error;
use crate::keys::{self, TaskKind};
use crate::records::{self, StaleRange};
use crate::space::Space;
use crate::store::Store;

/// Two stale ranges are compacted together if at most this much data lies between them: about one SST file,
/// which separate compactions would rewrite twice.
const GAP_BYTES_MAX: u64 = 16 << 20;
/// The same limit for reclaiming space, which should rewrite little live data.
const RECLAIM_GAP_BYTES_MAX: u64 = 1 << 20;
/// The least space that is worth a compaction of its own, unless the disk is short of space.
const RECLAIM_BYTES_MIN: u64 = 4 << 20;
/// The interval between checks for dropped snapshots and deleted files.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Store {
    /// Removes from all files the old values in the ranges that became stale before `cutoff`.
    ///
    /// # Errors
    /// Fails if the store is closed or has failed. The unfinished tasks stay queued.
    pub fn erase(&self, cutoff: Cutoff) -> Result<(), Error> {
        let core = self.core();
        let mut has_begun = false;
        for_each_page(core, TaskKind::Stale, |mut tasks| {
            tasks.retain(|(key, _)| keys::parse_task(key).is_some_and(|task| task.2 < cutoff.0));
            if tasks.is_empty() {
                return Ok(());
            }
            if !std::mem::replace(&mut has_begun, true) {
                let writes = core.engine.visible_writes();
                wait_until(core, || !core.engine.has_view_before(writes))?;
                clear_journal(core)?;
            }
            let ranges = tasks.iter().map(|(_, value)| records::decode_stale(value));
            let ranges: Result<_, String> = ranges.collect();
            let ranges = ranges.map_err(|detail| damaged(core, &detail))?;
            for range in merge(core, ranges, GAP_BYTES_MAX) {
                compact(core, &range)?;
            }
            // An iterator keeps the files that it reads.
            let mut files = core.engine.obsolete_files(None);
            wait_until(core, || {
                files = core.engine.obsolete_files(Some(&files));
                files.is_empty()
            })?;
            let family = Family::Facts;
            let finished = tasks
                .into_iter()
                .map(|(key, _)| Step::Delete { family, key });
            self.write_blocking(finished.collect())
        })
    }

    /// Returns whether [`reclaim`](Self::reclaim) has any work.
    pub fn can_reclaim(&self) -> bool {
        self.core().erasure.ledger().has_emptied()
    }

    /// Frees the disk space of destroyed groups and of data below floors. Leaves small amounts to
    /// [`erase`](Self::erase), and postpones all work while an older snapshot is open.
    ///
    /// # Errors
    /// Fails if the store is closed or has failed.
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
            clear_journal(core)?;
        }
        for range in merge(core, ranges, RECLAIM_GAP_BYTES_MAX) {
            let bytes = core.engine.file_bytes(range.family, &range.from, &range.to);
            if bytes >= bytes_min {
                compact(core, &range)?;
            }
        }
        Ok(())
    }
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
    checked(core, core.engine.clear_journal())
}

fn compact(core: &Core, range: &StaleRange) -> Result<(), Error> {
    let compacted = core.engine.compact(range.family, &range.from, &range.to);
    checked(core, compacted)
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

fn wait_until(core: &Core, mut is_reached: impl FnMut() -> bool) -> Result<(), Error> {
    while !is_reached() {
        if core.stop.wait(POLL_INTERVAL) {
            return Err(Error::Closed);
        }
    }
    Ok(())
}
