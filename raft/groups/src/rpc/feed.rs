//! The wire format of feeds.

use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Pos;
use accord_machine::directory::CHANGES_LEVEL;
use accord_machine::directory::FIRST_LEVEL;
use bincode::Decode;
use bincode::Encode;

use super::Request;
use super::format::Bincode;
use super::messages::PlainMessages;
use super::query::ReadResult;

const REQUEST_BYTES_MAX: usize = 1_024;
/// The maximum duration of a long poll, after which the response is empty.
pub const WAIT_MAX: Duration = Duration::from_secs(10);

/// Long-polls a channel's committed messages and changes, for a node without a replica.
pub struct Follow;

impl Request for Follow {
    const KIND: u8 = 33;
    const LEVEL: u32 = CHANGES_LEVEL;
    type Body = Bincode<FollowRequest, REQUEST_BYTES_MAX>;
    type Response = ReadResult<Update>;
}

/// The predecessor of [`Follow`], without positions and changes.
pub struct Feed;

impl Request for Feed {
    const KIND: u8 = 11;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<FeedRequest, REQUEST_BYTES_MAX>;
    type Response = PlainMessages;
}

/// A long poll for the events after `after`. The peer responds with an [`Update`] as soon as it has any, or with an
/// empty one after `wait_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct FollowRequest {
    pub group: u64,
    pub after: Pos,
    pub wait_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Update {
    Events(Committed),
    /// The events up to this position cannot be shared by all subscribers. Each must read them from history.
    Skipped(Pos),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct FeedRequest {
    pub group: u64,
    pub after: u64,
    pub wait_ms: u32,
}
