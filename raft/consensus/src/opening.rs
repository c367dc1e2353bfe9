//! What a replica is opened with, and where it stands.

use std::time::Duration;

use accord_storage as storage;
use accord_transport::NodeId;

/// How a replica behaves.
#[derive(Clone, Debug)]
pub struct ConsensusOptions {
    pub node: NodeId,
    pub election_timeout: Duration,
    pub heartbeat: Duration,
    pub snapshot_after_entries: u64,
    pub snapshot_keep_entries: u64,
    /// If false, openraft runs the replica from its opening, and also serves the requests of fast-path peers.
    pub fast_path: bool,
}

/// What a replica may do when it is opened.
pub struct Opening<'a> {
    /// Unless it may, it campaigns only after [`Consensus::allow_elections`](crate::Consensus::allow_elections).
    pub may_campaign: bool,
    /// It goes on as the leader of its term. Only if it closed as that in this very process, and so
    /// with its whole log: after a crash its followers may hold entries that its own disk lost, and it
    /// would give their places to others.
    pub may_resume: bool,
    /// If the group is bootstrapped here, this node leads its first term at once. Only where this node cannot have
    /// bootstrapped it before: a disk that went back would give the places of the first entries to others. Else it
    /// asks for the next term.
    pub may_begin: bool,
    /// The voters with which an empty replica is bootstrapped. The first leads the first term.
    pub replicas: Option<Vec<NodeId>>,
    /// The caller's permit to open a replica. It is dropped once the replica is open, or waits for other nodes.
    pub turn: Box<dyn Send + Sync + 'a>,
}

/// Which leader a replica follows, and where its log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderPosition {
    pub term: u64,
    pub leader: NodeId,
    pub last: storage::LogId,
}
