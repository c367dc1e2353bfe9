//! Simulated disks. A disk belongs to the test and outlives the node that uses it.
//!
//! All state is thread-local: a simulation runs on one thread and shares nothing with others.

mod disk;
mod durable;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use accord_runtime::sim::random;
pub(crate) use disk::Maps;
pub use disk::{Disk, DiskBackup, Fsync, Loss};
pub use durable::DurableGroup;

thread_local! {
    static MOUNTS: RefCell<BTreeMap<PathBuf, Disk>> = const { RefCell::new(BTreeMap::new()) };
}

/// Starts a simulation on this thread, with no disk mounted.
pub fn begin() {
    MOUNTS.with_borrow_mut(BTreeMap::clear);
}

/// Makes every store that is opened in `dir` use `disk`.
pub fn mount(dir: impl Into<PathBuf>, disk: &Disk) {
    MOUNTS.with_borrow_mut(|mounts| mounts.insert(dir.into(), disk.clone()));
}

pub(crate) fn mounted(dir: &Path) -> Option<Disk> {
    MOUNTS.with_borrow(|mounts| mounts.get(dir).cloned())
}

/// Waits for the simulated duration of one fsync of `disk`.
#[expect(
    clippy::disallowed_methods,
    reason = "the time that a simulated disk takes is simulated"
)]
pub(crate) async fn fsync_time(disk: &Disk) {
    match disk.fsync_ms() {
        0 => tokio::task::yield_now().await,
        ms => tokio::time::sleep(Duration::from_millis(ms)).await,
    }
}
