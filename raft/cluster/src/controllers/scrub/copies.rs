//! Finds out whether the peers have what a repair would discard.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_transport::NodeId;

use super::Scrub;
use super::blocking;
use super::digests::GROUPS_MAX;
use crate::api::ReadError;
use crate::groups::positions;
#[cfg(feature = "sim")]
use crate::planted_membership::{Bug, is_planted};
use crate::rpc;

impl Scrub {
    /// Returns those of `groups` that this node needs, and that no other replica can read completely.
    pub(super) async fn without_copy(
        self: &Arc<Self>,
        groups: BTreeSet<GroupId>,
    ) -> Result<BTreeSet<GroupId>, ReadError> {
        #[cfg(feature = "sim")]
        if is_planted(Bug::DiscardedLastCopy) {
            return Ok(BTreeSet::new());
        }
        let scrub = Arc::clone(self);
        let located = blocking(move || {
            let located = groups
                .into_iter()
                .map(|id| Ok((id, scrub.possible_voters(id)?)));
            located.collect::<Result<BTreeMap<GroupId, Vec<NodeId>>, ReadError>>()
        });
        let mut located = located.await?;
        located.retain(|_, voters| voters.contains(&self.ctx.node()));
        let is_uncovered = located.contains_key(&DIRECTORY) && !self.is_directory_covered().await?;
        for peer in self.ctx.peers().iter().filter(|peer| peer.is_up()) {
            let held = located
                .iter()
                .filter(|(_, voters)| voters.contains(&peer.node()));
            for some in Vec::from_iter(held.map(|(id, _)| *id)).chunks(GROUPS_MAX) {
                for id in self.intact_on(peer, some).await? {
                    located.remove(&id);
                }
            }
        }
        Ok((located.into_keys().chain(is_uncovered.then_some(DIRECTORY))).collect())
    }

    /// Whether all peers are up, and have no damaged or missing replica.
    pub(super) async fn are_peers_sound(&self) -> bool {
        let (nodes, mut peers) = (self.ctx.nodes(), self.ctx.peers());
        peers.retain(|peer| nodes.contains(&peer.node()));
        let is_sound = |node| {
            self.report_of_voter(node)
                .is_some_and(|it| it.groups_damaged == 0)
        };
        self.send_reports(&peers).await.len() == peers.len()
            && peers.iter().all(|it| is_sound(it.node()))
    }

    /// A replica that cannot read the end of its log has nothing to compare with an intact one, which may lag. Every
    /// majority must then include a peer that still has its log.
    async fn is_directory_covered(&self) -> Result<bool, ReadError> {
        let (_, own) = positions::own(&self.ctx, &self.recovery, vec![DIRECTORY]).await?;
        let is_whole = !self.recovery.status_on_disk(DIRECTORY).lacks_state();
        if is_whole && own.iter().all(|it| it.position.last.is_some()) {
            return Ok(true);
        }
        let (nodes, mut with_log) = (self.ctx.nodes(), 0);
        let peers = Vec::from_iter(nodes.iter().filter_map(|node| self.ctx.peer(*node)));
        for peer in peers {
            if peer.is_up() {
                let reports =
                    rpc::positions::fetch(&peer, &[DIRECTORY], rpc::CLIENT_DEADLINE).await;
                with_log += reports
                    .iter()
                    .flatten()
                    .filter(|it| !it.is_recovering)
                    .count();
            }
        }
        Ok(with_log + quorum(nodes.len()) > nodes.len())
    }
}
