//! The requests with which a leader closes idle groups on its followers.

use accord_consensus::LeaderPosition;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::LogId;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The maximum number of groups in a request.
pub(crate) const IDLE_MAX: usize = 1_000;
/// The decoding limit: five integers of at most nine bytes per group, plus the length prefix.
const BYTES_MAX: usize = IDLE_MAX * 45 + 16;

/// Asks a follower which of these groups it has caught up with, and when each was last used on its node.
pub(crate) struct PollIdle;

impl Request for PollIdle {
    const KIND: u8 = 16;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<Vec<IdleGroup>, BYTES_MAX>;
    type Response = Bincode<Vec<CaughtUp>, BYTES_MAX>;
}

/// Notifies a follower of the groups that their leader has closed.
pub(crate) struct Hibernate;

impl Request for Hibernate {
    const KIND: u8 = 17;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<Vec<IdleGroup>, BYTES_MAX>;
    type Response = Empty;
}

/// An idle group and its leader's log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct IdleGroup {
    pub(crate) group: u64,
    term: u64,
    leader: u64,
    last_term: u64,
    last_index: u64,
}

impl IdleGroup {
    pub(crate) fn new(group: u64, place: LeaderPosition) -> Self {
        IdleGroup {
            group,
            term: place.term,
            leader: place.leader,
            last_term: place.last.term,
            last_index: place.last.index,
        }
    }

    pub(crate) fn place(&self) -> LeaderPosition {
        LeaderPosition {
            term: self.term,
            leader: self.leader,
            last: LogId {
                term: self.last_term,
                index: self.last_index,
            },
        }
    }
}

/// A follower's response for one idle group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CaughtUp {
    /// The follower has stored and applied the leader's whole log.
    pub(crate) has_caught_up: bool,
    /// The time since the group was last used on the follower's node.
    pub(crate) unused_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::format::Format;

    #[test]
    fn the_largest_request_and_response_fit_the_limit() {
        type Body = <PollIdle as Request>::Body;
        type Response = <PollIdle as Request>::Response;
        let last = LogId {
            term: u64::MAX,
            index: u64::MAX,
        };
        let place = LeaderPosition {
            term: u64::MAX,
            leader: u64::MAX,
            last,
        };
        let idle = vec![IdleGroup::new(u64::MAX, place); IDLE_MAX];
        assert_eq!(idle[0].place(), place);
        assert_eq!(Body::decode(Body::encode(&idle)), Ok(idle));
        let answer = CaughtUp {
            has_caught_up: true,
            unused_ms: u64::MAX,
        };
        let answers = vec![answer; IDLE_MAX];
        assert_eq!(Response::decode(Response::encode(&answers)), Ok(answers));
    }
}
