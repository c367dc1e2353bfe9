//! What must hold after every step.

use std::collections::BTreeMap;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;

use super::configuration::Configuration;
use super::node::Node;
use super::node_set::NodeSet;
use crate::core::Role;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A term never has two leaders.
    ElectionSafety,
    /// Two logs with the same term at an index are equal up to it.
    LogMatching,
    /// A committed entry is in the log of every later leader, and of every node that could be elected now.
    LeaderCompleteness,
    /// All nodes commit the same entry at an index, and apply only committed entries, in order.
    StateMachineSafety,
    /// What any node takes for committed, and so may acknowledge, is durable from then on, on a quorum of the
    /// configuration that committed it.
    Durability,
    /// The core saves one vote a term, leads only by a durable one, and appends without a gap, in its term.
    OrderlyStore,
    /// `Leadership` names this node exactly while it leads, and then with its term.
    TrueLeadership,
    /// When nothing is under way, no campaign is open, a leader is idle, and its followers have applied its commits.
    Convergence,
    /// A confirmed read includes every entry that was committed before it began.
    LinearizableReads,
    /// A core runs only on a voter whose last configuration is applied, is not joint and has no learners. It counts
    /// exactly those voters.
    SingleConfiguration,
}

/// All of a node that the invariants of Raft speak of.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Observed {
    node: NodeId,
    term: u64,
    leads: bool,
    log: Vec<Entry>,
    durable: Vec<Entry>,
    commit_index: usize,
}

impl Observed {
    pub fn of(node: &Node) -> Observed {
        Observed {
            node: node.id,
            term: node.term(),
            leads: node.leads(),
            log: node.disk.visible().log.clone(),
            durable: node.disk.durable().log.clone(),
            commit_index: node.commit_index() as usize,
        }
    }

    fn last(&self) -> Option<LogId> {
        self.log.last().map(|entry| entry.log_id)
    }

    fn matches(&self, other: &Observed) -> bool {
        let mut differing = self.log.iter().zip(&other.log).skip_while(|(a, b)| a == b);
        differing.all(|(a, b)| a.log_id != b.log_id)
    }
}

/// What has happened in a schedule, whether or not a node remembers it.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct History {
    leaders: BTreeMap<u64, NodeId>,
    committed: Vec<Committed>,
}

/// An entry, with the term and the configuration of the first node that committed it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Committed {
    entry: Entry,
    term: u64,
    configuration: Configuration,
}

impl History {
    pub fn commit_index(&self) -> u64 {
        self.committed.len() as u64 - 1
    }

    pub fn after(&self, nodes: &[&Observed]) -> Result<History, Invariant> {
        let mut history = self.clone();
        for node in nodes {
            history.record(node)?;
            require(
                nodes.iter().all(|other| node.matches(other)),
                Invariant::LogMatching,
            )?;
        }
        let those = |is_meant: &dyn Fn(&Observed) -> bool| {
            NodeSet::of(nodes.iter().filter(|it| is_meant(it)).map(|it| it.node))
        };
        for (index, committed) in history.committed.iter().enumerate() {
            let entry = Some(&committed.entry);
            let holders = those(&|node| node.durable.get(index) == entry);
            let is_durable = committed.configuration.has_majorities(holders);
            require(is_durable, Invariant::Durability)?;
            for node in nodes.iter().filter(|node| node.log.get(index) != entry) {
                let voters = those(&|voter| voter.last() <= node.last());
                let may_lead = (node.leads && node.term >= committed.term)
                    || Configuration::last_in(&node.log).has_majorities(voters);
                require(!may_lead, Invariant::LeaderCompleteness)?;
            }
        }
        Ok(history)
    }

    fn record(&mut self, node: &Observed) -> Result<(), Invariant> {
        if node.leads {
            let leader = self.leaders.entry(node.term).or_insert(node.node);
            require(*leader == node.node, Invariant::ElectionSafety)?;
        }
        let committed = node
            .log
            .get(..=node.commit_index)
            .ok_or(Invariant::StateMachineSafety)?;
        for (index, entry) in committed.iter().enumerate() {
            match self.committed.get(index) {
                Some(first) => require(first.entry == *entry, Invariant::StateMachineSafety)?,
                None => self.committed.push(Committed {
                    entry: entry.clone(),
                    term: node.term,
                    configuration: Configuration::last_in(&node.log),
                }),
            }
        }
        Ok(())
    }
}

pub fn check_leadership(node: &Node) -> Result<(), Invariant> {
    let told = node.leadership();
    let is_true = told.is_this_node().then(|| told.term()) == node.leads().then(|| node.term());
    require(is_true, Invariant::TrueLeadership)
}

pub fn check_configuration(node: &Node) -> Result<(), Invariant> {
    let Some(core) = node.core() else {
        return Ok(());
    };
    let (contents, voters) = (node.disk.visible(), NodeSet::of(core.voters().to_vec()));
    let is_single = contents.configuration() == Configuration::single(voters)
        && voters.contains(node.id)
        && !contents.has_unapplied_configuration();
    require(is_single, Invariant::SingleConfiguration)
}

/// For a state without messages. The fast path has no heartbeats, so what is missing now stays missing.
pub fn check_convergence<'a>(
    nodes: impl Iterator<Item = &'a Node> + Clone,
) -> Result<(), Invariant> {
    if nodes.clone().any(Node::has_work) {
        return Ok(());
    }
    for node in nodes.clone() {
        let Some(core) = node.core() else {
            continue;
        };
        let is_owed = |other: &&Node| {
            let is_attached =
                core.voters().contains(&other.id) && !core.detached().contains(&other.id);
            other.term() == node.term() && !other.is_fresh && is_attached
        };
        let has_applied = |other: &Node| other.disk.visible().applied >= core.log.committed.index;
        let has_converged = match core.role {
            Role::Follower(_) => true,
            Role::Leader(_) => {
                core.is_idle() && (node.is_fresh || nodes.clone().filter(is_owed).all(has_applied))
            }
            Role::Candidate(_) | Role::Ended => false,
        };
        require(has_converged, Invariant::Convergence)?;
    }
    Ok(())
}

fn require(holds: bool, invariant: Invariant) -> Result<(), Invariant> {
    holds.then_some(()).ok_or(invariant)
}
