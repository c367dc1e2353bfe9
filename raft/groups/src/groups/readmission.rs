//! Re-admits a follower that a fast-path leader has detached.

use accord_transport::NodeId;

use crate::groups::group::GroupHandle;
use crate::groups::positions;

/// Whether this node leads the group and has detached `node`.
pub fn is_detached(group: &GroupHandle, node: NodeId) -> bool {
    let replica = group.open_replica();
    replica.is_some_and(|replica| replica.consensus.detached().contains(&node))
}

/// Requests the follower's last log id and re-admits the follower. Falls back to full Raft if that fails.
pub async fn readmit(group: GroupHandle, node: NodeId) {
    // Another task may have re-admitted the node. If it is down again, its next return starts a new task.
    let is_needed = || is_detached(&group, node) && group.ctx.takes_part(group.id, node);
    let Some(replica) = group.open_replica().filter(|_| is_needed()) else {
        return;
    };
    let last = positions::end_of_log(&group.ctx, node, group.id).await;
    if !last.is_some_and(|last| replica.consensus.readmit(node, last)) && is_needed() {
        // Ignore the error: a stopped replica has no follower to catch up.
        let _ = replica.consensus.fall_back().await;
    }
}
