//! The voters' match indexes, and the commit index that follows from them.

use accord_types::LogId;
use accord_types::NodeId;

use crate::quorum::quorum;

/// The match indexes of one term and one voter set. The commit index never falls, and rises only to an index that a
/// majority has on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct QuorumTracker {
    /// Every voter, this node included, with the index of the last entry that it holds.
    durable: Vec<(NodeId, u64)>,
    committed: u64,
}

impl QuorumTracker {
    /// Starts every voter at the commit index. That commits nothing new, and later entries need an acknowledgement.
    pub(super) fn new(voters: &[NodeId], committed: u64) -> Self {
        QuorumTracker {
            durable: voters.iter().map(|node| (*node, committed)).collect(),
            committed,
        }
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns the match index of `node`.
    pub(super) fn held_by(&self, node: NodeId) -> u64 {
        let mut voters = self.durable.iter();
        let voter = voters.find(|(voter, _)| *voter == node);
        voter.map_or(0, |(_, durable)| *durable)
    }

    /// Lowers the match index of `node`, whose log ends at `index`.
    pub(super) fn holds_at_most(&mut self, node: NodeId, index: u64) {
        if let Some((_, durable)) = self.durable.iter_mut().find(|(voter, _)| *voter == node) {
            *durable = index.min(*durable);
        }
    }

    /// Records that `node` has the log on disk through `index`, an entry of this term. Ignores a non-voter.
    pub(super) fn holds(&mut self, node: NodeId, index: u64) {
        let Some((_, durable)) = self.durable.iter_mut().find(|(voter, _)| *voter == node) else {
            return;
        };
        *durable = index.max(*durable);
        // Quadratic, to avoid an allocation for each response. There are few voters.
        let is_held = |upto: &u64| {
            let holding = self.durable.iter().filter(|(_, durable)| durable >= upto);
            holding.count() >= quorum(self.durable.len())
        };
        let ends = self.durable.iter().map(|(_, durable)| *durable);
        let majority = ends.filter(is_held).max();
        self.committed = majority.unwrap_or(0).max(self.committed);
    }
}

/// Whether a leader and one follower are a majority.
pub(super) fn pair_is_quorum(voters: usize) -> bool {
    quorum(voters) <= 2
}

/// Infers the commit index on a follower. Where two voters are a majority, an entry is committed once the leader and
/// this follower have it on disk, so the follower need not wait for a commit notification.
///
/// As in [`QuorumTracker`], only entries of the leader's own term are counted (Raft, section 5.4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PairTracker {
    decides: bool,
    /// The last entry on this node's disk.
    own: Option<LogId>,
    /// The leader's term, and the last index on its disk: an entry of that term, or a committed one.
    leader: (u64, u64),
}

impl PairTracker {
    pub(super) fn new(voters: usize) -> Self {
        PairTracker {
            decides: pair_is_quorum(voters),
            own: None,
            leader: (0, 0),
        }
    }

    /// Records the leader's durable index from an accepted request. A delayed request cannot lower it.
    pub(super) fn leader_holds(&mut self, term: u64, index: u64) {
        self.leader = self.leader.max((term, index));
    }

    /// Records that this node has the log on disk through `last`.
    pub(super) fn holds(&mut self, last: LogId) {
        self.own = self.own.max(Some(last));
    }

    /// Returns the last committed entry for a follower in `term`, which is at least `known`.
    pub(super) fn committed(&self, term: u64, known: LogId) -> LogId {
        let own = self.own.filter(|own| self.decides && own.term == term);
        let index = own.map_or(0, |own| own.index.min(self.leader.1));
        match index > known.index {
            true => LogId { term, index },
            false => known,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_majority_commits_and_a_stranger_does_not() {
        let mut quorum_tracker = QuorumTracker::new(&[1, 2, 3], 7);
        quorum_tracker.holds(1, 9);
        quorum_tracker.holds(9, 9);
        assert_eq!(quorum_tracker.committed(), 7, "one of three");
        quorum_tracker.holds(3, 8);
        assert_eq!(quorum_tracker.committed(), 8);
        quorum_tracker.holds(2, 12);
        assert_eq!(quorum_tracker.committed(), 9);
        let mut alone = QuorumTracker::new(&[4], 0);
        alone.holds(4, 5);
        assert_eq!(alone.committed(), 5);
    }

    #[test]
    fn a_pair_counts_what_both_have_of_the_term() {
        let id = |term, index| LogId { term, index };
        let known = id(1, 5);
        let mut pair_tracker = PairTracker::new(3);
        pair_tracker.leader_holds(2, 8);
        assert_eq!(pair_tracker.committed(2, known), known);
        pair_tracker.holds(id(2, 7));
        assert_eq!(pair_tracker.committed(2, known), id(2, 7));
        pair_tracker.holds(id(2, 9));
        pair_tracker.holds(id(1, 20));
        pair_tracker.leader_holds(2, 6);
        assert_eq!(pair_tracker.committed(2, known), id(2, 8));
        assert_eq!(pair_tracker.committed(2, id(2, 9)), id(2, 9));
        assert_eq!(
            pair_tracker.committed(3, known),
            known,
            "an entry of an earlier term"
        );
        let mut pair_tracker = PairTracker::new(5);
        pair_tracker.leader_holds(2, 8);
        pair_tracker.holds(id(2, 7));
        assert_eq!(pair_tracker.committed(2, known), known, "two of five");
    }

    proptest! {
        #[test]
        fn what_is_committed_is_on_a_majority_and_never_goes_back(
            voters in 1..6_u64,
            start in 0..10_u64,
            events in proptest::collection::vec((0..7_u64, 0..30_u64), 0..60),
        ) {
            let nodes: Vec<u64> = (0..voters).collect();
            let mut quorum_tracker = QuorumTracker::new(&nodes, start);
            let mut held = vec![start; nodes.len()];
            let mut before = start;
            for (node, index) in events {
                quorum_tracker.holds(node, index);
                if let Some(held) = usize::try_from(node).ok().and_then(|node| held.get_mut(node)) {
                    *held = index.max(*held);
                }
                prop_assert!(quorum_tracker.committed() >= before);
                before = quorum_tracker.committed();
                let holding = |wanted: u64| held.iter().filter(|held| **held >= wanted).count();
                prop_assert!(holding(before) >= quorum(nodes.len()));
                prop_assert!(holding(before + 1) < quorum(nodes.len()), "committed as soon as it can be");
            }
        }
    }
}
