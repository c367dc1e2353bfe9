//! Requests the log positions of a peer's replicas.

use std::time::Duration;

use accord_machine::directory::FIRST_LEVEL;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::ReplicaPosition;
use accord_transport::Peer;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::Request;
use super::format::Bincode;
use super::format::Format;
use crate::api::ReadError;

/// The maximum number of groups in a request. The receiver reads their records one by one, at a
/// few tens per millisecond.
pub const POSITIONS_MAX: usize = 4_096;
/// The decoding limit, set by the response: four integers and a flag per group, which take 40 bytes in
/// memory.
const POSITIONS_BYTES_MAX: usize = POSITIONS_MAX * 40 + 16;

/// Requests the log positions of several groups, without waking those that hibernate. The response has their order.
pub struct Positions;

impl Request for Positions {
    const KIND: u8 = 18;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<Vec<u64>, POSITIONS_BYTES_MAX>;
    type Response = PositionReports;
}

/// Requests a peer's log positions, and returns them in the order of `groups`.
///
/// # Errors
/// `NoLeader` if the request fails.
pub async fn fetch(
    peer: &Peer,
    groups: &[GroupId],
    deadline: Duration,
) -> Result<Vec<PositionReport>, ReadError> {
    let groups = groups.iter().map(|group| group.0).collect();
    let reported = Positions::call(peer, &groups, deadline).await;
    reported.map_err(|_| ReadError::NoLeader)
}

/// The log position that a node reports for its replica, open or closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PositionReport {
    pub position: ReplicaPosition,
    /// The replica may lack entries that it acknowledged: it lost its disk (docs/adr/0012), was deleted, or has moved.
    pub is_recovering: bool,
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

pub struct PositionReports;

impl Format for PositionReports {
    type Value = Vec<PositionReport>;

    fn encode(reported: &Self::Value) -> Bytes {
        let wire = reported.iter().map(|reported| WirePosition {
            last: end(reported.position.last),
            applied: end(reported.position.applied),
            is_recovering: reported.is_recovering,
        });
        codec::encode(&wire.collect::<Vec<_>>()).into()
    }

    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection> {
        let wire = Bincode::<Vec<WirePosition>, POSITIONS_BYTES_MAX>::decode(bytes)?;
        let reported = wire.into_iter().map(|wire| PositionReport {
            position: ReplicaPosition {
                last: log_id(wire.last),
                applied: log_id(wire.applied),
            },
            is_recovering: wire.is_recovering,
        });
        Ok(reported.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_request_and_response_fit_the_limit() {
        type Body = <Positions as Request>::Body;
        let groups = vec![u64::MAX; POSITIONS_MAX];
        assert_eq!(Body::decode(Body::encode(&groups)), Ok(groups));
        let id = Some(LogId {
            term: u64::MAX,
            index: u64::MAX - 1,
        });
        let position = ReplicaPosition {
            last: id,
            applied: id,
        };
        let mut reports = vec![
            PositionReport {
                position,
                is_recovering: true
            };
            POSITIONS_MAX
        ];
        reports[0] = PositionReport::default();
        reports[1].position.last = Some(LogId { term: 0, index: 0 });
        let bytes = PositionReports::encode(&reports);
        assert_eq!(PositionReports::decode(bytes), Ok(reports));
    }
}
