//! What must hold after every step.

use std::collections::BTreeMap;

use accord_storage::Entry;
use accord_storage::LogId;
use accord_transport::NodeId;

use super::node::Node;
use crate::core::Role;

const MAJORITY: usize = 2;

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
    /// What any node takes for committed, and so may acknowledge, is durable on a majority from then on.
    Durability,
    /// The core saves one vote a term, leads only by a durable one, and appends without a gap, in its term.
    OrderlyStore,
    /// `Leadership` names this node exactly while it leads, and then with its term.
    TrueLeadership,
    /// When nothing is under way, no campaign is open, a leader is idle, and its followers have applied its commits.
    Convergence,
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
    /// Each with the term of the node that was the first to commit it.
    committed: Vec<(Entry, u64)>,
}

impl History {
    pub fn after(&self, nodes: [&Observed; 3]) -> Result<History, Invariant> {
        let mut history = self.clone();
        for node in nodes {
            history.record(node)?;
            require(
                nodes.iter().all(|other| node.matches(other)),
                Invariant::LogMatching,
            )?;
        }
        for (index, (entry, term)) in history.committed.iter().enumerate() {
            let holders = nodes
                .iter()
                .filter(|node| node.durable.get(index) == Some(entry));
            require(holders.count() >= MAJORITY, Invariant::Durability)?;
            for node in nodes
                .iter()
                .filter(|node| node.log.get(index) != Some(entry))
            {
                let voters = nodes.iter().filter(|voter| voter.last() <= node.last());
                let may_lead = (node.leads && node.term >= *term) || voters.count() >= MAJORITY;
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
                Some((first, _)) => require(first == entry, Invariant::StateMachineSafety)?,
                None => self.committed.push((entry.clone(), node.term)),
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

/// For a state without messages. The fast path has no heartbeats, so what is missing now stays missing.
pub fn check_convergence(nodes: [&Node; 3]) -> Result<(), Invariant> {
    if nodes.iter().any(|node| node.has_work()) {
        return Ok(());
    }
    for node in nodes {
        let Some(core) = node.core() else {
            continue;
        };
        let is_owed = |other: &&&Node| {
            other.term() == node.term() && !other.is_fresh && !core.detached().contains(&other.id)
        };
        let has_applied = |other: &&Node| other.disk.visible().applied >= core.log.committed.index;
        let has_converged = match core.role {
            Role::Follower(_) => true,
            Role::Leader(_) => {
                core.is_idle() && (node.is_fresh || nodes.iter().filter(is_owed).all(has_applied))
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
