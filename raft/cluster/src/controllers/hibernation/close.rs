//! Closes a retired group.

use std::sync::Arc;

use accord_runtime::vital;
use tokio::task::JoinHandle;

use crate::groups::Groups;
use crate::groups::registry::Retired;

/// Whether a closing replica keeps or purges its Raft log. Messages are retained in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    Kept,
    /// Purges all entries except the last. Every replica has that entry, so a waking leader finds each
    /// follower's match index with its first request. The leader needs one entry for that request; with an
    /// empty log it would send a snapshot.
    Purged,
}

/// Spawns a task that closes the group. The group can be reopened once the task ends.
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
    // Dropping the group stops its lane and its other tasks.
    drop(group);
    if let Some(replica) = replica {
        let led = replica.consensus.leadership().is_this_node();
        let stored = replica.consensus.group().clone();
        replica.consensus.stop().await;
        drop(replica);
        if led {
            groups.registry.record_closed_as_leader(id);
        }
        if log == Log::Purged
            && let Some(last) = stored.log_state().last
            && let Some(before_last) = last.index.checked_sub(1)
        {
            accord_consensus::purge(&stored, before_last);
        }
        stored.released().await;
        groups.record_closed();
    }
    groups.registry.closed(id, closed);
}
