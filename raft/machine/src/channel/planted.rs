//! The switches of the planted bugs in a channel's state machine (docs/internals/architecture.md).

use std::sync::atomic::{AtomicBool, Ordering};

static IS_DOUBLING: AtomicBool = AtomicBool::new(false);
static IS_UNFENCED: AtomicBool = AtomicBool::new(false);
static IS_LOSING_UPDATES: AtomicBool = AtomicBool::new(false);

/// Makes a repeated append add its text again.
pub fn double_appends() {
    IS_DOUBLING.store(true, Ordering::SeqCst);
}

/// Makes a transaction's condition accept any version of a key that exists.
pub fn lose_updates() {
    IS_LOSING_UPDATES.store(true, Ordering::SeqCst);
}

/// Makes a leased job accept appends under any lease.
pub fn unfence_appends() {
    IS_UNFENCED.store(true, Ordering::SeqCst);
}

#[must_use]
pub fn is_unfenced() -> bool {
    IS_UNFENCED.load(Ordering::Relaxed)
}

pub(super) fn is_doubling() -> bool {
    IS_DOUBLING.load(Ordering::Relaxed)
}

pub(super) fn is_losing_updates() -> bool {
    IS_LOSING_UPDATES.load(Ordering::Relaxed)
}
