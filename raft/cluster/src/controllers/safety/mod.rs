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
use accord_transport::Transport;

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
    /// count as complete. The counting ends once `is_enough`.
    ///
    /// # Errors
    /// Fails if this node's directory is not current, although it has a majority. `Damaged` if damage to it hides
    /// channels, and no other serving group lacks a majority.
    pub(crate) async fn without(
        &self,
        node: NodeId,
        excused: &[NodeId],
        is_enough: fn(&Redundancy) -> bool,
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
        let end = directory::next_group(&ctx.directory_rows());
        let (ids, mut has_hidden) = match (self.doubtful(node), end) {
            (Some(doubtful), _) => (doubtful, false),
            (None, Ok(end)) => ((1..end).map(GroupId).collect(), false),
            (None, Err(_)) if ctx.store.is_damaged(DIRECTORY) => (Vec::new(), true),
            (None, Err(error)) => return Err(storage_error(error)),
        };
        for page in ids.chunks(PAGE) {
            if is_enough(&found) {
                break;
            }
            let (placed, is_partial) = completeness::placed_on(ctx, node, page.to_vec()).await?;
            self.count(&mut found, node, excused, placed).await;
            has_hidden |= is_partial;
        }
        match has_hidden && found.serving == 0 {
            true => Err(ReadError::Damaged),
            false => Ok(found),
        }
    }

    async fn count(
        &self,
        found: &mut Redundancy,
        node: NodeId,
        excused: &[NodeId],
        placed: Vec<Placed>,
    ) {
        let surveyed = completeness::survey(&self.ctx, &self.recovery, placed).await;
        let (restarting, are_linked) = (lock(&self.restarting).clone(), self.links_now());
        for mut group in surveyed {
            // A node that cannot read its directory calls its replicas recovering, although they vote.
            let is_own_intact = !self.recovery.status_on_disk(group.id).lacks_state();
            for (voter, gap) in &mut group.replicas {
                let is_excused = match gap {
                    Some(Gap::Recovering) if *voter == self.ctx.node() => is_own_intact,
                    Some(Gap::Recovering | Gap::Halted | Gap::HaltedAhead) => {
                        excused.contains(voter)
                    }
                    _ => false,
                };
                let restarts = restarting.contains(voter).then_some(Gap::Restarting);
                *gap = gap.filter(|_| !is_excused).or(restarts);
            }
            redundancy::mark_unlinked(node, &mut group.replicas, &are_linked);
            found.add(node, &group.replicas);
        }
    }

    /// Returns a test of whether two nodes reach each other, according to their last pings.
    fn links_now(&self) -> impl Fn(NodeId, NodeId) -> bool + use<> {
        let view = self.ctx.transport().map(Transport::alive);
        move |one, other| {
            let view = view.as_ref();
            view.is_some_and(|view| view.reaches(one, other) && view.reaches(other, one))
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
        let (nodes, are_linked) = (ctx.nodes(), self.links_now());
        for peer in ctx.peers() {
            let is_linked = |it: &NodeId| *it == peer.node() || are_linked(*it, peer.node());
            // The peer's own list of absences is unknown here.
            let report = ctx.vitals.of(peer.node()).unwrap_or_default();
            if !peer.is_available()
                || !nodes.iter().all(is_linked)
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
