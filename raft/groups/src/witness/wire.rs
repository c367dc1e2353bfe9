//! The wire format of introductions and disk reports.

use accord_machine::directory::WITNESS_LEVEL;
use accord_machine::directory::roster::Roster;
use accord_transport::Disk;
use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;

use super::era::Era;
use super::history::HighWaterMark;
use super::history::History;
use super::levels::Levels;
use super::repairs::RepairId;
use super::restored::RestoreState;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;
use crate::rpc::format::Raw;

/// The decoding limit, large enough for the longest history and the marks of the largest possible cluster.
const BYTES_MAX: usize = 256 << 10;

/// Introduces the sender and its disk. This is the first request on a link, and the response is the receiver's
/// introduction.
pub struct Introduce;

impl Request for Introduce {
    const KIND: u8 = 24;
    const LEVEL: u32 = WITNESS_LEVEL;
    const NEEDS_INTRODUCTION: bool = false;
    type Body = Raw;
    type Response = Raw;
}

/// Reports the high-water marks of all disks known to the sender.
pub struct ReportDisks;

impl Request for ReportDisks {
    const KIND: u8 = 25;
    const LEVEL: u32 = WITNESS_LEVEL;
    type Body = Bincode<Vec<ReportedMark>, BYTES_MAX>;
    type Response = Empty;
}

/// A reported high-water mark of one node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReportedMark {
    pub(super) node: NodeId,
    pub(super) disk: Disk,
    pub(super) reached: HighWaterMark,
}

/// The handshake message that each end sends on a new link. Later versions may append fields.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Introduction {
    pub(super) levels: Levels,
    /// The active feature level in the sender's directory.
    pub(super) level: u32,
    pub(super) era: Era,
    /// Whether the sender has a replica of the directory, current or stale.
    pub(super) has_directory: bool,
    pub(super) disk: Disk,
    pub(super) history: History,
    pub(super) records: u64,
    pub(super) seen: Vec<ReportedMark>,
    /// The nodes that have replaced their disk since the sender's era began.
    pub(super) replaced: Vec<NodeId>,
}

impl Introduction {
    /// Encodes the introduction, followed by the ids of the sender's channel repairs.
    pub(super) fn encode(&self, repairs: &[RepairId]) -> Vec<u8> {
        codec::encode(&(self, repairs))
    }

    /// Decodes an introduction and the ids of the sender's channel repairs. The ids are `None` if the sender
    /// does not support repairs.
    ///
    /// # Errors
    /// If the bytes do not start with a valid introduction.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Introduction, Option<Vec<RepairId>>), Malformed> {
        match codec::decode_extensible::<_, BYTES_MAX>(bytes) {
            Ok((introduction, repairs)) => Ok((introduction, Some(repairs))),
            Err(_) => Ok((codec::decode_extensible::<_, BYTES_MAX>(bytes)?, None)),
        }
    }
}

/// Decodes the roster that follows the repair ids in an introduction, if the sender has one.
pub(super) fn decode_roster(bytes: &[u8]) -> Option<Roster> {
    let decoded =
        codec::decode_extensible::<(Introduction, Vec<RepairId>, Roster), BYTES_MAX>(bytes);
    decoded.ok().map(|(.., roster)| roster)
}

/// Decodes the state that follows the roster, if the sender's disk was restored.
pub(super) fn decode_restore(bytes: &[u8]) -> Option<RestoreState> {
    type All = (Introduction, Vec<RepairId>, Roster, RestoreState);
    let decoded = codec::decode_extensible::<All, BYTES_MAX>(bytes);
    decoded.ok().map(|(.., restore)| restore)
}

/// Encodes the optional fields after the repair ids. Receivers ignore the empty roster that stands for a missing one.
pub(super) fn encode_trailer(roster: Option<&Roster>, restore: Option<&RestoreState>) -> Vec<u8> {
    match restore {
        Some(restore) => codec::encode(&(roster.unwrap_or(&Roster::default()), restore)),
        None => roster.map(codec::encode).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn introduction(records: u64) -> Introduction {
        let mut history = History::default();
        history.begin(3, 0);
        let disk = Disk {
            identity: [7; 16],
            incarnation: 0,
        };
        let reached = history.reached(records).unwrap();
        Introduction {
            levels: Levels {
                lowest: 1,
                highest: 3,
            },
            level: 1,
            era: Era::default(),
            has_directory: true,
            disk,
            history,
            records,
            seen: vec![ReportedMark {
                node: 2,
                disk,
                reached,
            }],
            replaced: vec![3],
        }
    }

    #[test]
    fn golden_bytes() {
        let mut expected = vec![1, 3, 1, 0, 0, 1];
        let disk = [[7; 16].as_slice(), &[0]].concat();
        expected.extend_from_slice(&disk);
        // No start is forgotten; one has the tag 3 and found nothing; nine records.
        expected.extend_from_slice(&[0, 1, 3, 0, 9]);
        expected.extend_from_slice(&[1, 2]);
        expected.extend_from_slice(&disk);
        expected.extend_from_slice(&[0, 9, 3]);
        expected.extend_from_slice(&[1, 3]);
        // Earlier programs end here.
        let decoded = Introduction::decode(&expected).unwrap();
        assert_eq!(decoded, (introduction(9), None));
        expected.extend_from_slice(&[1, 5, 2]);
        let repairs = [RepairId { at_ms: 5, node: 2 }];
        assert_eq!(introduction(9).encode(&repairs), expected);
    }

    #[test]
    fn a_later_program_may_say_more() {
        let mut bytes = introduction(9).encode(&[]);
        bytes.extend_from_slice(b"more");
        let decoded = Introduction::decode(&bytes).unwrap();
        assert_eq!(decoded, (introduction(9), Some(Vec::new())));
    }

    proptest! {
        #[test]
        fn any_bytes_end_well(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Introduction::decode(&bytes);
            let _ = decode_restore(&bytes);
        }
    }
}
