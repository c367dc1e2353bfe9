//! The report that each node sends to its peers. Changing the layout requires a new kind of request.

use std::fmt;
use std::time::Duration;

use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

/// One node's measurements of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Report {
    /// The fsync latency.
    pub disk: Delay,
    /// The lateness of timers, caused by CPU starvation, swapping or a suspended process.
    pub pauses: Delay,
    pub slowness: Option<Slowness>,
    /// The node is slow and has stopped leading, so its followers should replace it.
    pub has_resigned: bool,
    /// The number of groups that the node has yet to recover after a disk loss.
    pub unrecovered: u64,
    /// The node's live links.
    pub links: Vec<LinkReport>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Delay {
    /// The delay that a fixed share of the recent samples reaches, in microseconds.
    pub typical_us: u32,
    /// The latest sample, or 0 if there is no recent sample.
    pub latest_us: u32,
}

/// The measurements of the link from the reporting node to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LinkReport {
    pub node: NodeId,
    /// The round-trip time without queueing delay, in microseconds.
    pub distance_us: Option<u32>,
    /// The send rate, in bytes per second.
    pub rate: u64,
    /// The highest rate in the last few seconds.
    pub peak_rate: u64,
    pub queued_bytes: u64,
    /// The link adds queueing delay, so it may be a bottleneck.
    pub is_busy: bool,
    /// The send queue was backlogged for most of the last few seconds.
    pub is_saturated: bool,
    /// The number of groups in which the peer lacks entries that the reporting node committed over a second
    /// ago.
    pub groups_behind: u64,
}

/// The resource in which a node is much slower than its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Slowness {
    Disk,
    Pauses,
    Links,
}

impl Report {
    pub fn link(&self, node: NodeId) -> Option<&LinkReport> {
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

/// Converts a duration to microseconds, saturating at 71 minutes.
pub fn micros(duration: Duration) -> u32 {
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
        assert_eq!(accord_transport::codec::encode(&report), bytes);
    }
}
