//! The fast-path election, which requires that the voters' logs end at the same entry.
//!
//! A candidate is either a follower whose leader is dead, or a restarted leader. The latter must not resume its term,
//! because its followers may hold entries that its own disk lost. A candidate makes one attempt, and then falls back.
//! The voter's side is in `follower.rs`.

use accord_types::NodeId;

use super::Context;
use super::action::Action;
use super::event::Declined;
use super::event::Event;
use super::event::Presence;
use super::follower::Follower;
use super::leader::Leader;
use super::request::FastVoteRequest;
use crate::payload::BLANK;
use crate::quorum::quorum;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    pub(super) term: u64,
    was_leader: bool,
    /// Voters that were asked and have not refused, this node included.
    supporters: Vec<NodeId>,
    /// The supporters that have not responded. The candidate waits for all, because only those that grant are attached.
    pending: Vec<NodeId>,
}

impl Candidate {
    /// Declines unless a majority is reachable, so that the term does not rise needlessly.
    pub(super) fn new(
        follower: &Follower,
        replaces: NodeId,
        ctx: &mut Context<'_>,
    ) -> Result<Candidate, Declined> {
        let is_asked =
            |node: &NodeId| *node == ctx.node || ctx.facts.presence(*node) == Presence::TakesPart;
        let asked: Vec<NodeId> = ctx.voters.iter().copied().filter(is_asked).collect();
        if follower.vote.node != replaces || asked.len() < quorum(ctx.voters.len()) {
            return Err(Declined);
        }
        let request = FastVoteRequest {
            candidate: ctx.node,
            term: follower.vote.term.checked_add(1).ok_or(Declined)?,
            last: ctx.log.last,
            commit: ctx.log.committed,
        };
        ctx.actions.push(Action::VoteForSelf(request.vote()));
        let others = asked.iter().filter(|node| **node != ctx.node);
        ctx.actions
            .extend(others.map(|to| Action::RequestVote { request, to: *to }));
        Ok(Candidate {
            term: request.term,
            was_leader: replaces == ctx.node,
            supporters: asked.clone(),
            pending: asked,
        })
    }

    /// Returns the leader that the candidate has become, if it has.
    pub(super) fn handle(
        &mut self,
        event: Event<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<Option<Leader>, Declined> {
        let Event::Vote { by, is_granted } = event else {
            return Err(Declined);
        };
        self.pending.retain(|node| *node != by);
        self.supporters.retain(|node| *node != by || is_granted);
        if !self.pending.is_empty() {
            return Ok(None);
        }
        // Without its own vote on the disk it could lead the term a second time after a crash.
        if !self.supporters.contains(&ctx.node) || self.supporters.len() < quorum(ctx.voters.len())
        {
            ctx.actions.push(Action::FallBack);
            return Ok(None);
        }
        Ok(Some(self.lead(ctx)))
    }

    fn lead(&self, ctx: &mut Context<'_>) -> Leader {
        let follows = |node| self.supporters.contains(&node) && ctx.facts.takes_part(node);
        let mut leader = Leader::new(ctx.node, ctx.voters, self.term, ctx.log, follows);
        ctx.actions
            .extend([Action::ConfirmVote, Action::Lead { term: self.term }]);
        if !ctx.log.is_committed() {
            // Entries of earlier terms are committed with one of this term, never by being counted (Raft, 5.4.2).
            leader.append(BLANK, ctx);
        } else if !self.was_leader {
            // The followers' nodes hold commands back until they know of a leader.
            leader.notify(ctx, |_| true);
        }
        leader
    }
}
