//! Keeps the directory's Raft membership equal to the roster. Only the directory's leader does this.
//!
//! A joining node becomes a learner once it has connected, active once it has caught up, and then a voter. A leaving
//! node stops voting once it holds no channel, and is then removed.
//!
//! Invariants:
//! - The voters change only if a majority of the new voters is up to date, so a change never costs the quorum.
//! - The roster lists every voter as active, draining or leaving. A rejoining node relies on that.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::LeaderChanges;
use accord_consensus::Membership;
use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::Reconcile;
use accord_machine::directory::roster::NodeState;
use accord_machine::directory::roster::Roster;
use accord_transport::NodeId;
use accord_transport::Rejection;
use tokio::sync::watch;
use tokio::time::timeout;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::leadership;
use crate::controllers::runner::changed;
use crate::groups::Groups;
use crate::groups::group::Replica;

/// The interval between attempts while the membership differs from the roster.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A node has caught up if it stores a new entry within this time.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// The timeout for one attempt.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);

/// The difference between the roster and the directory's membership.
struct Goal {
    /// The nodes that should vote, and that vote already or are up.
    voters: Vec<NodeId>,
    /// The joining nodes that are up.
    joining: Vec<NodeId>,
    /// The leaving nodes that hold no channel.
    emptied: Vec<NodeId>,
    is_settled: bool,
}

pub(crate) struct DirectoryVoters {
    groups: Arc<Groups>,
    directory: Arc<Replica>,
    rosters: watch::Receiver<Arc<Roster>>,
    leaders: LeaderChanges,
}

impl DirectoryVoters {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        let directory = groups.opened_directory().await;
        DirectoryVoters {
            rosters: groups.ctx.roster.changes(),
            leaders: directory.consensus.leader_changes(),
            groups,
            directory,
        }
    }
}

impl Controller for DirectoryVoters {
    const NAME: &'static str = "directory-voters";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, directory) = (&self.groups.ctx, &self.directory);
        if !directory.consensus.leadership().is_this_node() || ctx.roster.roster().is_none() {
            return Ok(Next::Event);
        }
        let membership = directory.consensus.membership();
        let goal = goal(ctx, directory, &membership).map_err(storage_error)?;
        if goal.has_work(&membership) {
            match timeout(ATTEMPT_MAX, attempt(&self.groups, directory)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "the directory's voters did not change"),
                Err(_) => tracing::debug!("a change of the directory's voters timed out"),
            }
        }
        Ok(match goal.is_settled {
            true => Next::Event,
            false => Next::after(CHECK_INTERVAL),
        })
    }

    async fn event(&mut self) {
        tokio::select! {
            () = changed(&mut self.rosters) => {}
            true = self.leaders.changed() => {}
        }
    }
}

impl Goal {
    fn has_work(&self, membership: &Membership) -> bool {
        !self.joining.is_empty()
            || !self.emptied.is_empty()
            || *membership != Membership::single(&self.voters)
    }
}

fn goal(ctx: &Context, directory: &Replica, membership: &Membership) -> Result<Goal, Rejection> {
    let roster = ctx.roster.view();
    let mut emptied = Vec::new();
    for node in roster.nodes(|state| state == NodeState::Leaving) {
        let holds = directory::holds_replicas(&directory.rows, node).map_err(Rejection::of)?;
        emptied.extend((!holds).then_some(node));
    }
    let mut voters = roster.nodes(|state| state != NodeState::Joining);
    voters.retain(|node| {
        let is_wanted = ctx.is_up(*node) && roster.state(*node) != Some(NodeState::Leaving);
        !emptied.contains(node) && (membership.voters().contains(node) || is_wanted)
    });
    let mut joining = roster.nodes(|state| state == NodeState::Joining);
    joining.retain(|node| ctx.is_up(*node));
    let is_settled = *membership == Membership::single(&roster.nodes(|_| true))
        && roster.nodes.values().all(|it| it.state.holds_replicas());
    Ok(Goal {
        voters,
        joining,
        emptied,
        is_settled,
    })
}

async fn attempt(groups: &Groups, directory: &Replica) -> Result<(), Rejection> {
    let (ctx, group) = (&groups.ctx, groups.get(DIRECTORY));
    let mut change = directory
        .consensus
        .reconfigure()
        .await
        .map_err(Rejection::of)?;
    // This commits the membership that was just read, and brings the roster up to date.
    group.is_caught_up().await.map_err(Rejection::of)?;
    if directory.consensus.term() != change.vote().term {
        return Err("the term has ended".into());
    }
    if let Err(error) = change.check_voter() {
        leadership::hand_over_to_voter(&group).await;
        return Err(Rejection::of(error));
    }
    ctx.roster.refresh();
    let goal = goal(ctx, directory, change.membership())?;
    let is_gone = |node: &&NodeId| !change.membership().voters().contains(node);
    let retired = goal
        .emptied
        .iter()
        .filter(is_gone)
        .map(|node| Reconcile::Retire(*node));
    let mut steps: Vec<_> = retired.collect();
    let up = goal.voters.iter().filter(|node| ctx.is_up(**node)).count();
    let is_possible = up >= quorum(goal.voters.len());
    let differs = *change.membership() != Membership::single(&goal.voters);
    if goal.joining.is_empty() && !(differs && is_possible) {
        groups.reconcile(&steps).await;
        return Ok(());
    }
    let nodes = [&goal.voters[..], &goal.joining].concat();
    let index = change.set_learners(&nodes).await.map_err(Rejection::of)?;
    let have_all = |holders: &[NodeId]| {
        nodes
            .iter()
            .all(|node| holders.contains(node) || !ctx.is_up(*node))
    };
    // On timeout, continue with the nodes that have caught up.
    let _ = timeout(CATCH_UP_MAX, change.wait_for_holders(index, have_all)).await;
    let current = change.holders_of(index).map_err(Rejection::of)?;
    let caught_up = goal.joining.iter().filter(|node| current.contains(node));
    steps.extend(caught_up.map(|node| Reconcile::Activate(*node)));
    groups.reconcile(&steps).await;
    let mut voters = goal.voters;
    voters.retain(|node| change.membership().voters().contains(node) || current.contains(node));
    if voters != change.membership().voters()
        && Membership::single(&voters).is_quorum(|node| current.contains(&node))
    {
        change.set_voters(&voters).await.map_err(Rejection::of)?;
        tracing::info!(?voters, "the directory's voters have changed");
        if !voters.contains(&ctx.node()) {
            voters.retain(|node| current.contains(node));
            leadership::hand_over(group, voters).await;
        }
    }
    Ok(())
}
