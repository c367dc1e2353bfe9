//! Eras identify the authoritative copy of a cluster's data. Pure.
//!
//! A new cluster is in its first era. `accord recover` starts a new era, with the node that it ran on as the
//! source. A node from an earlier era may hold data that conflicts with the source's.

use std::fmt;

use accord_consensus::quorum;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

/// An era of the cluster. Eras are ordered by start time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Era {
    /// The time of the recovery in Unix milliseconds, or 0 for the first era.
    pub since_ms: u64,
    /// The node with the authoritative copy, or the identity of a restore. Unused in the first era.
    pub source: NodeId,
}

/// Set in the `source` of a restore. No node id has this bit.
const RESTORED: u64 = 1 << 63;

impl Era {
    /// Returns the era of a restored cluster.
    pub(crate) fn of_restore(moment_ms: u64, identity: u64) -> Era {
        Era {
            since_ms: moment_ms,
            source: identity | RESTORED,
        }
    }

    pub(crate) fn is_restore(self) -> bool {
        self.source & RESTORED != 0
    }

    /// Returns the node from which all other nodes copy their data. Only `accord recover` has one.
    pub fn source(self) -> Option<NodeId> {
        (self.since_ms > 0 && !self.is_restore()).then_some(self.source)
    }
}

/// The reason why a node cannot continue in its era.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EraConflict {
    /// The nodes that are not in a later era no longer form a majority.
    ByLater,
    /// A majority still runs in an earlier era, so the recovery was not needed.
    ByEarlier,
}

/// Decides whether a node must stop, given the eras that other nodes of a cluster of `nodes` claim. A node that can
/// still be part of a majority never stops.
pub(crate) fn outvoted(ours: Era, claims: &[Era], nodes: usize) -> Option<EraConflict> {
    let later = claims.iter().filter(|era| **era > ours).count();
    let earlier = claims.iter().filter(|era| **era < ours).count();
    if nodes.saturating_sub(later) < quorum(nodes) {
        Some(EraConflict::ByLater)
    } else {
        (earlier >= quorum(nodes)).then_some(EraConflict::ByEarlier)
    }
}

/// Identifies one history of a channel. The value is equal on all nodes, and changes whenever a recovery may
/// have reused the channel's sequence numbers. Its text form is opaque and consists of `0-9`, `a-f` and `-`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelEra {
    cluster: Era,
    /// The time and the node of the channel's latest repair.
    repair: Option<(u64, NodeId)>,
}

impl ChannelEra {
    pub fn new(cluster: Era, repair: Option<(u64, NodeId)>) -> ChannelEra {
        ChannelEra { cluster, repair }
    }
}

impl fmt::Display for ChannelEra {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.cluster.since_ms, self.cluster.source)?;
        match self.repair {
            Some((at_ms, node)) => write!(f, "-{at_ms:x}-{node:x}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn era(since_ms: u64) -> Era {
        Era {
            since_ms,
            source: 1,
        }
    }

    #[test]
    fn a_minority_s_claim_stops_nobody() {
        let (earlier, ours, later) = (era(1), era(2), era(3));
        assert_eq!(outvoted(ours, &[later], 3), None);
        assert_eq!(outvoted(ours, &[later, earlier], 3), None);
        assert_eq!(outvoted(ours, &[later, later, ours], 5), None);
        assert_eq!(outvoted(ours, &[earlier, earlier], 4), None);
        assert_eq!(outvoted(ours, &[later], 2), Some(EraConflict::ByLater));
        assert_eq!(outvoted(ours, &[later; 2], 3), Some(EraConflict::ByLater));
        assert_eq!(
            outvoted(ours, &[earlier; 2], 3),
            Some(EraConflict::ByEarlier)
        );
    }

    /// Clients keep the text across upgrades.
    #[test]
    fn the_text_of_an_era_is_stable() {
        assert_eq!(ChannelEra::default().to_string(), "0-0");
        let repaired = ChannelEra::new(era(255), Some((4_096, 10)));
        assert_eq!(repaired.to_string(), "ff-1-1000-a");
    }
}
