//! The status of a replica, as nodes report it to each other.

use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use crate::api::GroupStatus;

const RESPONSE_BYTES_MAX: usize = 1_024;

/// The status of a group on the responding node.
#[derive(Encode, Decode)]
pub(crate) struct StatusResponse {
    leader: Option<u64>,
    term: u64,
    applied: u64,
    last: u64,
    last_term: u64,
    pub(crate) head: u64,
    /// Whether the node is a candidate in this group.
    pub(crate) is_candidate: bool,
}

impl StatusResponse {
    pub(crate) fn new(status: &GroupStatus, head: u64, is_candidate: bool) -> Self {
        StatusResponse {
            leader: status.leader,
            term: status.term,
            applied: status.applied,
            last: status.last,
            last_term: status.last_term,
            head,
            is_candidate,
        }
    }

    pub(crate) fn status(&self) -> GroupStatus {
        GroupStatus {
            leader: self.leader,
            term: self.term,
            applied: self.applied,
            last: self.last,
            last_term: self.last_term,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        codec::decode::<_, RESPONSE_BYTES_MAX>(body)
    }
}
