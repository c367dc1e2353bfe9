//! Gathers the input of the leadership [`policy`] from this node's view of the cluster.

use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::directory::Avoided;
use accord_machine::directory::roster::NodeState;
use accord_transport::NodeId;

use super::policy;
use super::policy::Candidate;
use super::policy::Penalty;
use crate::context::Context;
use crate::groups::disk_space;

/// Returns a node's most severe handicap.
pub fn handicap(ctx: &Context, node: NodeId) -> Penalty {
    let drains = ctx.roster.state(node).is_some_and(NodeState::drains);
    if drains || (node == ctx.node() && ctx.is_draining()) {
        Penalty::Draining
    } else {
        impairment(ctx, node)
    }
}

/// Returns a node's most severe handicap apart from a drain.
pub fn impairment(ctx: &Context, node: NodeId) -> Penalty {
    if disk_space::is_low_on_space(ctx, node) {
        Penalty::LowDiskSpace
    } else if ctx.vitals.slowness(node).is_some() {
        Penalty::Slow
    } else if ctx.half_linked.contains(node) {
        Penalty::OneWayLink
    } else if ctx.clocks.is_wrong(node) {
        Penalty::WrongClock
    } else {
        Penalty::None
    }
}

/// Builds a candidate for each `available` voter, in order. `voters` is the group's total number of voters.
pub fn candidates(ctx: &Context, available: &[NodeId], voters: usize) -> Vec<Candidate> {
    let is_quick = |node: &&NodeId| ctx.vitals.slowness(**node).is_none();
    let has_quick_quorum = available.iter().filter(is_quick).count() >= quorum(voters);
    let candidate = |&node: &NodeId| Candidate {
        node,
        handicap: match handicap(ctx, node) {
            // Without a quorum of fast nodes, every commit waits for a slow node regardless of the leader.
            Penalty::Slow if !has_quick_quorum => Penalty::None,
            handicap => handicap,
        },
        round_trip: round_trip(ctx, node, available, voters),
    };
    available.iter().map(candidate).collect()
}

/// Returns the nodes that the placement of a new channel should avoid.
pub fn avoided(ctx: &Context) -> Avoided {
    let view = ctx.transport().map(|links| links.alive());
    // A node that other peers can reach is not down, even if this node has not connected to it yet.
    let is_seen =
        |node| !ctx.is_up(node) && view.as_ref().is_some_and(|view| view.seen_by(node) > 0);
    let nodes = ctx.nodes().into_iter();
    let (mut up, down): (Vec<_>, Vec<_>) =
        nodes.partition(|node| ctx.is_available(*node) || is_seen(*node));
    let preferred = policy::preferred(&candidates(ctx, &up, ctx.replication()));
    up.retain(|node| !preferred.contains(node));
    Avoided {
        down,
        poor_leaders: up,
    }
}

fn round_trip(
    ctx: &Context,
    node: NodeId,
    available: &[NodeId],
    voters: usize,
) -> Option<Duration> {
    let others = available.iter().filter(|other| **other != node);
    let distances = others.map(|other| ctx.vitals.distance(node, *other));
    let mut distances = distances.collect::<Option<Vec<_>>>()?;
    distances.sort_unstable();
    distances.get(quorum(voters).checked_sub(2)?).copied()
}
