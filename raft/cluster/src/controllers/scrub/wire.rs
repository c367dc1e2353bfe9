//! The reports that nodes exchange about scrubs and damage, and the progress that each one stores.

use std::collections::BTreeMap;

use accord_transport::NodeId;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The maximum length of a list of groups in a report.
pub(super) const LISTED_MAX: usize = 256;
/// The maximum number of halted groups in a report. Further ones may lack a leader until the node's repair.
pub(super) const HALTED_MAX: usize = 2_048;
const BYTES_MAX: usize = 32 << 10;

/// Sends the sender's report, and returns the receiver's.
pub(crate) struct ReportScrub;

impl Request for ReportScrub {
    const KIND: u8 = 49;
    const LEVEL: u32 = super::LEVEL;
    type Body = Bincode<Report, BYTES_MAX>;
    type Response = Bincode<Report, BYTES_MAX>;
}

/// The state of scrubs and repairs on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Whether the node has yet to finish a requested scrub.
    pub is_pending: bool,
    /// The time at which its last complete scrub began.
    pub last_ms: Option<u64>,
    pub files_damaged: u64,
    /// The replicas that are damaged or are being fetched again. At least 1 while a file is damaged.
    pub replicas_damaged: u64,
    /// The groups whose replica on this node differs from the next one.
    pub diverged: Vec<u64>,
    /// The damaged groups for which no other replica is intact.
    pub without_copy: Vec<u64>,
    /// The totals since the node's store was created.
    pub files_repaired: u64,
    pub replicas_repaired: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// The sender's process, and the number of the report in it.
    pub(super) version: (u64, u64),
    pub(super) requested: u64,
    pub(super) completed: u64,
    pub(super) last_ms: Option<u64>,
    pub(super) phase: Phase,
    pub(super) files_damaged: u64,
    pub(super) groups_damaged: u64,
    pub(super) groups_set_aside: u64,
    pub(super) files_repaired: u64,
    pub(super) groups_repaired: u64,
    /// Some of the damaged groups for which no other replica is intact.
    pub(super) without_copy: Vec<u64>,
    pub(super) diverged: BTreeMap<u64, NodeId>,
    /// The groups whose replica has halted, so that the peers must continue without it.
    pub(super) halted: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum Phase {
    /// The node has not caught up with the directory yet.
    #[default]
    Starting,
    Running,
    /// The node claims the turn to restart, or is restarting.
    Pausing,
}

/// The durable state of this node's scrubs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Progress {
    /// The newest known request. Requests are numbered by the cluster time.
    pub(super) requested: u64,
    /// The request that was known when the last complete pass began, and the cluster time of that.
    pub(super) completed: u64,
    pub(super) last_ms: Option<u64>,
    pub(super) pass: Option<Pass>,
    /// The groups whose hash differs, each with the node that has the other hash.
    pub(super) diverged: BTreeMap<u64, NodeId>,
}

/// A pass in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Pass {
    pub(super) requested: u64,
    pub(super) began_ms: u64,
    /// The numbers of the files that remain to be verified. Later files were written during the pass.
    pub(super) next_file: u64,
    pub(super) last_file: u64,
    pub(super) next_group: u64,
}

impl Progress {
    pub(super) fn decode(bytes: &[u8]) -> Option<Progress> {
        codec::decode::<_, BYTES_MAX>(bytes).ok()
    }
}

impl Report {
    pub(super) fn status(&self, requested: u64) -> ScrubStatus {
        let groups = self.groups_damaged.saturating_add(self.groups_set_aside);
        ScrubStatus {
            is_pending: self.completed < requested,
            last_ms: self.last_ms,
            files_damaged: self.files_damaged,
            replicas_damaged: groups.max(self.files_damaged.min(1)),
            diverged: self.diverged.keys().copied().collect(),
            without_copy: self.without_copy.clone(),
            files_repaired: self.files_repaired,
            replicas_repaired: self.groups_repaired,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        let status = self.status(self.requested);
        status.is_pending || status.replicas_damaged > 0
    }

    pub(super) fn is_older_than(&self, other: &Report) -> bool {
        self.version.0 == other.version.0 && self.version.1 < other.version.1
    }

    pub(super) fn has_same_content(&self, other: &Report) -> bool {
        let version = other.version;
        Report {
            version,
            ..self.clone()
        } == *other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_progress_is_stable() {
        let progress = Progress {
            requested: 7,
            completed: 6,
            last_ms: Some(5),
            pass: Some(Pass {
                requested: 7,
                began_ms: 8,
                next_file: 1,
                last_file: 2,
                next_group: 3,
            }),
            diverged: BTreeMap::from([(9, 2)]),
        };
        let bytes = [7, 6, 1, 5, 1, 7, 8, 1, 2, 3, 1, 9, 2];
        assert_eq!(Progress::decode(&bytes), Some(progress));
    }

    #[test]
    fn the_largest_report_can_be_decoded() {
        let ids = (0..LISTED_MAX as u64).map(|id| u64::MAX - id);
        let report = Report {
            without_copy: ids.clone().collect(),
            diverged: ids.map(|id| (id, u64::MAX)).collect(),
            halted: vec![u64::MAX; HALTED_MAX],
            ..Report::default()
        };
        let decoded = codec::decode::<Report, BYTES_MAX>(&codec::encode(&report));
        assert_eq!(decoded.ok(), Some(report));
    }
}
