//! Membership entries in the model's logs, and the stages of a membership change.

use accord_types::Entry;
use accord_types::NodeId;
use bytes::Bytes;

use super::node_set::NodeSet;
use crate::membership::Membership;
use crate::payload::KIND_MEMBERSHIP;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    pub voters: NodeSet,
    /// Differs from `voters` only in a joint configuration.
    pub new_voters: NodeSet,
    pub learners: NodeSet,
}

impl Configuration {
    pub fn single(voters: NodeSet) -> Configuration {
        Configuration {
            voters,
            new_voters: voters,
            learners: NodeSet::EMPTY,
        }
    }

    /// Returns the last configuration in a log. The entry at index 0 is always one.
    pub fn last_in(log: &[Entry]) -> Configuration {
        log.iter().rev().find_map(Configuration::decode).unwrap()
    }

    pub fn decode(entry: &Entry) -> Option<Configuration> {
        let [KIND_MEMBERSHIP, voters, new_voters, learners] = entry.payload[..] else {
            return None;
        };
        Some(Configuration {
            voters: NodeSet(voters),
            new_voters: NodeSet(new_voters),
            learners: NodeSet(learners),
        })
    }

    pub fn encode(self) -> Bytes {
        let sets = [self.voters, self.new_voters, self.learners];
        let bytes = [KIND_MEMBERSHIP].into_iter().chain(sets.map(|set| set.0));
        bytes.collect()
    }

    /// Returns the next stage on the way to `target`: its new nodes as learners, the joint configuration, and then
    /// `target` alone.
    pub fn next(self, target: NodeSet) -> Option<Configuration> {
        let learners = target.difference(self.voters);
        if self.voters == target {
            None
        } else if self.new_voters == target {
            Some(Configuration::single(target))
        } else if self.learners != learners {
            Some(Configuration { learners, ..self })
        } else {
            Some(Configuration {
                new_voters: target,
                ..Configuration::single(self.voters)
            })
        }
    }

    pub fn all_voters(self) -> NodeSet {
        self.voters.union(self.new_voters)
    }

    pub fn members(self) -> NodeSet {
        self.all_voters().union(self.learners)
    }

    /// Converts to the product's type.
    pub fn membership(self) -> Membership {
        let sets = [self.voters, self.new_voters];
        let mut sets = Vec::from(sets.map(|set| set.iter().collect()));
        sets.dedup();
        Membership::new(sets, self.learners.iter())
    }

    /// Asks the product's [`Membership::is_quorum`]. Elections, commits and reads in the model use this.
    pub fn is_quorum(self, nodes: NodeSet) -> bool {
        self.membership().is_quorum(|node| nodes.contains(node))
    }

    /// Decides the same without the product's code. The invariants use this, so they share no bug with it.
    pub fn has_majorities(self, nodes: NodeSet) -> bool {
        nodes.is_majority_of(self.voters) && nodes.is_majority_of(self.new_voters)
    }

    /// Returns each minimal set of other voters that can elect `candidate`.
    pub fn electorates(self, candidate: NodeId) -> impl Iterator<Item = NodeSet> {
        let elects = move |set: NodeSet| self.is_quorum(set.with(candidate));
        let sets = self.all_voters().without(candidate).subsets();
        sets.filter(move |set| elects(*set) && !set.iter().any(|node| elects(set.without(node))))
    }
}
