//! The safety check: does every group of a node keep a majority of complete replicas without it (docs/adr/0060)?
//!
//! A repair's restart and an automatic rejoin wait for it, and operators ask it before they stop a node. It reserves
//! nothing.

mod redundancy;
pub(crate) mod shared;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::completeness;
use crate::controllers::completeness::Gap;
use crate::controllers::completeness::PAGE;
use crate::controllers::completeness::Placed;
use crate::controllers::hibernation::Hibernation;
use crate::groups::Groups;
use crate::health::recovery::Recovery;
use redundancy::VOTERS_MIN;

pub use redundancy::Redundancy;
pub use shared::Undecided;

pub(crate) struct Safety {
    ctx: Arc<Context>,
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    hibernation: Arc<Hibernation>,
    /// The peers that claim the turn to restart for a repair.
    restarting: Mutex<BTreeSet<NodeId>>,
    /// The latest shared check of each node.
    runs: Mutex<BTreeMap<NodeId, shared::Run>>,
}

impl Safety {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        recovery: &Arc<Recovery>,
        hibernation: &Arc<Hibernation>,
    ) -> Arc<Safety> {
        Arc::new(Safety {
            ctx: Arc::clone(&groups.ctx),
            groups: Arc::clone(groups),
            recovery: Arc::clone(recovery),
            hibernation: Arc::clone(hibernation),
            restarting: Mutex::default(),
            runs: Mutex::default(),
        })
    }

    pub(crate) fn set_restarting(&self, node: NodeId, is_restarting: bool) {
        let mut restarting = lock(&self.restarting);
        match is_restarting {
            true => restarting.insert(node),
            false => restarting.remove(&node),
        };
    }

    /// Finds out what the groups of `node` keep without it. The replicas that damage has stopped on the nodes `excused`
    /// count as complete.
    ///
    /// # Errors
    /// Fails if this node's directory is not current, although it has a majority.
    pub(crate) async fn without(
        &self,
        node: NodeId,
        excused: &[NodeId],
    ) -> Result<Redundancy, ReadError> {
        let (ctx, directory) = (&self.ctx, self.groups.directory());
        let voters = directory.open_replica().map(|it| it.consensus.voters());
        let voters = voters.filter(|it| !it.is_empty());
        let placed = vec![(DIRECTORY, voters.unwrap_or_else(|| ctx.nodes()))];
        let mut found = Redundancy::default();
        self.count(&mut found, node, excused, placed).await;
        if found == Redundancy::default() {
            directory.is_caught_up().await?;
        }
        let ids = match self.doubtful(node) {
            Some(doubtful) => doubtful,
            None => {
                let end = directory::next_group(&ctx.directory_rows()).map_err(storage_error)?;
                (1..end).map(GroupId).collect()
            }
        };
        for page in ids.chunks(PAGE) {
            let placed = completeness::placed_on(ctx, node, page.to_vec()).await?;
            self.count(&mut found, node, excused, placed).await;
        }
        Ok(found)
    }

    async fn count(
        &self,
        found: &mut Redundancy,
        node: NodeId,
        excused: &[NodeId],
        placed: Vec<Placed>,
    ) {
        let surveyed = completeness::survey(&self.ctx, &self.recovery, placed).await;
        let restarting = lock(&self.restarting).clone();
        for mut group in surveyed {
            for (voter, gap) in &mut group.replicas {
                if matches!(gap, Some(Gap::Halted | Gap::Recovering)) && excused.contains(voter) {
                    *gap = None;
                }
                *gap = gap.or(restarting.contains(voter).then_some(Gap::Restarting));
            }
            found.add(node, &group.replicas);
        }
    }

    /// Returns the only channels of `node` that can have an incomplete replica, or `None` if any can. In a healthy
    /// cluster, the check so reads no hibernating channel.
    fn doubtful(&self, node: NodeId) -> Option<Vec<GroupId>> {
        let (ctx, replication) = (&self.ctx, self.ctx.replication());
        let (channels, replicas) = self.groups.channels_and_replicas()?;
        let has_no_small = replication >= VOTERS_MIN
            && replicas == channels * replication as u64
            && ctx.roster.view().plan.is_none();
        if node != ctx.node() || !has_no_small {
            return None;
        }
        let mut doubtful: BTreeSet<GroupId> = self.groups.all().iter().map(|it| it.id).collect();
        for peer in ctx.peers() {
            // The peer's own list of absences is unknown here.
            let report = ctx.vitals.of(peer.node()).unwrap_or_default();
            if !peer.is_available()
                || lock(&self.restarting).contains(&peer.node())
                || report.links.iter().any(|it| it.groups_behind > 0)
            {
                return None;
            }
            doubtful.extend(self.hibernation.doubtful_on(peer.node())?);
            doubtful.extend(ctx.halted.on(peer.node()));
        }
        Some(doubtful.into_iter().collect())
    }
}
