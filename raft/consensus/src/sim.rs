//! Hooks that exist only in the simulation. Their state is local to the simulating thread, as in
//! `accord_storage::sim`.

use std::cell::Cell;
use std::cell::RefCell;
use std::collections::BTreeSet;

use accord_transport::NodeId;

thread_local! {
    static LEADER_RESTORE: Cell<bool> = const { Cell::new(false) };
    static FAST_PATH_NODES: RefCell<BTreeSet<NodeId>> = const { RefCell::new(BTreeSet::new()) };
}

/// Begins a simulation on this thread.
pub fn begin() {
    LEADER_RESTORE.set(false);
    FAST_PATH_NODES.take();
}

/// Whether `node` has opened any replica on the fast path in this simulation run.
pub fn has_run_fast_path(node: NodeId) -> bool {
    FAST_PATH_NODES.with_borrow(|nodes| nodes.contains(&node))
}

pub(crate) fn record_fast_path(node: NodeId) {
    FAST_PATH_NODES.with_borrow_mut(|nodes| nodes.insert(node));
}

/// A restarted leader goes on as leader of its term, which the product never allows.
pub fn restore_leaders() {
    LEADER_RESTORE.set(true);
}

pub(crate) fn restores_leaders() -> bool {
    LEADER_RESTORE.get()
}

/// Returns the membership that a log entry sets, if it is such an entry.
pub fn membership_in(entry: accord_storage::Entry) -> Option<crate::Membership> {
    crate::openraft::membership::in_entry(entry)
}
