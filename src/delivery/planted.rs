//! The planted bugs of catch-up. `socket/planted.rs` enables them.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

use accord_raft::machine::Committed;

pub static SKIPS_MESSAGE: AtomicBool = AtomicBool::new(false);
pub static SKIPS_CHANGE: AtomicBool = AtomicBool::new(false);

/// Drops the first message or the first change of a history page, if that bug is planted.
pub fn without_first(page: &Committed) -> Committed {
    let skipped = |bug: &AtomicBool| usize::from(bug.load(Ordering::Relaxed));
    Committed {
        messages: page
            .messages
            .iter()
            .skip(skipped(&SKIPS_MESSAGE))
            .cloned()
            .collect(),
        changes: page
            .changes
            .iter()
            .skip(skipped(&SKIPS_CHANGE))
            .cloned()
            .collect(),
        ..*page
    }
}
