//! The requests to one replica whose body is only the id of its group.

use accord_machine::directory::FIRST_LEVEL;
use accord_transport::URGENT;
use bincode::Decode;
use bincode::Encode;

use super::Request;
use super::format::Bincode;
use super::format::Empty;
use super::format::Number;
use super::format::OneGroup;
use crate::api::GroupStatus;

const RESPONSE_BYTES_MAX: usize = 1_024;

/// Requests a replica's status. A candidate sends this before it campaigns.
pub struct Status;

impl Request for Status {
    const KIND: u8 = URGENT | 13;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = OneGroup;
    type Response = Bincode<StatusResponse, RESPONSE_BYTES_MAX>;
}

/// Requests a voter's highest term, whether or not it is durable yet. Sent by a replica that lost its disk, and by a
/// leader that is confirming its leadership.
pub struct Term;

impl Request for Term {
    const KIND: u8 = URGENT | 14;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = OneGroup;
    type Response = Number;
}

/// Requests the index up to which a linearizable read must wait.
pub struct ReadIndex;

impl Request for ReadIndex {
    const KIND: u8 = 9;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = OneGroup;
    type Response = Number;
}

/// Notifies a leader that the sender lacks entries that it should have received.
pub struct FallBack;

impl Request for FallBack {
    const KIND: u8 = 20;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = OneGroup;
    type Response = Empty;
}

/// The status of a group on the responding node.
#[derive(Encode, Decode)]
pub struct StatusResponse {
    leader: Option<u64>,
    term: u64,
    applied: u64,
    last: u64,
    last_term: u64,
    pub head: u64,
    /// Whether the node is a candidate in this group.
    pub is_candidate: bool,
}

impl StatusResponse {
    pub fn new(status: &GroupStatus, head: u64, is_candidate: bool) -> Self {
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

    pub fn status(&self) -> GroupStatus {
        GroupStatus {
            leader: self.leader,
            term: self.term,
            applied: self.applied,
            last: self.last,
            last_term: self.last_term,
        }
    }
}
