//! The fast path as a pure state machine: Raft within a term that has a stable leader (docs/adr/0017, 0033).
//!
//! ```text
//! leader:    propose ─▶ append and send ─▶ a majority has the entry ─▶ apply ─▶ commit notification
//! follower:  request ─▶ append ──────────▶ answer from the disk; apply what is committed
//! ```
//!
//! [`Core::handle`] takes an [`Event`] and lists [`Action`]s. It makes only the transitions that need no decision.
//! It declines any other event (a gap, a rival, an earlier term), and the replica falls back to full Raft.
//!
//! There is no store, link, lock, clock or task here, so `tests/checker` can run this very code through every schedule
//! of a small group.

mod action;
mod catch_up;
mod election;
mod event;
mod follower;
mod in_flight;
mod leader;
mod leadership;
mod log;
mod notification;
mod opening;
mod quorum_tracker;
mod readmission;
mod request;
#[cfg(test)]
mod tests;
mod unapplied;

use accord_types::LogId;
use accord_types::NodeId;

use election::Candidate;
use follower::Follower;
use leader::Leader;
use log::Log;

pub(crate) use action::Action;
pub(crate) use action::Deferred;
pub(crate) use action::Recipients;
pub(crate) use action::Sent;
pub(crate) use event::Declined;
pub(crate) use event::Event;
pub(crate) use event::Facts;
pub(crate) use event::Presence;
pub(crate) use leadership::FullRaftView;
pub(crate) use leadership::Knowledge;
pub use leadership::Leadership;
pub(crate) use opening::Stored;
pub(crate) use readmission::Missed;
pub use request::FastAppend;
pub use request::FastVoteRequest;
pub(crate) use request::LearnsOfCommits;

/// One replica on the fast path.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Core {
    node: NodeId,
    /// One voter set, which includes this node. Learners and joint configurations are left to full Raft.
    voters: Vec<NodeId>,
    role: Role,
    log: Log,
}

/// A role changes only to a later variant. A leader falls back instead of stepping down.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
    Ended,
}

/// The state that a role uses while it handles one event.
struct Context<'a> {
    node: NodeId,
    voters: &'a [NodeId],
    log: &'a mut Log,
    facts: &'a dyn Facts,
    actions: &'a mut Vec<Action>,
}

impl Core {
    /// Appends to `actions`, which the caller must execute in order before the next event.
    ///
    /// # Errors
    /// If the fast path cannot handle the event in its current role. There are no actions then.
    pub(crate) fn handle(
        &mut self,
        event: Event<'_>,
        facts: &dyn Facts,
        actions: &mut Vec<Action>,
    ) -> Result<(), Declined> {
        let before = (actions.len(), self.log.last, self.log.committed);
        let term = self.term();
        let handled = self.dispatch(event, facts, actions);
        match handled {
            Ok(()) => self.log.assert_order(),
            Err(Declined) => assert!(
                before == (actions.len(), self.log.last, self.log.committed),
                "a declined event has no effect"
            ),
        }
        assert!(self.term() >= term, "the term never falls");
        handled
    }

    fn dispatch(
        &mut self,
        event: Event<'_>,
        facts: &dyn Facts,
        actions: &mut Vec<Action>,
    ) -> Result<(), Declined> {
        let ctx = &mut Context {
            node: self.node,
            voters: &self.voters,
            log: &mut self.log,
            facts,
            actions,
        };
        match (&mut self.role, event) {
            (Role::Ended, _) => return Err(Declined),
            (_, Event::Due(Deferred::Apply)) => ctx.log.apply(ctx.actions),
            (_, Event::Applied) => ctx.log.applied(ctx.actions),
            (Role::Follower(follower), Event::Campaign { replaces }) => {
                self.role = Role::Candidate(Candidate::new(follower, replaces, ctx)?);
            }
            (Role::Follower(follower), event) => follower.handle(event, ctx)?,
            (Role::Candidate(candidate), event) => {
                if let Some(leader) = candidate.handle(event, ctx)? {
                    self.role = Role::Leader(leader);
                }
            }
            (Role::Leader(leader), event) => leader.handle(event, ctx)?,
        }
        Ok(())
    }

    /// Declines all later events, so that full Raft can take over the store.
    pub(crate) fn end(&mut self) {
        self.role = Role::Ended;
        self.log.forget_unapplied();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.role == Role::Ended
    }

    pub(crate) fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns the last index, which may not be durable yet.
    pub(crate) fn last_index(&self) -> u64 {
        self.log.last.index
    }

    /// Whether the replica may hibernate: no operation is in flight, and all known commits are applied. A follower
    /// may still await a commit notification, which reopens it.
    pub(crate) fn is_idle(&self) -> bool {
        let is_done = match &self.role {
            Role::Follower(_) => true,
            Role::Leader(leader) => !leader.is_busy() && self.log.is_committed(),
            Role::Candidate(_) | Role::Ended => false,
        };
        is_done && self.log.has_applied_commits()
    }

    /// How a follower can learn that the end of its log is committed.
    pub(crate) fn learns_of_commits(&self) -> LearnsOfCommits {
        match &self.role {
            Role::Follower(follower) if follower.counts(self.log.last) => LearnsOfCommits::ByItself,
            _ => LearnsOfCommits::Notified,
        }
    }

    /// Returns whether this replica leads, and has sent everything that a follower may lack. Those entries arrive, or
    /// their request fails.
    pub(crate) fn is_replicating(&self, facts: &dyn Facts) -> bool {
        self.leader().is_some_and(|leader| {
            leader.has_appended && leader.is_busy() && !leader.detached.is_any_back(facts)
        })
    }

    /// As leader, the voters that get no entries.
    pub(crate) fn detached(&self) -> &[NodeId] {
        self.leader().map_or(&[], |leader| &leader.detached.nodes)
    }

    /// As leader, the lagging followers, each with the last entry that it was sent.
    pub(crate) fn lagging(&self) -> impl Iterator<Item = (NodeId, LogId)> {
        self.leader().into_iter().flat_map(Leader::lagging)
    }

    /// As leader, how far the match index of each other voter is behind the end of the log.
    pub(crate) fn lags(&self) -> Vec<(NodeId, u64)> {
        let Some(leader) = self.leader() else {
            return Vec::new();
        };
        let lag = |node| {
            self.last_index()
                .saturating_sub(leader.quorum_tracker.held_by(node))
        };
        let others = self.voters.iter().filter(|node| **node != self.node);
        others.map(|node| (*node, lag(*node))).collect()
    }

    fn term(&self) -> Option<u64> {
        match &self.role {
            Role::Follower(follower) => Some(follower.vote.term),
            Role::Candidate(candidate) => Some(candidate.term),
            Role::Leader(leader) => Some(leader.term),
            Role::Ended => None,
        }
    }

    fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }
}
