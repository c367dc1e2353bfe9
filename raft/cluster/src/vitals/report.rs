//! The body of a [`VITALS`](crate::kind::VITALS) request. A later layout needs a new kind.

use std::fmt;
use std::time::Duration;

use accord_consensus::wire;
use accord_consensus::wire::Malformed;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

/// One node's measurements of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// How long an fsync takes.
    pub(crate) disk: Delay,
    /// How late timers fire: CPU starvation, swapping, or a suspended process.
    pub(crate) pauses: Delay,
    pub(crate) slowness: Option<Slowness>,
    /// It is slow and has stopped leading: its followers are to replace it.
    pub(crate) has_resigned: bool,
    /// The groups that it has yet to copy after the loss of its disk.
    pub(crate) unrecovered: u64,
    /// Its links that are up.
    pub(crate) links: Vec<LinkReport>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Delay {
    /// What most of the recent samples exceed, in microseconds.
    pub(crate) typical_us: u32,
    /// 0 if there is no recent sample.
    pub(crate) latest_us: u32,
}

/// The link from the reporting node to another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LinkReport {
    pub(crate) node: NodeId,
    /// The round trip without a queue, in microseconds.
    pub(crate) distance_us: Option<u32>,
    /// Bytes per second.
    pub(crate) rate: u64,
    /// The highest rate of the last seconds.
    pub(crate) peak_rate: u64,
    pub(crate) queued_bytes: u64,
    /// It delays what it carries, so it may be a bottleneck.
    pub(crate) is_busy: bool,
    /// Data has waited for this link most of the last seconds.
    pub(crate) is_saturated: bool,
    /// The groups in which that node lacks entries that the reporting one committed over a second ago.
    pub(crate) groups_behind: u64,
}

/// The part of a node that is much slower than that of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Slowness {
    Disk,
    Pauses,
    Links,
}

impl Report {
    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(self)
    }

    /// # Errors
    /// If the body is no report.
    pub(crate) fn decode(body: &[u8]) -> Result<Report, Malformed> {
        wire::decode(body)
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<&LinkReport> {
        self.links.iter().find(|link| link.node == node)
    }
}

impl fmt::Display for Slowness {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Slowness::Disk => "its disk takes much longer to sync than its peers' disks",
            Slowness::Pauses => "its process is paused or short of CPU much more than its peers",
            Slowness::Links => "its links have much less bandwidth than those between its peers",
        })
    }
}

/// Saturates at 71 minutes.
pub(super) fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_fixed() {
        let report = Report {
            disk: Delay {
                typical_us: 1,
                latest_us: 2,
            },
            slowness: Some(Slowness::Pauses),
            has_resigned: true,
            unrecovered: 4,
            links: vec![LinkReport {
                node: 5,
                distance_us: Some(6),
                rate: 7,
                peak_rate: 8,
                queued_bytes: 9,
                is_busy: false,
                is_saturated: true,
                groups_behind: 10,
            }],
            ..Report::default()
        };
        let bytes = [1, 2, 0, 0, 1, 1, 1, 4, 1, 5, 1, 6, 7, 8, 9, 0, 1, 10];
        assert_eq!(report.encode(), bytes[..]);
        assert_eq!(Report::decode(&bytes).unwrap(), report);
    }
}
