//! The types for changing a cluster's nodes, and for the moves of replicas that follow.

use std::time::Duration;

use accord_machine::directory::Channel;
use accord_transport::NodeId;

use super::WriteError;
use crate::api::format;

pub use accord_machine::directory::roster::ClusterChange;
pub use accord_machine::directory::roster::ClusterRejection;
pub use accord_machine::directory::roster::NodeState;
pub use accord_machine::directory::roster::Roster;

/// The pace of replica moves and of draining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveOptions {
    /// The number of moves that begin per second while this node leads the directory. With `None`, moves do not yield
    /// to clients either.
    pub per_second: Option<u32>,
    /// The rate at which this node copies history to new replicas.
    pub bytes_per_second: Option<u64>,
    /// The time from the start of a drain until this node gives up its leadership. Its sockets close meanwhile.
    pub drain_time: Duration,
    /// The time after which the replicas of an unreachable node are re-created, while this node leads the directory.
    pub replace_dead_after: Option<Duration>,
}

impl Default for MoveOptions {
    fn default() -> Self {
        MoveOptions {
            per_second: Some(40),
            bytes_per_second: Some(32 << 20),
            drain_time: Duration::from_secs(10),
            replace_dead_after: None,
        }
    }
}

/// The result of a [`ClusterChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterChanged {
    /// The node that the change concerns.
    pub node: Option<NodeId>,
    /// An estimate of the number of channels that have to move, including those of earlier changes.
    pub moves: u64,
    /// The directory's applied index after the change. A node that reports a lower one may not show the change.
    /// `None` for a preview.
    pub applied: Option<u64>,
}

/// The reason why a [`ClusterChange`] was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Rejected(#[from] ClusterRejection),
    /// Too many of the other nodes are down.
    #[error("the remaining nodes would have no majority without {}: start or remove those first", format::nodes(.0))]
    NoMajority(Vec<NodeId>),
    /// The running nodes cannot take over the replicas of a node.
    #[error("the removal of node {node} could not finish: {reason}")]
    CannotFinish { node: NodeId, reason: String },
    #[error("node {0} was replaced while it was down: start it first, or remove it")]
    IsReplaced(NodeId),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The state of a node that has been unreachable for [`MoveOptions::replace_dead_after`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// The replacement cannot begin, for this reason.
    Blocked(String),
    /// The node's replicas are being re-created on other nodes.
    Moving,
    /// The node holds no replica and has no vote. It gets this state again when it returns.
    Done(NodeState),
}

/// The moves of replicas, as this node sees them.
#[derive(Clone, Debug, Default)]
pub struct Moves {
    /// See [`Status::moves_pending`](super::Status::moves_pending).
    pub pending: u64,
    /// The moves that have begun, oldest first.
    pub in_progress: Vec<MoveStatus>,
    /// The reason why some channels cannot begin their moves.
    pub waiting: Option<String>,
}

#[derive(Clone, Debug)]
pub struct MoveStatus {
    pub channel: Channel,
    /// The voters before the move, starting with the preferred leader. `to` has those after it.
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
    /// An estimate, known once a copy has taken more than a moment.
    pub bytes_left: Option<u64>,
    /// The reason why the move makes no progress.
    pub stuck: Option<String>,
}
