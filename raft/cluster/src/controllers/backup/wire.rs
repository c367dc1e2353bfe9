//! The peer requests of backups.

use accord_machine::directory::BACKUP_LEVEL;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

use super::Position;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The decoding limit, set by a piece that ends with the largest entry.
const BYTES_MAX: usize = 8 << 20;

/// Requests the state of the replicas of these groups.
pub(crate) struct SurveyReplicas;

impl Request for SurveyReplicas {
    const KIND: u8 = 39;
    const LEVEL: u32 = BACKUP_LEVEL;
    type Body = Bincode<Vec<u64>, BYTES_MAX>;
    type Response = Bincode<Reports, BYTES_MAX>;
}

/// Requests the first or the next piece of some groups' backup.
pub(crate) struct ReadBackup;

impl Request for ReadBackup {
    const KIND: u8 = 40;
    const LEVEL: u32 = BACKUP_LEVEL;
    type Body = Bincode<Read, BYTES_MAX>;
    type Response = Bincode<Piece, BYTES_MAX>;
}

/// Like [`Read::Begin`], for a read that skips unreadable groups. Version 0.4 has this level, but not the request.
pub(crate) struct BeginSkipping;

impl Request for BeginSkipping {
    const KIND: u8 = 65;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<Vec<Item>, BYTES_MAX>;
    type Response = Bincode<Piece, BYTES_MAX>;
}

/// The state of one replica. A log id is given as its term and index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    pub(crate) last: Option<(u64, u64)>,
    pub(crate) applied: Option<(u64, u64)>,
    /// The applied voters. The list is empty if there are none, or if the configuration is joint.
    pub(crate) voters: Vec<NodeId>,
    /// The index from which the entries are stored as they were committed.
    pub(crate) intact_from: u64,
}

/// The response to a survey, in the order of the request. `None` stands for a replica that does not count toward a
/// majority.
pub(crate) type Reports = Vec<Option<Report>>;

/// Asks for one group's segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Item {
    pub(crate) group: u64,
    pub(crate) history: u64,
    /// The position from which the segment's entries should continue.
    pub(crate) after: Option<Position>,
    pub(crate) needs_base: bool,
    /// The number of entries that the segment must cover. With `None`, the source finds it by a linearizable read.
    pub(crate) length_min: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Read {
    Begin(Vec<Item>),
    Continue(u64),
}

/// The response to [`Read`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Piece {
    pub(crate) frames: Vec<u8>,
    /// The number with which the read continues, unless it is complete.
    pub(crate) next: Option<u64>,
}
