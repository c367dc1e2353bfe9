//! A linearizable read, as `confirmed_index` in `raft/cluster` performs it. A leader takes its term, its last index
//! and its membership. It then asks the other voters for their terms, until a quorum knows no later one.
//!
//! A read changes no node, and only a read whose index is below the commit index at its start can violate the
//! invariant. The search therefore starts only such *stale* reads, one in a schedule, and none may be confirmed.

use accord_types::NodeId;

use super::configuration::Configuration;
use super::invariants::Invariant;
use super::node::Node;
use super::node_set::NodeSet;
use super::planted::Bug;
use crate::quorum::quorum;

#[derive(Clone, Copy, Debug, Hash)]
pub struct StaleRead {
    leader: NodeId,
    term: u64,
    configuration: Configuration,
    /// Includes the leader.
    confirmed_by: NodeSet,
}

impl StaleRead {
    /// Starts a read on `node` if it considers itself the leader and its log ends before `commit_index`.
    pub fn start(node: &Node, commit_index: u64) -> Option<StaleRead> {
        let is_stale = node.disk.visible().last().index < commit_index;
        (is_stale && node.leadership().is_this_node()).then(|| StaleRead {
            leader: node.id,
            term: node.term(),
            configuration: node.disk.visible().configuration(),
            confirmed_by: NodeSet::of([node.id]),
        })
    }

    /// Returns the read after the response of `voter`, if that is a new confirmation. The request and the response
    /// are one step, because a delayed response counts the same.
    pub fn ask(self, voter: &Node) -> Option<StaleRead> {
        let pending = self
            .configuration
            .all_voters()
            .difference(self.confirmed_by);
        (pending.contains(voter.id) && voter.term() <= self.term).then(|| StaleRead {
            confirmed_by: self.confirmed_by.with(voter.id),
            ..self
        })
    }

    pub fn check(self, bug: Option<Bug>) -> Result<(), Invariant> {
        let (configuration, nodes) = (self.configuration, self.confirmed_by);
        let single = |voters| Configuration::single(voters).is_quorum(nodes);
        let is_confirmed = match bug {
            Some(Bug::ReadIsNotConfirmed) => true,
            Some(Bug::ReadCountsOnlyNewVoters) => single(configuration.new_voters),
            Some(Bug::ReadCountsRemovedLeader)
                if !configuration.members().contains(self.leader) =>
            {
                nodes.iter().count() >= quorum(configuration.voters.iter().count())
            }
            _ => configuration.is_quorum(nodes),
        };
        match is_confirmed {
            true => Err(Invariant::LinearizableReads),
            false => Ok(()),
        }
    }
}
