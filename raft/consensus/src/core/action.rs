//! The actions that the core asks its driver to perform.
//!
//! The core relies on two things: the store makes a group's writes durable in their order, and no action is carried
//! out after an append that the store has refused.

use std::time::Duration;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;

use super::request::FastAppend;
use super::request::FastVoteRequest;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Append a leader's own entry; `Event::Durable` follows.
    Append(Entry),
    /// Append a request's entries, and answer it when they are on the disk. `Event::Durable` follows if the answer
    /// is `LearnsOfCommits::ByItself`.
    AppendThenAnswer(Vec<Entry>),
    /// Answer a request that had no entries.
    Answer,
    /// `Event::Answered` or `Event::Failed` follows, once for each recipient.
    Send {
        request: FastAppend,
        to: Recipients,
        sent: Sent,
    },

    /// Save the vote of a leader that was elected without this node.
    Follow(Vote),
    /// Save a vote for a candidate, and answer its request when the vote is on the disk.
    GrantThenAnswer(Vote),
    /// Save a candidate's own vote; `Event::Vote` follows.
    VoteForSelf(Vote),
    /// `Event::Vote` follows.
    RequestVote {
        request: FastVoteRequest,
        to: NodeId,
    },
    /// Mark the saved vote as that of an elected leader.
    ConfirmVote,
    /// This node leads from now on.
    Lead { term: u64 },

    /// Apply committed entries, at least one; `Event::Applied` follows.
    Apply(Vec<Entry>),
    /// `Event::Due` follows, on a task of its own.
    Defer(Deferred),
    /// Read some entries that follow `after`, when the link to `node` has room for them; `Event::Read` follows.
    Read { node: NodeId, after: LogId },
    /// Hand the replica to full Raft.
    FallBack,
}

/// Work that must not hold up the caller, or that waits for a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Deferred {
    Apply,
    /// As `Event::Durable`, with the applying. May take the place of that event.
    Durable(LogId),
    /// Notify followers with listeners that were expected to find a commit out by themselves.
    NotifyListening,
    /// Notify all followers that no entry has brought the commit index.
    NotifyAll,
}

impl Deferred {
    pub(crate) fn delay(self) -> Option<Duration> {
        match self {
            Deferred::Apply | Deferred::Durable(_) => None,
            // So much later than the others a follower's disk may be before its listeners wait for it.
            Deferred::NotifyListening => Some(Duration::from_millis(1)),
            // In a busy channel an entry nearly always comes sooner. A stale read may be so old.
            Deferred::NotifyAll => Some(Duration::from_millis(25)),
        }
    }
}

/// The context of a request, which the leader needs to interpret the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sent {
    /// The follower's readmission count at the time. It identifies requests from before the follower was detached.
    pub(super) readmissions: u64,
    pub(super) bytes: usize,
    /// Index of its last entry; none in a commit notification.
    pub(super) upto: Option<u64>,
}

impl Sent {
    /// Whether the request carries entries, all of them committed: no client waits for it.
    pub(crate) fn is_catch_up(self, request: &FastAppend) -> bool {
        self.upto.is_some_and(|upto| upto <= request.commit.index)
    }
}

/// Some voters, by their places in the list of voters: a request is encoded once, and no list is allocated for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipients(u64);

impl Recipients {
    pub(super) const VOTERS_MAX: usize = u64::BITS as usize;

    pub(super) fn insert(&mut self, voters: &[NodeId], node: NodeId) {
        let place = voters.iter().position(|voter| *voter == node);
        self.0 |= 1 << place.expect("only voters are followers");
    }

    pub(crate) fn among(self, voters: &[NodeId]) -> impl Iterator<Item = NodeId> {
        let places = voters.iter().enumerate();
        places.filter_map(move |(place, node)| (self.0 & (1 << place) != 0).then_some(*node))
    }
}
