//! Transfers the leadership of damaged replicas while a peer fetches its own.
//!
//! Only a leader sends snapshots, and a damaged one cannot read them. Its restart would end that, but waits for the
//! peer's repair.

use accord_runtime::lock::lock;
use accord_transport::NodeId;

use super::Scrub;
use crate::controllers::leadership;
use crate::groups::group::Group;

impl Scrub {
    /// Returns false if a group has no intact successor.
    pub(super) async fn hand_over_damaged(&self) -> bool {
        let mut fetching: Vec<NodeId> = (lock(&self.state).reports.iter())
            .filter_map(|(node, report)| (report.groups_set_aside > 0).then_some(*node))
            .collect();
        fetching.retain(|node| self.ctx.is_up(*node));
        if fetching.is_empty() {
            return true;
        }
        let mut groups = self.groups.open();
        groups.retain(|group| self.ctx.store.is_damaged(group.id) && may_send_to(group, &fetching));
        let mut has_successors = true;
        for group in groups {
            match self.intact_voter(&group).await {
                Some(node) => leadership::hand_over(group, vec![node]).await,
                None => has_successors = false,
            }
        }
        has_successors
    }

    async fn intact_voter(&self, group: &Group) -> Option<NodeId> {
        let (mut peers, voters) = (self.ctx.peers(), group.replicas()?);
        peers.retain(|peer| voters.contains(&peer.node()) && group.may_lead(peer.node()));
        for peer in peers {
            if !self.intact_on(&peer, &[group.id]).await.ok()?.is_empty() {
                return Some(peer.node());
            }
        }
        None
    }
}

/// Whether this node leads one of `nodes` on full Raft, which a replica needs to catch up.
fn may_send_to(group: &Group, nodes: &[NodeId]) -> bool {
    group.open_replica().is_some_and(|replica| {
        let consensus = &replica.consensus;
        consensus.leadership().is_this_node()
            && !consensus.is_on_fast_path()
            && consensus.voters().iter().any(|node| nodes.contains(node))
    })
}
