//! Decides from the peers' refusals whether a node with an empty store may rejoin unattended (docs/adr/0052). Pure.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use accord_consensus::quorum;
use accord_transport::NodeId;
use tokio::time::Instant;

/// The time for which a refusal counts. A peer redials every second, but may first wait three seconds for each of two
/// outdated addresses.
const VALID_FOR: Duration = Duration::from_secs(10);

/// The state of a node whose store is empty, and whose peers know it with another disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EmptyDisk {
    /// Enough nodes remember the lost disk, have no link to a process that uses it, and can spare it.
    MayRejoin,
    /// These nodes have not confirmed that. They may be down, have lost their disks too, still reach the old process, or
    /// know of a group that needs the lost disk.
    Unconfirmed(Vec<NodeId>),
    /// The store comes from a rejoin, so another rejoin would be refused too.
    AlreadyRejoined,
}

/// The peers that have refused this node's disk. The transport bounds their number.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    latest: BTreeMap<NodeId, Instant>,
    /// The refusals on a connection that the peer opened. A peer dials a node only while it has no link to it, and sends
    /// this refusal only if the safety check passes.
    as_dialler: BTreeMap<NodeId, Instant>,
}

impl Refusals {
    pub(super) fn record(&mut self, peer: NodeId, has_dialled: bool, now: Instant) {
        self.latest.insert(peer, now);
        if has_dialled {
            self.as_dialler.insert(peer, now);
        }
    }

    /// Returns `None` unless a peer refuses this node. `listed` returns the other nodes in its file.
    ///
    /// A rejoin makes the peers reject the old disk for good, and that disk may only be unmounted. So this asks for the
    /// nodes that the rejoin needs in order to finish: all others, or a majority of the cluster.
    pub(super) fn judge(
        &self,
        listed: impl FnOnce() -> BTreeSet<NodeId>,
        now: Instant,
    ) -> Option<EmptyDisk> {
        let recent = |times: &BTreeMap<NodeId, Instant>| -> BTreeSet<NodeId> {
            let times = times.iter().filter(|(_, at)| now < **at + VALID_FOR);
            times.map(|(node, _)| *node).collect()
        };
        let (refusing, confirming) = (recent(&self.latest), recent(&self.as_dialler));
        if refusing.is_empty() {
            return None;
        }
        let others = &listed() | &refusing;
        let is_confirmed = confirming == others || confirming.len() >= quorum(others.len() + 1);
        Some(match is_confirmed {
            true => EmptyDisk::MayRejoin,
            false => EmptyDisk::Unconfirmed(others.difference(&confirming).copied().collect()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(listed: &[NodeId], dialled: &[NodeId], accepted: &[NodeId]) -> Option<EmptyDisk> {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        for node in dialled.iter().chain(accepted) {
            refusals.record(*node, dialled.contains(node), now);
        }
        let listed = || listed.iter().copied().collect();
        assert_eq!(refusals.judge(listed, now + VALID_FOR), None);
        refusals.judge(listed, now)
    }

    #[test]
    fn a_rejoin_needs_all_other_nodes_or_a_majority() {
        let awaits = |nodes: &[NodeId]| Some(EmptyDisk::Unconfirmed(nodes.to_vec()));
        assert_eq!(judge(&[1, 2], &[], &[]), None);
        assert_eq!(judge(&[1], &[1], &[]), Some(EmptyDisk::MayRejoin));
        assert_eq!(judge(&[1, 2], &[1], &[]), awaits(&[2]));
        assert_eq!(judge(&[1, 2], &[1, 2], &[]), Some(EmptyDisk::MayRejoin));
        assert_eq!(judge(&[1, 2, 3, 4], &[1, 2], &[]), awaits(&[3, 4]));
        assert_eq!(
            judge(&[1, 2, 3, 4], &[1, 2, 4], &[]),
            Some(EmptyDisk::MayRejoin)
        );
    }

    #[test]
    fn a_peer_that_does_not_dial_may_still_reach_the_old_process() {
        let awaited = Some(EmptyDisk::Unconfirmed(vec![2, 7]));
        assert_eq!(judge(&[1, 2], &[1], &[2, 7]), awaited);
    }
}
