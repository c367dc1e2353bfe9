//! One node as a value, and the steps that it can take by itself.

use accord_types::LogId;
use accord_types::NodeId;

use super::configuration::Configuration;
use super::disk::Disk;
use super::instance::Cost;
use super::instance::Fault;
use super::instance::Instance;
use super::message::Body;
use super::message::Call;
use super::node_set::NodeSet;
use super::textbook::Textbook;
use crate::core::Core;
use crate::core::Deferred;
use crate::core::FullRaftView;
use crate::core::Knowledge;
use crate::core::Leadership;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    pub id: NodeId,
    pub program: Program,
    pub knowledge: Knowledge,
    pub disk: Disk,
    pub deferred: Vec<Deferred>,
    /// The reads of the log that are under way.
    pub reads: Vec<(NodeId, LogId)>,
    /// See [`Call::opening`].
    pub opening: u8,
    /// A new program has begun since the last entry came. It does not know which commit index was sent before.
    pub is_fresh: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Program {
    FastPath(Box<Core>),
    FullRaft(Textbook),
}

/// `down`: a node that this one takes for dead meanwhile, rightly or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The payload is unlike that of any other proposal.
    Propose(u8),
    /// The same while the link to this follower is congested.
    ProposeWithout(u8, NodeId),
    /// The oldest read of the log returns one entry, or all.
    Read {
        is_whole: bool,
    },
    /// The store's writer completes a write, and may find the replica locked.
    Complete {
        is_locked: bool,
    },
    Run(Deferred),
    Campaign {
        down: Option<NodeId>,
    },
    Readmit {
        node: NodeId,
        last: LogId,
    },
    /// A leader keeps its term, as older versions do. [`Step::FullRaftCampaign`] is the fall back of this version.
    FallBack,
    /// From full Raft to the fast path, whether or not the other replicas have caught up.
    Return,
    FullRaftCampaign {
        voters: NodeSet,
    },
    FullRaftReplicate {
        to: NodeId,
        upto: u64,
    },
    /// The leader falls back, and appends the next stage of the membership change.
    ChangeMembership(Configuration),
    /// And wakes at once: a node that stays away is one that takes no step.
    Hibernate {
        down: Option<NodeId>,
    },
    /// And restarts, with this version of its disk.
    Crash {
        version: usize,
        down: Option<NodeId>,
    },
}

impl Node {
    pub fn core(&self) -> Option<&Core> {
        match &self.program {
            Program::FastPath(core) => Some(core),
            Program::FullRaft(_) => None,
        }
    }

    pub fn leads(&self) -> bool {
        match &self.program {
            Program::FastPath(core) => core.leader().is_some(),
            Program::FullRaft(raft) => raft.leads,
        }
    }

    /// What the rest of the node is told.
    pub fn leadership(&self) -> Leadership {
        self.knowledge.leadership(self.full_raft_view())
    }

    pub fn full_raft_view(&self) -> Option<FullRaftView> {
        let vote = self.disk.visible().vote;
        self.core().is_none().then(|| FullRaftView {
            vote,
            leader: vote.committed.then_some(vote.node),
            leads: self.leads(),
        })
    }

    pub fn detached(&self) -> &[NodeId] {
        self.core().map_or(&[], Core::detached)
    }

    pub fn term(&self) -> u64 {
        self.disk.visible().vote.term
    }

    pub fn commit_index(&self) -> u64 {
        self.core()
            .map_or(self.disk.visible().applied, |core| core.log.committed.index)
    }

    pub fn waits_for(&self, call: Call) -> bool {
        self.opening == call.opening && self.core().is_some()
    }

    /// Whether a request changes nothing here, now or later, unless the replica is opened again.
    pub fn ignores(&self, request: &Body) -> bool {
        self.core().is_none()
            && match request {
                Body::Append(request, _) => request.term < self.term(),
                Body::Vote(..) => true,
                Body::Answer(..) | Body::FullRaft(_) => false,
            }
    }

    pub fn has_work(&self) -> bool {
        !self.deferred.is_empty() || !self.reads.is_empty() || !self.disk.completions.is_empty()
    }

    /// All but proposals and re-admissions by the true end of a log, which depend on more than this node.
    pub fn steps(&self, instance: &Instance) -> Vec<(Step, Cost)> {
        let mut steps = Vec::new();
        let mut add = |step, cost| steps.push((step, cost));
        let is_fast = self.core().is_some();
        let may_campaign = !self.leads() && self.term() < instance.terms;
        if !self.disk.completions.is_empty() {
            add(Step::Complete { is_locked: false }, Cost::Free);
            if instance.has_late_tasks {
                add(Step::Complete { is_locked: true }, Cost::Free);
            }
        }
        for work in &self.deferred {
            add(Step::Run(*work), Cost::Free);
        }
        if let Some((_, after)) = self.reads.first() {
            add(Step::Read { is_whole: true }, Cost::Free);
            if self.disk.visible().last().index > after.index + 1 {
                add(Step::Read { is_whole: false }, Cost::Free);
            }
        }
        if is_fast {
            add(Step::FallBack, Cost::Fault(Fault::FallBack));
        }
        for &node in self.detached() {
            // An end that is not in this log is declined, whichever it is.
            for last in self.disk.visible().log.iter().map(|entry| entry.log_id) {
                add(Step::Readmit { node, last }, Cost::Fault(Fault::StaleEnd));
            }
        }
        let others = instance.nodes().without(self.id);
        for down in others.iter().map(Some).chain([None]) {
            if is_fast && may_campaign {
                add(Step::Campaign { down }, Cost::Election);
            }
            add(Step::Hibernate { down }, Cost::Fault(Fault::Hibernation));
            for version in 0..self.disk.versions.len() {
                add(Step::Crash { version, down }, Cost::Fault(Fault::Crash));
            }
        }
        steps.extend(self.full_raft_steps(instance));
        steps
    }

    fn full_raft_steps(&self, instance: &Instance) -> Vec<(Step, Cost)> {
        let mut steps = Vec::new();
        let contents = self.disk.visible();
        let configuration = contents.configuration();
        // A fast-path leader campaigns when it falls back.
        let may_campaign = (self.core().is_some() || !self.leads()) && self.term() < instance.terms;
        if may_campaign && configuration.all_voters().contains(self.id) {
            for voters in configuration.electorates(self.id) {
                steps.push((Step::FullRaftCampaign { voters }, Cost::Election));
            }
        }
        let follows = contents.vote.committed && contents.vote.node != self.id;
        if self.core().is_none() && (self.leads() || follows) {
            steps.push((Step::Return, Cost::Return));
        }
        if self.leads() && self.core().is_none() {
            // A node that is being removed receives entries until its removal is committed.
            let members = contents.applied_configuration().members();
            let followers = members.union(configuration.members()).without(self.id);
            let last = contents.last().index;
            for to in followers.iter() {
                steps.push((Step::FullRaftReplicate { to, upto: last }, Cost::Free));
                for upto in 1..last {
                    let cost = Cost::Fault(Fault::PartialAppend);
                    steps.push((Step::FullRaftReplicate { to, upto }, cost));
                }
            }
        }
        if self.leads() && !contents.has_unapplied_configuration() {
            let next = configuration.next(instance.target);
            steps.extend(next.map(|next| (Step::ChangeMembership(next), Cost::Free)));
        }
        steps
    }
}
