//! Returns the busy channels that this node leads from full Raft to the fast path (docs/adr/0017).
//!
//! An idle channel returns by hibernating. For a busy one, the leader holds its proposals for about one commit and
//! switches in place. Its followers switch when they receive its next request.

use std::sync::Arc;
use std::time::Duration;

use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use futures_util::StreamExt;
use futures_util::stream;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::witness::Witness;

/// The feature level from which followers return with their leader. An older follower would stay on full Raft, and
/// receive no heartbeats.
const LEVEL: u32 = 11;
/// The interval between scans of the open groups.
const SCAN_INTERVAL: Duration = PING_EVERY.saturating_mul(2);
/// The maximum number of groups that hold their proposals at the same time.
const CONCURRENT_RETURNS_MAX: usize = 4;
/// The maximum number of attempts per scan, which allows 100 per second. Each loads a group's state on every replica.
const RETURNS_PER_SCAN_MAX: usize = 64;
/// The idle time after which a group is left to hibernate instead.
const IDLE_MS_MAX: u64 = 1_000;

pub(crate) struct ReturnToFastPath {
    groups: Arc<Groups>,
    witness: Arc<Witness>,
}

impl ReturnToFastPath {
    pub(crate) fn new(groups: Arc<Groups>, witness: Arc<Witness>) -> Self {
        ReturnToFastPath { groups, witness }
    }
}

impl Controller for ReturnToFastPath {
    const NAME: &'static str = "fast-path";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let mut due = self.groups.all();
        due.retain(|group| should_return(group));
        due.truncate(RETURNS_PER_SCAN_MAX);
        if !due.is_empty() && self.witness.has_level(LEVEL) {
            stream::iter(due)
                .for_each_concurrent(CONCURRENT_RETURNS_MAX, return_group)
                .await;
        }
        Ok(Next::Beat(SCAN_INTERVAL))
    }
}

async fn return_group(group: GroupHandle) {
    // The conditions may have changed while earlier groups returned.
    if let Some(replica) = group.open_replica().filter(|_| should_return(&group)) {
        replica.consensus.return_as_leader().await;
    }
}

/// Whether this node leads a busy group on full Raft, and expects neither a new leader nor new voters.
fn should_return(group: &Group) -> bool {
    let (ctx, Some(replica)) = (&group.ctx, group.open_replica()) else {
        return false;
    };
    let consensus = &replica.consensus;
    // The leader waits for every voter, so a missing or slow one would only delay writes.
    let is_healthy = |node: NodeId| ctx.takes_part(group.id, node) && !ctx.has_resigned(node);
    consensus.may_return_as_leader()
        && ctx.now_ms().saturating_sub(group.used_ms()) < IDLE_MS_MAX
        && !ctx.is_draining()
        && group.placement().is_none_or(|it| it.moving.is_none())
        && consensus.voters().into_iter().all(is_healthy)
        && consensus.behind().is_empty()
}
