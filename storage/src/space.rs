//! Watches the disk from a thread of its own, off the path of every write, brings the
//! acknowledged mark to it, and tends the write-ahead log.
//!
//! A full disk is worse than a refusal: RocksDB may not open again on one. So the node must stop accepting while
//! there is still disk space to flush and compact. A file system without free inodes is as full as one without free
//! blocks.

use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::core::Core;
use crate::store::JOURNAL;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Walking the directory costs a system call per file, so it is done rarely.
const MEASURE_EVERY_CHECKS: u64 = 10;
/// Free inodes that count as much as all of `free_bytes_min`: flushes and compactions make new files
/// before they remove old ones, a few dozen at a time.
const FREE_FILES_MIN: u64 = 1_024;

/// How much of the disk is free, in steps. Each leaves more to what the store writes by itself than the
/// one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Less than an eighth of what is asked for.
    Full,
    /// Less than half of it.
    Scarce,
    /// Less than all of it.
    Short,
    #[default]
    Ample,
}

impl Space {
    const ALL: [Space; 4] = [Space::Full, Space::Scarce, Space::Short, Space::Ample];

    /// What `free` of `free_min` comes to. It takes a quarter more to leave a step than to fall to it: what is free
    /// goes up and down with every compaction, and the decisions that depend on the step must not.
    fn of(free: u64, free_min: u64, before: Space) -> Space {
        let is_reached = |space: &Space| {
            let bound = match space {
                Space::Full => 0,
                Space::Scarce => free_min / 8,
                Space::Short => free_min / 2,
                Space::Ample => free_min,
            };
            let more = if *space > before { bound / 4 } else { 0 };
            free >= bound.saturating_add(more)
        };
        let reached = Space::ALL.into_iter().rev().find(is_reached);
        reached.unwrap_or(Space::Full)
    }
}

/// What was found at the last check.
#[derive(Debug)]
pub struct Latest(AtomicU8);

impl Default for Latest {
    fn default() -> Self {
        Latest(AtomicU8::new(Space::default() as u8))
    }
}

impl Latest {
    pub fn get(&self) -> Space {
        let found = usize::from(self.0.load(Ordering::Relaxed));
        Space::ALL.get(found).copied().unwrap_or_default()
    }

    pub fn set(&self, space: Space) {
        self.0.store(space as u8, Ordering::Relaxed);
    }
}

/// Ends the watches at once, without waiting for their next check.
#[derive(Debug, Default)]
pub struct Stop {
    stopped: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    pub fn stop(&self) {
        *self.stopped.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_all();
    }

    /// Waits for the next check; true when there shall be none.
    pub fn wait(&self, time: Duration) -> bool {
        let stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        let (stopped, _) = self
            .changed
            .wait_timeout_while(stopped, time, |stopped| !*stopped)
            .unwrap_or_else(PoisonError::into_inner);
        *stopped
    }
}

/// Checks until the store is stopped.
pub fn run(core: &Core, dir: &Path, free_bytes_min: u64) {
    for round in 1u64.. {
        if core.stop.wait(CHECK_EVERY) {
            return;
        }
        check(core, dir, free_bytes_min);
        if round.is_multiple_of(MEASURE_EVERY_CHECKS) {
            measure(core, dir);
        }
        if core.engine.background_errors() > 0 {
            core.fail("RocksDB could not write in the background; its LOG says why".into());
            return;
        }
        if let Err(error) = core.mark.sync() {
            core.fail(format!(
                "the fsync of the acknowledged mark failed: {error}"
            ));
            return;
        }
        // Last, because it may wait for tables that are being written.
        if let Err(error) = core.engine.tidy() {
            core.fail(format!("the write-ahead log cannot be tended: {error}"));
            return;
        }
    }
}

/// Looks how much is free, as of now.
pub fn check(core: &Core, dir: &Path, free_bytes_min: u64) {
    let disk = match rustix::fs::statvfs(dir) {
        Ok(disk) => disk,
        Err(error) => {
            tracing::warn!(%error, dir = %dir.display(), "free space is unknown");
            return;
        }
    };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    core.counters.free_bytes.store(free, Ordering::Relaxed);
    let before = core.space.get();
    let files = match disk.f_files {
        // A file system that makes inodes as it needs them.
        0 => Space::Ample,
        _ => Space::of(disk.f_favail, FREE_FILES_MIN, before),
    };
    let space = Space::of(free, free_bytes_min, before).min(files);
    core.space.set(space);
    if space != before {
        let free_files = disk.f_favail;
        tracing::warn!(free, free_bytes_min, free_files, ?space, "disk space");
    }
}

/// Sums up the sizes of the store's files. `dir` is the database's.
pub fn measure(core: &Core, dir: &Path) {
    let wal = bytes_in(&dir.with_file_name(JOURNAL));
    let all = bytes_in(dir) + wal;
    core.counters.disk_bytes.store(all, Ordering::Relaxed);
    core.counters.wal_bytes.store(wal, Ordering::Relaxed);
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    // A file may vanish between the listing and the look at it.
    let sizes = files.map(|file| file.metadata().map_or(0, |file| file.len()));
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_left_only_with_a_quarter_more_than_it_was_fallen_to() {
        let mut space = Space::Ample;
        let mut steps = Vec::new();
        for free in [
            800, 799, 801, 999, 400, 399, 420, 499, 500, 100, 99, 124, 125, 1_000, 800,
        ] {
            let next = Space::of(free, 800, space);
            if next != space {
                steps.push((free, next));
            }
            space = next;
        }
        let expected = [
            (799, Space::Short),
            (399, Space::Scarce),
            (500, Space::Short),
            (100, Space::Scarce),
            (99, Space::Full),
            (125, Space::Scarce),
            (1_000, Space::Ample),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn any_amount_is_some_step() {
        for before in Space::ALL {
            assert_eq!(Space::of(0, 0, before), Space::Ample);
            assert_eq!(Space::of(u64::MAX, u64::MAX, before), Space::Ample);
            assert_eq!(Space::of(1 << 40, u64::MAX, before), Space::Full);
            let found = Latest::default();
            found.set(before);
            assert_eq!(found.get(), before);
        }
    }
}
