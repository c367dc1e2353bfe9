//! The wire format of feeds.

use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Pos;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

const REQUEST_BYTES_MAX: usize = 1_024;
/// The maximum duration of a long poll, after which the response is empty.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(10);

/// A long poll for the events after `after`. The peer responds with an [`Update`] as soon as it has any, or with an
/// empty one after `wait_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FollowRequest {
    pub(crate) group: u64,
    pub(crate) after: Pos,
    pub(crate) wait_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Update {
    Events(Committed),
    /// The events up to this position cannot be shared by all subscribers. Each must read them from history.
    Skipped(Pos),
}

impl FollowRequest {
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        codec::decode::<_, REQUEST_BYTES_MAX>(body)
    }
}

/// The [`FollowRequest`] of versions without positions. Its response is that of a read ([`crate::rpc::messages`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FeedRequest {
    pub(crate) group: u64,
    pub(crate) after: u64,
    pub(crate) wait_ms: u32,
}

impl FeedRequest {
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        codec::decode::<_, REQUEST_BYTES_MAX>(body)
    }
}
