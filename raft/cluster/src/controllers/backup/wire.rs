//! The wire format of the `BACKUP_SURVEY` and `BACKUP_READ` requests.

use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::Position;

/// The decoding limit, set by a piece that ends with the largest entry.
const BYTES_MAX: usize = 8 << 20;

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

pub(crate) fn encode(value: &impl Encode) -> Bytes {
    codec::encode(value).into()
}

pub(crate) fn decode<T: Decode<()>>(body: &[u8]) -> Result<T, Malformed> {
    codec::decode::<T, BYTES_MAX>(body)
}
