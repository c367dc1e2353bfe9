//! The wire format of the `ADMIT`, `MOVE` and `MOVES` requests.

use std::collections::BTreeMap;

use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

/// The decoding limit, set by a report with a reason for every move.
const BYTES_MAX: usize = 1 << 20;

/// Asks a node to accept a group's entries from the sender, which leads in `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Admit {
    pub(crate) group: u64,
    pub(crate) epoch: u64,
    pub(crate) term: u64,
    /// A committed index, at or after every membership of earlier epochs.
    pub(crate) index: u64,
}

/// Asks a group's leader to advance the move of this epoch.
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

pub(crate) fn encode(value: &impl Encode) -> Bytes {
    codec::encode(value).into()
}

pub(crate) fn decode<T: Decode<()>>(body: &[u8]) -> Result<T, Malformed> {
    codec::decode::<T, BYTES_MAX>(body)
}
