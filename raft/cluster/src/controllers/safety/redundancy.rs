//! Counts what groups keep without one node. Pure.

use std::collections::BTreeMap;

use accord_consensus::quorum;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

use crate::controllers::completeness::Gap;

/// A group with fewer voters survives no failure, so nothing can wait for it.
pub(super) const VOTERS_MIN: usize = 3;

/// The state of a node's groups without that node. Peers exchange it, so the fields are fixed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Redundancy {
    /// The groups of three or more voters that would lack a majority of complete replicas.
    pub without_majority: u64,
    /// Those of them that can serve now.
    pub(crate) serving: u64,
    /// Those of them whose replica on the node has halted, and so needs a restart.
    pub(crate) halted: u64,
    /// The groups of one or two voters.
    pub small: u64,
    /// The groups of any size that could not be restored without the node's disk.
    pub(crate) needing_disk: u64,
    /// One reason for each other node that is incomplete in a group without a majority.
    obstacles: BTreeMap<NodeId, Gap>,
}

impl Redundancy {
    /// Describes why groups would lack a majority.
    pub fn reason(&self) -> String {
        let describe = |(node, gap): (&NodeId, &Gap)| match gap {
            Gap::Down => format!("node {node} is down"),
            Gap::Silent => format!("node {node} does not respond"),
            Gap::Restarting => format!("node {node} is restarting for a repair"),
            Gap::DiskFull => format!("the disk of node {node} is full"),
            Gap::Recovering => format!("node {node} is still fetching replicas"),
            Gap::Halted | Gap::HaltedAhead => format!("damage has stopped replicas on node {node}"),
            Gap::Unlinked => format!("node {node} does not reach another node"),
            Gap::Behind => format!("node {node} is catching up"),
        };
        Vec::from_iter(self.obstacles.iter().map(describe)).join(", and ")
    }

    /// Counts one group, given the gap of each voter.
    pub(super) fn add(&mut self, node: NodeId, replicas: &BTreeMap<NodeId, Option<Gap>>) {
        if !replicas.contains_key(&node) {
            return;
        }
        let others = || replicas.iter().filter(|(voter, _)| **voter != node);
        let complete = others().filter(|(_, gap)| gap.is_none()).count();
        let (majority, is_small) = (quorum(replicas.len()), replicas.len() < VOTERS_MIN);
        // The repair of a halted replica waits for the rejoin, so the rejoin must not wait for that repair.
        let halted = others()
            .filter(|(_, gap)| **gap == Some(Gap::Halted))
            .count();
        self.needing_disk +=
            u64::from(complete == 0 || (!is_small && complete + halted < majority));
        if is_small {
            self.small += 1;
        } else if complete < majority {
            let has_halted = matches!(replicas[&node], Some(Gap::Halted | Gap::HaltedAhead));
            let can_serve = |gap: &&Option<Gap>| match gap {
                // A node that is silent may only be slow.
                None | Some(Gap::Behind | Gap::Silent | Gap::Restarting | Gap::Unlinked) => true,
                // It still votes, so the group serves reads. They do not depend on a halted replica.
                Some(Gap::DiskFull) => !has_halted,
                Some(Gap::Down | Gap::Recovering | Gap::Halted | Gap::HaltedAhead) => false,
            };
            self.without_majority += 1;
            self.halted += u64::from(has_halted);
            self.serving += u64::from(replicas.values().filter(can_serve).count() >= majority);
            (self.obstacles).extend(others().filter_map(|(voter, gap)| Some((*voter, (*gap)?))));
        }
    }
}

/// Marks the complete replicas on other nodes than `node` that cannot follow the best connected of them.
pub(super) fn mark_unlinked(
    node: NodeId,
    replicas: &mut BTreeMap<NodeId, Option<Gap>>,
    are_linked: impl Fn(NodeId, NodeId) -> bool,
) {
    let complete = replicas
        .iter()
        .filter(|(voter, gap)| **voter != node && gap.is_none());
    let complete = Vec::from_iter(complete.map(|(voter, _)| *voter));
    let unlinked = |leader: &NodeId| {
        let voters = complete.iter().copied();
        Vec::from_iter(voters.filter(|voter| voter != leader && !are_linked(*voter, *leader)))
    };
    for voter in complete
        .iter()
        .map(unlinked)
        .min_by_key(Vec::len)
        .unwrap_or_default()
    {
        replicas.insert(voter, Some(Gap::Unlinked));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: Option<Gap> = None;
    const DOWN: Option<Gap> = Some(Gap::Down);

    /// The voters are numbered from 1, and node 1 stops.
    fn without_first(gaps: &[Option<Gap>]) -> Redundancy {
        let mut found = Redundancy::default();
        found.add(1, &(1..).zip(gaps.iter().copied()).collect());
        found
    }

    #[test]
    fn a_group_needs_a_majority_of_complete_replicas_among_the_others() {
        // The counts are those without a majority, serving, small, and needing the disk.
        for (gaps, expected) in [
            (&[OK, OK, OK][..], [0, 0, 0, 0]),
            (&[Some(Gap::Halted), OK, OK], [0, 0, 0, 0]),
            (&[OK, OK, DOWN], [1, 1, 0, 1]),
            (&[OK, Some(Gap::Behind), DOWN], [1, 1, 0, 1]),
            (&[OK, Some(Gap::Recovering), DOWN], [1, 0, 0, 1]),
            (&[Some(Gap::Halted), OK, DOWN], [1, 0, 0, 1]),
            (&[DOWN, OK, Some(Gap::Halted)], [1, 0, 0, 0]),
            (&[DOWN, OK, Some(Gap::HaltedAhead)], [1, 0, 0, 1]),
            (&[Some(Gap::DiskFull), OK, DOWN], [1, 1, 0, 1]),
            (&[Some(Gap::Halted), OK, Some(Gap::DiskFull)], [1, 0, 0, 1]),
            (&[OK, OK, OK, DOWN], [1, 1, 0, 1]),
            (&[OK, OK, OK, OK, DOWN], [0, 0, 0, 0]),
            (&[OK, OK], [0, 0, 1, 0]),
            (&[OK, DOWN], [0, 0, 1, 1]),
            (&[OK], [0, 0, 1, 1]),
            (&[], [0, 0, 0, 0]),
        ] {
            let it = without_first(gaps);
            let counts = [it.without_majority, it.serving, it.small, it.needing_disk];
            assert_eq!(counts, expected, "{gaps:?}");
        }
    }

    #[test]
    fn the_reason_names_the_other_nodes_and_the_encoding_is_stable() {
        let found = without_first(&[DOWN, DOWN, Some(Gap::Behind)]);
        assert_eq!(found.reason(), "node 2 is down, and node 3 is catching up");
        let bytes = accord_transport::codec::encode(&found);
        assert_eq!(bytes, [1, 0, 0, 0, 1, 2, 2, 0, 3, 8]);
    }

    #[test]
    fn the_remaining_replicas_need_a_leader_that_reaches_a_majority() {
        for (voters, cut, expected) in [(3, (1, 2), 0), (3, (2, 3), 1), (5, (2, 3), 0)] {
            let mut replicas = (1..=voters).map(|voter| (voter, OK)).collect();
            mark_unlinked(1, &mut replicas, |a, b| (a.min(b), a.max(b)) != cut);
            let mut found = Redundancy::default();
            found.add(1, &replicas);
            assert_eq!(
                (found.without_majority, found.serving),
                (expected, expected)
            );
        }
    }
}
