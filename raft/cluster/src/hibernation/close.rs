//! Closes a group that was retired.

use std::sync::Arc;

use accord_storage::vital;
use tokio::task::JoinHandle;

use crate::groups::Groups;
use crate::groups::registry::Retired;

/// What becomes of the Raft log of a replica that closes. Messages stay in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    Kept,
    /// Purged up to its last entry. All replicas have caught up to that entry, so a leader that wakes finds each
    /// follower's match index with the first request instead of searching for it. It asks with an entry in its hand:
    /// without any it would send a snapshot.
    Purged,
}

/// The task ends when the group can be opened again.
pub(super) fn begin(groups: &Arc<Groups>, retired: Retired, log: Log) -> JoinHandle<()> {
    let closing = close(Arc::clone(groups), retired, log);
    tokio::spawn(vital::task("closing", closing))
}

async fn close(groups: Arc<Groups>, retired: Retired, log: Log) {
    let (group, closed) = retired.into_parts();
    let id = group.id;
    if let Some(before) = group.before() {
        before.ended().await;
    }
    let replica = group.open_replica();
    // Its lane and whatever else works for it end with it.
    drop(group);
    if let Some(replica) = replica {
        let led = replica.consensus.leadership().is_this_node();
        let stored = replica.consensus.group().clone();
        replica.consensus.stop().await;
        drop(replica);
        if led {
            groups.registry.note_led(id);
        }
        if log == Log::Purged
            && let Some(last) = stored.log_state().last
            && let Some(before_last) = last.index.checked_sub(1)
        {
            accord_consensus::purge(&stored, before_last);
        }
        stored.released().await;
        groups.note_closed();
    }
    groups.registry.closed(id, closed);
}
