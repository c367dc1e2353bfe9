//! The peer requests of replica moves.

use std::collections::BTreeMap;

use accord_machine::directory::MEMBERSHIP_LEVEL;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The decoding limit, set by a report with a reason for every move.
const BYTES_MAX: usize = 1 << 20;

/// Asks a node to accept a new replica of a group.
pub(crate) struct AdmitReplica;

impl Request for AdmitReplica {
    const KIND: u8 = 36;
    const LEVEL: u32 = MEMBERSHIP_LEVEL;
    type Body = Bincode<Admit, BYTES_MAX>;
    type Response = Empty;
}

/// Asks a group's leader to advance its move.
pub(crate) struct AdvanceMove;

impl Request for AdvanceMove {
    const KIND: u8 = 37;
    const LEVEL: u32 = MEMBERSHIP_LEVEL;
    type Body = Bincode<Advance, BYTES_MAX>;
    type Response = Bincode<Step, BYTES_MAX>;
}

/// Requests the progress of all moves from the directory's leader.
pub(crate) struct ReadMoves;

impl Request for ReadMoves {
    const KIND: u8 = 38;
    const LEVEL: u32 = MEMBERSHIP_LEVEL;
    type Body = Empty;
    type Response = Bincode<Report, BYTES_MAX>;
}

/// A group whose entries the sender, which leads in `term`, is about to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Admit {
    pub(crate) group: u64,
    pub(crate) epoch: u64,
    pub(crate) term: u64,
    /// A committed index, at or after every membership of earlier epochs.
    pub(crate) index: u64,
}

/// The move of a group in this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Advance {
    pub(crate) group: u64,
    pub(crate) epoch: u64,
}

/// The response to [`Advance`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Step {
    /// The target is the group's committed membership.
    Done,
    Copying {
        bytes_left: u64,
    },
    NotLeader(Option<NodeId>),
    Failed(String),
}

/// The coordinator's knowledge of the moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    pub(crate) moves: BTreeMap<u64, Progress>,
    /// The reason why some channels cannot begin their moves.
    pub(crate) waiting: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Progress {
    pub(crate) bytes_left: Option<u64>,
    pub(crate) stuck: Option<String>,
}
