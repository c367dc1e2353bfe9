//! A follower takes entries that follow its last one, and votes where all logs end alike. It never truncates.

use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;

use super::Context;
use super::action::Action;
use super::action::Deferred;
use super::event::Declined;
use super::event::Event;
use super::quorum_tracker::PairTracker;
use super::request::FastAppend;
use super::request::FastVoteRequest;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    /// As it was last handed to the store.
    pub(super) vote: Vote,
    /// The last index when the replica was opened.
    opened_at: u64,
    pub(super) pair_tracker: PairTracker,
}

impl Follower {
    pub(super) fn new(vote: Vote, last: LogId, voters: usize) -> Follower {
        Follower {
            vote,
            opened_at: last.index,
            pair_tracker: PairTracker::new(voters),
        }
    }

    pub(super) fn handle(
        &mut self,
        event: Event<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Declined> {
        match event {
            Event::Append(request) => self.append(request, ctx)?,
            Event::VoteRequest { request, dead } => self.grant(&request, dead, ctx)?,
            Event::Durable(last) => {
                if self.count_own(last, ctx) {
                    ctx.actions.push(Action::Defer(Deferred::Apply));
                }
            }
            Event::Due(Deferred::Durable(last)) => {
                self.count_own(last, ctx);
                ctx.log.apply(ctx.actions);
            }
            _ => return Err(Declined),
        }
        Ok(())
    }

    /// Whether the pair tracker sees this entry reach the disk: not one that was there at the opening.
    pub(super) fn counts(&self, entry: LogId) -> bool {
        entry.index > self.opened_at
    }

    fn append(&mut self, request: &FastAppend, ctx: &mut Context<'_>) -> Result<(), Declined> {
        let is_voted_for = (request.term, request.leader) == (self.vote.term, self.vote.node);
        // Elected while this node was away. A vote that may still elect another candidate is for full Raft to weigh.
        let is_successor = request.term > self.vote.term && self.vote.committed;
        let follows = (is_voted_for || is_successor)
            && request.prev == ctx.log.last
            && ctx.log.can_hold(request.payloads.len(), request.bytes());
        if !follows {
            return Err(Declined);
        }
        if is_successor {
            ctx.actions.push(Action::Follow(request.vote()));
        } else if !self.vote.committed {
            // Only the winner of a term sends this request.
            ctx.actions.push(Action::ConfirmVote);
        }
        self.vote = request.vote();
        self.pair_tracker
            .leader_holds(request.term, request.durable);
        ctx.log
            .commit(self.pair_tracker.committed(request.term, request.commit));
        if request.is_empty() {
            // Listeners are served before the leader, which does not wait for this answer.
            ctx.log.apply_or_defer(ctx.actions);
            ctx.actions.push(Action::Answer);
            return Ok(());
        }
        request.entries().for_each(|entry| ctx.log.push(entry));
        ctx.actions
            .push(Action::AppendThenAnswer(request.entries().collect()));
        if !ctx.log.may_gather() || ctx.facts.has_listeners() {
            ctx.log.apply_or_defer(ctx.actions);
        }
        Ok(())
    }

    fn grant(
        &mut self,
        request: &FastVoteRequest,
        dead: Option<NodeId>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Declined> {
        let grants = request.term > self.vote.term
            && request.is_uncontested(ctx.log.last, self.vote.node, dead);
        if !grants {
            return Err(Declined);
        }
        self.vote = request.vote();
        ctx.actions.push(Action::GrantThenAnswer(self.vote));
        // Logs that end alike are alike, so the candidate's commit index holds here whether it wins or not.
        ctx.log.commit(request.commit);
        ctx.log.apply(ctx.actions);
        Ok(())
    }

    /// Returns whether this node's disk commits anything.
    fn count_own(&mut self, last: LogId, ctx: &mut Context<'_>) -> bool {
        self.pair_tracker.holds(last);
        let committed = self
            .pair_tracker
            .committed(self.vote.term, ctx.log.committed);
        ctx.log.commit(committed)
    }
}
