//! Reacts when the link to a peer comes up or goes down.

use std::sync::Arc;

use accord_transport::NodeId;

use crate::controllers::recovery::news;
use crate::groups::elections::CampaignQueue;
use crate::groups::readmission;
use crate::node::services::Services;

/// Handles a peer that has become reachable or can replicate again.
pub(crate) fn on_peer_up(services: &Arc<Services>, node: NodeId) {
    let (ctx, groups) = (&services.ctx, &services.groups);
    news::report(&services.recovery, &services.witness, node);
    if ctx.is_available(node) {
        services.hibernation.returned(node);
    }
    for group in groups.all() {
        group.check_leader();
        if !ctx.takes_part(group.id, node) {
            continue;
        }
        let Some(replica) = group.open_replica() else {
            continue;
        };
        group.recover_commit_index_soon(&replica);
        if readmission::is_detached(&group, node) {
            groups.elections.readmit(group, node);
            continue;
        }
        let leader = replica.consensus.leadership().confirmed();
        // The group may have a quorum again.
        if !leader.is_some_and(|leader| ctx.may_lead(group.id, leader)) {
            groups
                .elections
                .ensure_leader(&group, CampaignQueue::LeaderLost);
        }
    }
}

/// Handles a peer that has become unreachable.
pub(crate) fn went_down(services: &Arc<Services>, node: NodeId) {
    tracing::warn!(node, "lost a peer");
    replace_leader(services, node);
}

/// Starts elections in the open groups that `node` leads.
pub(super) fn replace_leader(services: &Arc<Services>, node: NodeId) {
    for group in services.groups.all() {
        group.check_leader();
        let led = group
            .open_replica()
            .is_some_and(|replica| replica.consensus.leadership().likely() == Some(node));
        if led && !services.ctx.is_stopping() {
            let elections = Arc::clone(&services.groups.elections);
            tokio::spawn(elections.replace_leader(group, node));
        }
    }
}
