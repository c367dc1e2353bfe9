//! Deliberate bugs that verify that the fault tests can fail. Compiled only with the `planted-bugs` feature,
//! which production builds never enable.
//!
//! Each hook is called at the one place where its bug belongs. All hooks are inactive until a bug is enabled,
//! for example by [`plant`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::chunk::Item;
use crate::types::GroupId;

/// The names of this crate's planted bugs.
const ACK_BEFORE_FSYNC: &str = "ack_before_fsync";
const APPLIED_BEFORE_LOG: &str = "applied_before_log";
pub const NAMES: [&str; 2] = [ACK_BEFORE_FSYNC, APPLIED_BEFORE_LOG];

/// The 1-based position in [`NAMES`] of the enabled bug, or 0 for none.
static PLANTED: AtomicU8 = AtomicU8::new(0);
static FORGOTTEN: OnceLock<fn(GroupId, &[u8]) -> bool> = OnceLock::new();

/// Enables the bug `name` for the whole process. Returns false if this crate has no such bug.
pub fn plant(name: &str) -> bool {
    let found = (1..).zip(NAMES).find(|(_, known)| *known == name);
    if let Some((number, _)) = found {
        PLANTED.store(number, Ordering::SeqCst);
    }
    found.is_some()
}

/// Makes every snapshot install drop the state rows for which `forgotten` returns true. The bug belongs to
/// the Raft layer, but its hook has to be in this crate.
pub fn forget_when_installing(forgotten: fn(GroupId, &[u8]) -> bool) {
    FORGOTTEN.get_or_init(|| forgotten);
}

/// Returns whether writes are acknowledged without an fsync.
pub(crate) fn ack_before_fsync() -> bool {
    is_planted(ACK_BEFORE_FSYNC)
}

/// Returns whether log entries bypass the journal. Rows and applied positions then become durable, while
/// their entries stay in the memtable until RocksDB flushes it.
pub(crate) fn applied_before_log() -> bool {
    is_planted(APPLIED_BEFORE_LOG)
}

/// Removes the state rows that the planted bug drops from a snapshot.
pub(crate) fn without_forgotten(group: GroupId, mut items: Vec<Item<'_>>) -> Vec<Item<'_>> {
    items.retain(|item| match (item, FORGOTTEN.get()) {
        (Item::State { key, .. }, Some(forgotten)) => !forgotten(group, key),
        _ => true,
    });
    items
}

fn is_planted(name: &str) -> bool {
    let number = usize::from(PLANTED.load(Ordering::Relaxed));
    number
        .checked_sub(1)
        .is_some_and(|index| NAMES[index] == name)
}
