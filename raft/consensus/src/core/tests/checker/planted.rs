//! Bugs that the checker must find. The core has no switches for them: a check is taken out by showing the core what
//! passes it, and the shell breaks what the core relies on.

use accord_types::Entry;

use super::disk::Completion;
use super::instance::Instance;
use super::invariants::Invariant;
use super::search::search;
use crate::core::Action;
use crate::core::Core;
use crate::core::Declined;
use crate::core::Event;
use crate::core::Facts;
use crate::core::FastAppend;
use crate::core::Role;
use crate::core::Stored;
use crate::core::quorum_tracker::PairTracker;
use crate::membership::Membership;
use crate::payload::BLANK;
use crate::payload::is_plain;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    FollowerAnswersBeforeFsync,
    LeaderCountsItselfBeforeFsync,
    VoterAnswersBeforeFsync,
    CandidateLeadsBeforeFsync,
    FollowerPresumesTheLeadersDisk,
    NotificationCountsAsMatch,
    VoterIgnoresTheLog,
    VoterVotesTwice,
    RefusalCountsAsVote,
    FollowerTakesAnEarlierTerm,
    CommitIndexIsTakenFromAnotherLog,
    LeaderSendsAnotherPayload,
    ReadmissionCountsAsMatch,
    WinnerIsNotAnnounced,
    LoserDoesNotFallBack,
    FallBackSkipsTheDrain,
    /// The simulation has shown these two (docs/adr/0013).
    LeaderResumesAfterCrash,
    RestartDoesNotSyncWhatItFinds,
    /// The product once had these two.
    FullRaftClaimsToFindCommitsOut,
    ReadmissionSendsNoNotification,
    PairOfFiveCommits,
    /// A new leader commits its whole log, because the majority that elected it holds that log.
    EarlierTermIsCommittedByCounting,
    ReadIsNotConfirmed,
    /// When three voters grow to five, this equals counting a majority of the union.
    ReadCountsOnlyNewVoters,
    ReadCountsRemovedLeader,
    FastPathAcceptsLearners,
    FastPathAcceptsJointConfiguration,
    FastPathIgnoresUnappliedMembership,
    DecoderAcceptsMembership,
    ReturnSendsNoNotification,
    /// A replica returns with entries in flight, and treats them as committed.
    ReturnCommitsItsLog,
}

#[test]
fn every_planted_bug_is_found() {
    use Bug::*;
    use Invariant::*;

    #[rustfmt::skip]
    let cases = [
        (FollowerAnswersBeforeFsync, Durability, "entries=1"),
        (LeaderCountsItselfBeforeFsync, Durability, "entries=1"),
        (VoterAnswersBeforeFsync, ElectionSafety, "elections=1 terms=2 faults=2 crash"),
        (CandidateLeadsBeforeFsync, OrderlyStore, "elections=1"),
        (FollowerPresumesTheLeadersDisk, Durability, "entries=1"),
        (NotificationCountsAsMatch, Durability, "entries=1"),
        (VoterIgnoresTheLog, LeaderCompleteness, "entries=1 elections=1"),
        (VoterVotesTwice, OrderlyStore, "elections=1 faults=1 crash"),
        (RefusalCountsAsVote, ElectionSafety, "elections=2 terms=2"),
        (FollowerTakesAnEarlierTerm, OrderlyStore, "entries=1 elections=1"),
        (CommitIndexIsTakenFromAnotherLog, StateMachineSafety, "entries=1 elections=1"),
        (LeaderSendsAnotherPayload, LogMatching, "entries=1"),
        (ReadmissionCountsAsMatch, Durability, "entries=2 elections=1 faults=1 stale_end"),
        (WinnerIsNotAnnounced, TrueLeadership, "elections=1"),
        (LoserDoesNotFallBack, Convergence, "elections=1"),
        (FallBackSkipsTheDrain, Durability, "entries=1 faults=1 fall_back"),
        (LeaderResumesAfterCrash, LeaderCompleteness, "entries=2 faults=1 crash"),
        (RestartDoesNotSyncWhatItFinds, Durability, "entries=1 faults=1 crash"),
        (FullRaftClaimsToFindCommitsOut, Convergence, "entries=1 faults=1 fall_back"),
        (ReadmissionSendsNoNotification, Convergence, "entries=1 faults=1 loss"),
        (PairOfFiveCommits, Durability, "voters=5 entries=2"),
        (EarlierTermIsCommittedByCounting, LeaderCompleteness, "figure_8 elections=1 terms=4"),
        (ReadIsNotConfirmed, LinearizableReads, "entries=1 elections=1 reads"),
        (ReadCountsOnlyNewVoters, LinearizableReads, "target=1,2,4 joint entries=1 elections=1 reads"),
        (ReadCountsRemovedLeader, LinearizableReads, "target=2,3,4 elections=1 reads"),
        (FastPathAcceptsLearners, SingleConfiguration, "target=2,3,4 faults=1 hibernation"),
        (FastPathAcceptsJointConfiguration, SingleConfiguration, "target=2,3,4 faults=1 hibernation"),
        (FastPathIgnoresUnappliedMembership, SingleConfiguration, "target=2,3,4 faults=1 hibernation"),
        (DecoderAcceptsMembership, SingleConfiguration, "target=1,2,4 faults=1 hibernation"),
        (ReturnSendsNoNotification, Convergence, "fallen_back returns=1"),
        (ReturnCommitsItsLog, Durability, "fallen_back returns=1 entries=1"),
    ];
    let missed = cases.into_iter().filter_map(|(bug, invariant, text)| {
        let instance = Instance {
            bug: Some(bug),
            ..Instance::parse(text)
        };
        match search(&instance) {
            Err(found) if found.invariant == invariant => None,
            Err(found) => Some(format!("{bug:?} should break {invariant:?}, but {found}")),
            Ok(states) => Some(format!("{bug:?} is in none of {states} states")),
        }
    });
    let missed: Vec<String> = missed.collect();
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

impl Bug {
    pub fn skips_fsync(self, completion: Completion) -> bool {
        matches!(
            (self, completion),
            (Bug::FollowerAnswersBeforeFsync, Completion::Entries(..))
                | (Bug::LeaderCountsItselfBeforeFsync, Completion::OwnEntry(_))
                | (Bug::VoterAnswersBeforeFsync, Completion::Vote(_))
                | (Bug::CandidateLeadsBeforeFsync, Completion::OwnVote)
        )
    }

    /// Hides from [`Core::open`] what it must decline.
    pub fn alter(self, stored: &mut Stored) {
        let membership = &stored.membership;
        let flattened = Membership::single(membership.voters());
        match self {
            Bug::FastPathAcceptsLearners if !membership.learners().is_empty() => {
                stored.membership = flattened
            }
            Bug::FastPathAcceptsJointConfiguration if membership.voter_sets().len() > 1 => {
                stored.membership = flattened
            }
            Bug::ReturnCommitsItsLog => {
                stored.applied = stored.last;
                stored.unapplied.clear();
            }
            Bug::FastPathIgnoresUnappliedMembership => {
                let is_membership = |entry: &&mut Entry| !is_plain(&entry.payload);
                let entries = stored.unapplied.iter_mut().filter(is_membership);
                entries.for_each(|entry| entry.payload = BLANK);
            }
            _ => {}
        }
    }

    /// [`Core::handle`] with this bug.
    pub fn handle(
        self,
        core: &mut Core,
        mut event: Event<'_>,
        facts: &dyn Facts,
        actions: &mut Vec<Action>,
    ) -> Result<(), Declined> {
        let last = core.log.last;
        match (self, &mut event, &mut core.role) {
            (Bug::FollowerPresumesTheLeadersDisk, Event::Append(request), _) => {
                let durable = request.last().unwrap_or(request.prev).index;
                let request = FastAppend {
                    durable,
                    ..request.clone()
                };
                return core.handle(Event::Append(&request), facts, actions);
            }
            (
                Bug::NotificationCountsAsMatch,
                Event::Answered { by, sent, .. },
                Role::Leader(leader),
            ) if sent.upto.is_none() => {
                leader.quorum_tracker.holds(*by, last.index);
                if leader.quorum_tracker.committed() == last.index {
                    core.log.commit(last);
                }
            }
            (
                Bug::ReadmissionCountsAsMatch,
                Event::Readmit { node, missed },
                Role::Leader(leader),
            ) => leader.quorum_tracker.holds(*node, missed.after.index),
            (Bug::VoterIgnoresTheLog, Event::VoteRequest { request, .. }, _) => {
                request.last = request.last.max(last)
            }
            (
                Bug::VoterVotesTwice,
                Event::VoteRequest { request, .. },
                Role::Follower(follower),
            ) if (request.term, request.last) == (follower.vote.term, last) => {
                follower.vote.term -= 1
            }
            (Bug::RefusalCountsAsVote, Event::Vote { is_granted, .. }, _) => *is_granted = true,
            (Bug::FollowerTakesAnEarlierTerm, Event::Append(request), Role::Follower(follower))
                if request.term < follower.vote.term =>
            {
                follower.vote = request.vote()
            }
            (
                Bug::CommitIndexIsTakenFromAnotherLog,
                Event::VoteRequest { request, .. },
                Role::Follower(_),
            ) => drop(core.log.commit(request.commit)),
            (Bug::PairOfFiveCommits, _, Role::Follower(follower))
                if follower.pair_tracker == PairTracker::new(5) =>
            {
                follower.pair_tracker = PairTracker::new(3)
            }
            _ => {}
        }
        core.handle(event, facts, actions)?;
        let has_won = actions.iter().any(|it| matches!(it, Action::Lead { .. }));
        if self == Bug::EarlierTermIsCommittedByCounting && has_won {
            core.log.commit(last);
        }
        actions.retain(|action| {
            !matches!(
                (self, event, action),
                (Bug::WinnerIsNotAnnounced, _, Action::Lead { .. })
                    | (
                        Bug::LoserDoesNotFallBack,
                        Event::Vote { .. },
                        Action::FallBack
                    )
            )
        });
        if let (Bug::LeaderSendsAnotherPayload, Some(Action::Send { request, .. })) =
            (self, actions.last_mut())
        {
            request.payloads.fill(BLANK);
        }
        if let (Bug::ReadmissionSendsNoNotification, Event::Read { .. }, Role::Leader(leader), 2) =
            (self, event, &mut core.role, actions.len())
        {
            actions.pop();
            leader.under_way -= 1;
        }
        Ok(())
    }
}
