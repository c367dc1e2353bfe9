//! The wire format of the `CAUGHT_UP`, `HIBERNATE` and `POSITIONS` requests.

use accord_consensus::LeaderPosition;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::ReplicaPosition;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

/// The maximum number of groups in a `CAUGHT_UP` or `HIBERNATE` request.
pub(crate) const IDLE_MAX: usize = 1_000;
/// The decoding limit: five integers of at most nine bytes per group, plus the length prefix.
const BYTES_MAX: usize = IDLE_MAX * 45 + 16;
/// The maximum number of groups in a `POSITIONS` request. The receiver reads their records one by one, at a
/// few tens per millisecond.
pub(crate) const POSITIONS_MAX: usize = 4_096;
/// The decoding limit, set by the response: four integers and a flag per group, which take 40 bytes in
/// memory.
const POSITIONS_BYTES_MAX: usize = POSITIONS_MAX * 40 + 16;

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

pub(crate) fn encode(idle: &[IdleGroup]) -> Bytes {
    codec::encode(&idle.to_vec()).into()
}

pub(crate) fn decode(body: &[u8]) -> Result<Vec<IdleGroup>, Malformed> {
    codec::decode::<_, BYTES_MAX>(body)
}

/// A follower's response for one idle group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CaughtUp {
    /// The follower has stored and applied the leader's whole log.
    pub(crate) has_caught_up: bool,
    /// The time since the group was last used on the follower's node.
    pub(crate) unused_ms: u64,
}

pub(crate) fn encode_caught_up(answers: &Vec<CaughtUp>) -> Bytes {
    codec::encode(answers).into()
}

pub(crate) fn decode_caught_up(body: &[u8]) -> Result<Vec<CaughtUp>, Malformed> {
    codec::decode::<_, BYTES_MAX>(body)
}

pub(crate) fn encode_groups(groups: impl Iterator<Item = GroupId>) -> Bytes {
    codec::encode(&groups.map(|group| group.0).collect::<Vec<_>>()).into()
}

pub(crate) fn decode_groups(body: &[u8]) -> Result<Vec<GroupId>, Malformed> {
    let groups: Vec<u64> = codec::decode::<_, POSITIONS_BYTES_MAX>(body)?;
    Ok(groups.into_iter().map(GroupId).collect())
}

/// The log position that a node reports for its replica, open or closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PositionReport {
    pub(crate) position: ReplicaPosition,
    /// The replica may lack entries that it acknowledged: it lost its disk (docs/adr/0012), was deleted, or has moved.
    pub(crate) is_recovering: bool,
}

/// The wire form of [`PositionReport`]. A log id is encoded as `(term, index + 1)`, and `None` as `(0, 0)`.
#[derive(Encode, Decode)]
struct WirePosition {
    last: (u64, u64),
    applied: (u64, u64),
    is_recovering: bool,
}

fn end(id: Option<LogId>) -> (u64, u64) {
    id.map_or((0, 0), |id| (id.term, id.index.saturating_add(1)))
}

fn log_id((term, next): (u64, u64)) -> Option<LogId> {
    let index = next.checked_sub(1)?;
    Some(LogId { term, index })
}

pub(crate) fn encode_positions(reported: &[PositionReport]) -> Bytes {
    let wire = reported.iter().map(|reported| WirePosition {
        last: end(reported.position.last),
        applied: end(reported.position.applied),
        is_recovering: reported.is_recovering,
    });
    codec::encode(&wire.collect::<Vec<_>>()).into()
}

pub(crate) fn decode_positions(body: &[u8]) -> Result<Vec<PositionReport>, Malformed> {
    let wire: Vec<WirePosition> = codec::decode::<_, POSITIONS_BYTES_MAX>(body)?;
    let reported = wire.into_iter().map(|wire| PositionReport {
        position: ReplicaPosition {
            last: log_id(wire.last),
            applied: log_id(wire.applied),
        },
        is_recovering: wire.is_recovering,
    });
    Ok(reported.collect())
}

/// Entry points for the fuzz targets. See [`crate::fuzzing`].
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing {
    use accord_transport::fuzzing::assert_round_trip;

    use super::*;

    pub(crate) fn idle(body: &[u8]) {
        assert_round_trip(body, decode, |idle| encode(&idle));
    }

    pub(crate) fn caught_up(body: &[u8]) {
        assert_round_trip(body, decode_caught_up, |answers| encode_caught_up(&answers));
    }

    pub(crate) fn groups(body: &[u8]) {
        assert_round_trip(body, decode_groups, |groups| {
            encode_groups(groups.into_iter())
        });
    }

    pub(crate) fn positions(body: &[u8]) {
        assert_round_trip(body, decode_positions, |positions| {
            encode_positions(&positions)
        });
    }

    /// Returns one valid body for each target above, in the same order.
    #[cfg(test)]
    pub(crate) fn seeds() -> [Bytes; 4] {
        let id = |index| LogId { term: 3, index };
        let place = LeaderPosition {
            term: 3,
            leader: 2,
            last: id(9),
        };
        let caught_up = CaughtUp {
            has_caught_up: true,
            unused_ms: 300,
        };
        let reported = PositionReport {
            position: ReplicaPosition {
                last: Some(id(9)),
                applied: None,
            },
            is_recovering: true,
        };
        [
            encode(&[IdleGroup::new(7, place)]),
            encode_caught_up(&vec![caught_up]),
            encode_groups([GroupId(7), GroupId(300)].into_iter()),
            encode_positions(&[reported, PositionReport::default()]),
        ]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_full_request_survives_the_wire() {
        let place = LeaderPosition {
            term: u64::MAX,
            leader: u64::MAX,
            last: LogId {
                term: u64::MAX,
                index: u64::MAX,
            },
        };
        let idle = vec![IdleGroup::new(u64::MAX, place); IDLE_MAX];
        assert_eq!(decode(&encode(&idle)).unwrap(), idle);
        assert_eq!(idle[0].place(), place);
    }

    #[test]
    fn full_answers_survive_the_wire() {
        let answer = CaughtUp {
            has_caught_up: true,
            unused_ms: u64::MAX,
        };
        let answers = vec![answer; IDLE_MAX];
        assert_eq!(
            decode_caught_up(&encode_caught_up(&answers)).unwrap(),
            answers
        );
        let groups = vec![GroupId(u64::MAX); POSITIONS_MAX];
        let encoded = encode_groups(groups.iter().copied());
        assert_eq!(decode_groups(&encoded).unwrap(), groups);
        let id = LogId {
            term: u64::MAX,
            index: u64::MAX - 1,
        };
        let first = LogId { term: 0, index: 0 };
        let reported = |last, applied| PositionReport {
            position: ReplicaPosition {
                last: Some(last),
                applied: Some(applied),
            },
            is_recovering: true,
        };
        let mut positions = vec![reported(id, id); POSITIONS_MAX];
        positions[0] = reported(id, first);
        positions[2] = PositionReport::default();
        let encoded = encode_positions(&positions);
        assert_eq!(decode_positions(&encoded).unwrap(), positions);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&bytes);
            let _ = decode_caught_up(&bytes);
            let _ = decode_groups(&bytes);
            let _ = decode_positions(&bytes);
        }
    }
}
