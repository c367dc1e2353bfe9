//! The leader's response to a forwarded part.

use accord_machine::Response;
use accord_machine::decode_responses;
use accord_machine::directory::FIRST_LEVEL;
use accord_machine::encode_responses;
use accord_transport::NodeId;
use bytes::BufMut;
use bytes::Bytes;
use bytes::BytesMut;

use crate::rpc::Request;
use crate::rpc::format::Raw;

/// Forwards a part to the group's leader. The body is the group's id and the part, and the response is [`Submitted`].
pub struct Submit;

impl Request for Submit {
    const KIND: u8 = 8;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

const RESPONSES: u8 = 0;
const NOT_LEADER: u8 = 1;
const UNKNOWN: u8 = 2;
const BUSY: u8 = 3;
const NO_DISK_SPACE: u8 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Submitted {
    Responses(Vec<Response>),
    /// Not appended, because this node is not the leader. Names the leader if it is known.
    NotLeader(Option<NodeId>),
    /// The part may or may not be in a log.
    Unknown,
    /// Not appended: the leader's queue is full.
    Busy,
    /// Not appended: the leader's disk is nearly full.
    NoDiskSpace,
}

impl Submitted {
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        match self {
            Submitted::Responses(responses) => {
                bytes.put_u8(RESPONSES);
                bytes.extend_from_slice(&encode_responses(responses));
            }
            Submitted::NotLeader(leader) => {
                bytes.put_u8(NOT_LEADER);
                if let Some(leader) = leader {
                    bytes.put_u64_le(*leader);
                }
            }
            Submitted::Unknown => bytes.put_u8(UNKNOWN),
            Submitted::Busy => bytes.put_u8(BUSY),
            Submitted::NoDiskSpace => bytes.put_u8(NO_DISK_SPACE),
        }
        bytes.freeze()
    }

    /// Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Submitted> {
        let (kind, rest) = bytes.split_first()?;
        match (*kind, rest.len()) {
            (RESPONSES, _) => decode_responses(rest).ok().map(Submitted::Responses),
            (NOT_LEADER, 0) => Some(Submitted::NotLeader(None)),
            (NOT_LEADER, 8) => {
                let leader = rest.try_into().ok().map(u64::from_le_bytes);
                Some(Submitted::NotLeader(leader))
            }
            (UNKNOWN, 0) => Some(Submitted::Unknown),
            (BUSY, 0) => Some(Submitted::Busy),
            (NO_DISK_SPACE, 0) => Some(Submitted::NoDiskSpace),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_answer_survives_the_wire() {
        let answers = [
            Submitted::Responses(vec![Response::Repeated, Response::OutOfTurn { next: 9 }]),
            Submitted::NotLeader(None),
            Submitted::NotLeader(Some(3)),
            Submitted::Unknown,
            Submitted::Busy,
            Submitted::NoDiskSpace,
        ];
        for answer in answers {
            assert_eq!(Submitted::decode(&answer.encode()), Some(answer));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = Submitted::decode(&bytes);
        }
    }
}
