//! A group's voters and learners, and the sets of nodes that are quorums.

use std::collections::BTreeSet;

use accord_transport::NodeId;

use crate::quorum::quorum;

/// A Raft configuration. The default, that of an empty replica, has no voters and no quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    voter_sets: Vec<BTreeSet<NodeId>>,
    /// The union of the voter sets.
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
}

impl Membership {
    /// Creates a membership. Each of `nodes` that is in no voter set is a learner.
    pub fn new(
        voter_sets: Vec<BTreeSet<NodeId>>,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Membership {
        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        Membership {
            voter_sets,
            learners: nodes.difference(&voters).copied().collect(),
            voters: voters.into_iter().collect(),
        }
    }

    /// Creates a membership with one voter set and no learners.
    pub fn single(voters: &[NodeId]) -> Membership {
        Membership::new(vec![voters.iter().copied().collect()], [])
    }

    /// Returns one set, or the old and the new set of a joint configuration.
    pub fn voter_sets(&self) -> &[BTreeSet<NodeId>] {
        &self.voter_sets
    }

    /// Returns the voters of all sets in ascending order. A majority of this list need not be a quorum: use
    /// [`Membership::is_quorum`].
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns the nodes that receive the log but do not vote, in ascending order.
    pub fn learners(&self) -> &[NodeId] {
        &self.learners
    }

    /// Whether there is one voter set and no learner. The fast path requires that, because it counts one majority
    /// and replicates only to voters.
    pub fn is_single(&self) -> bool {
        self.voter_sets.len() == 1 && self.learners.is_empty()
    }

    /// Whether the nodes for which `is_in_set` is true include a majority of every voter set.
    pub fn is_quorum(&self, is_in_set: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|node| is_in_set(**node)).count() >= quorum(voters.len())
        };
        !self.voter_sets.is_empty() && self.voter_sets.iter().all(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quorum(membership: &Membership, nodes: &[NodeId]) -> bool {
        membership.is_quorum(|node| nodes.contains(&node))
    }

    #[test]
    fn a_joint_quorum_has_a_majority_of_each_set() {
        let joint = Membership::new(vec![[1, 2, 3].into(), [1, 2, 3, 4, 5].into()], []);
        assert_eq!(joint.voters(), [1, 2, 3, 4, 5]);
        assert!(is_quorum(&joint, &[1, 2, 4]));
        assert!(!is_quorum(&joint, &[1, 4, 5]), "only the new set");
        assert!(!is_quorum(&joint, &[2, 3]), "only the old set");
        assert!(!joint.is_single());
    }

    #[test]
    fn only_voters_count() {
        let membership = Membership::new(vec![[1, 2, 3].into()], [3, 4]);
        assert_eq!(membership.learners(), [4]);
        assert!(is_quorum(&membership, &[1, 3]));
        assert!(!is_quorum(&membership, &[1, 4, 9]));
        assert!(!membership.is_single());
    }

    #[test]
    fn a_single_set_needs_more_than_half() {
        let four = Membership::single(&[4, 3, 2, 1]);
        assert!(four.is_single());
        assert!(is_quorum(&four, &[1, 2, 4]));
        assert!(!is_quorum(&four, &[1, 2]));
        assert!(is_quorum(&Membership::single(&[7]), &[7]));
    }

    #[test]
    fn an_empty_membership_has_no_quorum() {
        assert!(!Membership::default().is_quorum(|_| true));
        assert!(!Membership::default().is_single());
    }
}
