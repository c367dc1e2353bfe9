//! The readiness check.

use accord_consensus::quorum;
use accord_transport::NodeId;
use accord_transport::Peer;

use super::Node;
use super::health;
use crate::api::NodeState;
use crate::api::format;
use crate::witness::EmptyDisk;
use crate::witness::Unrestored;

/// The maximum number of unapplied directory entries on a ready node.
const READY_LAG_MAX: u64 = 10_000;

/// The reason why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("this node is stopping")]
    Stopping,
    #[error("this node is joining the cluster{}", .0.as_ref().map(|why| format!(": {why}")).unwrap_or_default())]
    Joining(Option<String>),
    #[error(
        "this node's data directory is empty, but the cluster knows it with another disk. If that disk is not mounted, \
         mount it and restart the node. If it is lost, run `accord rejoin --config FILE --node {0}` on this machine, \
         which works while the node runs"
    )]
    Emptied(NodeId),
    #[error("this node is draining")]
    Draining,
    #[error("this node is leaving the cluster")]
    Leaving,
    #[error(
        "this node is new, and a new cluster starts only when all its nodes have connected: still waiting for {}",
        format::each_node(.0)
    )]
    Alone(Vec<NodeId>),
    #[error("{}", describe_unrestored(.0))]
    Restored(Unrestored),
    #[error("{up} of {nodes} nodes are up, which is no majority")]
    NoMajority { up: usize, nodes: usize },
    /// Too few peers can connect to this node.
    #[error("{0}")]
    Unreached(String),
    #[error("the directory has no leader yet")]
    NoLeader,
    #[error("node {0}, which led the directory, is down")]
    LeaderDown(NodeId),
    #[error("this node is still catching up")]
    Behind,
    #[error("this node has rejoined with an empty disk; {groups_left} groups have not recovered")]
    Recovering { groups_left: u64 },
    #[error("damage has stopped this node's copy of the directory")]
    Damaged,
    #[error("this node is fetching the directory from its peers, because its own copy was damaged")]
    Repairing,
    #[error("the directory does not know the nodes yet")]
    NoNodes,
}

impl Node {
    /// Checks that this node can serve all requests: it is active and not stopping, it is connected to a quorum in both
    /// directions, the directory has a live leader, and the local copy has caught up with that leader since the node
    /// started or was last cut off.
    ///
    /// # Errors
    /// The first condition that fails.
    pub fn ready(&self) -> Result<(), NotReady> {
        match self.ctx().roster.state(self.id()) {
            _ if self.ctx().is_draining() => Err(NotReady::Stopping),
            Some(NodeState::Draining) => Err(NotReady::Draining),
            Some(NodeState::Leaving) => Err(NotReady::Leaving),
            _ => self.caught_up(),
        }
    }

    /// Like [`Node::ready`], but also passes on a node that an operator has drained or is removing.
    ///
    /// # Errors
    /// The first condition that fails.
    pub fn caught_up(&self) -> Result<(), NotReady> {
        let (ctx, services) = (self.ctx(), self.services());
        if ctx.is_draining() {
            return Err(NotReady::Stopping);
        }
        if self.empty_disk().is_some() {
            return Err(NotReady::Emptied(self.id()));
        }
        if services
            .recovery
            .status_on_disk(accord_machine::DIRECTORY)
            .has_halted()
        {
            return Err(NotReady::Damaged);
        }
        if services.recovery.is_set_aside(accord_machine::DIRECTORY) {
            return Err(NotReady::Repairing);
        }
        let replica = services.groups.directory().open_replica();
        let membership = replica
            .map(|it| it.consensus.membership())
            .unwrap_or_default();
        let is_joining = match ctx.roster.state(self.id()) {
            Some(NodeState::Joining) => true,
            Some(NodeState::Leaving) => false,
            _ => ctx.roster.has_joined() && !membership.voters().contains(&self.id()),
        };
        if is_joining {
            let peers = ctx.peers();
            let is_alone = !peers.iter().any(Peer::is_up);
            return Err(NotReady::Joining(
                peers.iter().filter(|_| is_alone).find_map(Peer::last_error),
            ));
        }
        if let Some(missing) = services.witness.missing_for_restore() {
            return Err(NotReady::Restored(missing));
        }
        let missing = services.witness.missing_for_bootstrap();
        if !missing.is_empty() {
            return Err(NotReady::Alone(missing));
        }
        let nodes = match membership.voters() {
            [] => ctx.nodes(),
            voters => voters.to_vec(),
        };
        let up = nodes.iter().filter(|node| ctx.is_up(**node)).count();
        if up < quorum(nodes.len()) {
            let nodes = nodes.len();
            return Err(NotReady::NoMajority { up, nodes });
        }
        if let Some(why) = health::unreached_by_majority(ctx, &nodes) {
            // No event reports the loss of an incoming link. The server runs this check on every beat.
            ctx.directory_lag.suspect();
            return Err(NotReady::Unreached(why));
        }
        let directory = services.groups.directory().status();
        if !directory.leader.is_some_and(|leader| ctx.is_up(leader)) {
            // The directory may continue under a leader that this node cannot reach.
            ctx.directory_lag.suspect();
            return Err(directory
                .leader
                .map_or(NotReady::NoLeader, NotReady::LeaderDown));
        }
        if directory.last.saturating_sub(directory.applied) > READY_LAG_MAX {
            return Err(NotReady::Behind);
        }
        let recovery = &services.recovery;
        if !recovery.is_complete() {
            let groups_left = recovery.groups_left();
            return Err(NotReady::Recovering { groups_left });
        }
        if ctx.directory_lag.is_suspected() {
            return Err(NotReady::Behind);
        }
        match services.groups.knows_nodes() {
            true => Ok(()),
            false => Err(NotReady::NoNodes),
        }
    }

    /// Whether the store holds any part of the directory. Without that, it holds no channel either.
    pub fn has_data(&self) -> bool {
        self.services().witness.has_data()
    }

    /// Returns `None` unless the store is empty and a peer refuses it.
    pub fn empty_disk(&self) -> Option<EmptyDisk> {
        self.services().witness.empty_disk()
    }
}

fn describe_unrestored(missing: &Unrestored) -> String {
    let waiting = format!(
        "this node was restored, and a restored cluster starts only when all its nodes have connected: still waiting for {}",
        format::each_node(&missing.nodes)
    );
    if missing.different.is_empty() {
        return waiting;
    }
    format!(
        "{waiting}. The data of {} is not from this restore. To keep that data, stop this node, empty its data \
         directory and run `accord rejoin`. To finish the restore instead, which discards every write that the backup \
         lacks, stop each such node, empty its data directory and run the same `accord restore` for it",
        format::each_node(&missing.different)
    )
}
