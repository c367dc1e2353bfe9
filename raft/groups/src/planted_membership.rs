//! Deliberate bugs in membership changes and failovers. Only the simulation compiles them, because catching them takes an exact
//! order of events.

use std::cell::Cell;
use std::sync::Arc;

use accord_consensus::Membership;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A read is confirmed by a majority of only the new voters of a joint configuration.
    HalfJointRead,
    /// An admitted replica bootstraps its channel again, with the target of the move.
    SecondBootstrap,
    /// A returning replica votes before its log has reached its admission.
    EarlyVote,
    /// A node queues a channel for subscriptions only for the commits that it sees as its leader.
    ForgottenSleepers,
    /// A node restarts for a repair without the safety check.
    UnsafeRestart,
    /// A repair discards a replica without looking for an intact one.
    DiscardedLastCopy,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Enables a bug until the next simulation begins.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns the membership whose quorum confirms a read.
pub fn reading(membership: Arc<Membership>) -> Arc<Membership> {
    match membership
        .voter_sets()
        .last()
        .filter(|_| is_planted(Bug::HalfJointRead))
    {
        Some(new) => Arc::new(Membership::new(vec![new.clone()], [])),
        None => membership,
    }
}
