//! The inputs of the core.

use std::time::Duration;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use bytes::Bytes;

use super::action::Deferred;
use super::action::Sent;
use super::readmission::Missed;
use super::request::FastAppend;
use super::request::FastVoteRequest;
use super::request::LearnsOfCommits;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// For a leader: a batch for the log.
    Propose(&'a Bytes),
    /// For a leader: a follower has accepted a request.
    Answered {
        by: NodeId,
        sent: Sent,
        learns: LearnsOfCommits,
    },
    /// For a leader: a request was refused, or not answered in time.
    Failed { to: NodeId, sent: Sent },
    /// For a leader: a read on another node waits for the current log.
    FlushCommitIndex,
    /// For a leader: it has just returned from full Raft.
    Returned,
    /// For a leader: the node of a detached follower is back.
    Readmit { node: NodeId, missed: &'a Missed },

    /// For a leader: the result of an `Action::Read`.
    Read {
        node: NodeId,
        after: LogId,
        entries: &'a [Entry],
    },
    /// For a follower.
    Append(&'a FastAppend),
    /// For a follower. `dead`: its leader, if this node sees that process dead.
    VoteRequest {
        request: FastVoteRequest,
        dead: Option<NodeId>,
    },
    /// For a follower: become candidate in the place of its leader.
    Campaign { replaces: NodeId },

    /// For a candidate: a voter's answer. Its own vote is granted by its disk.
    Vote { by: NodeId, is_granted: bool },

    /// The log is on this node's disk up to here. Comes from the store's writer, for which all groups of the node
    /// wait, so applying is deferred.
    Durable(LogId),
    /// The rows of the entries that were applied last can be read. Comes from the writer too.
    Applied,
    /// The time for deferred work has come.
    Due(Deferred),
}

/// The event is not for the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Declined;

/// The environment of an event. The core queries it on demand, because most events need none of it. Safety does not
/// depend on it.
pub(crate) trait Facts {
    /// Since any fixed moment.
    fn now(&self) -> Duration;
    fn presence(&self, node: NodeId) -> Presence;
    /// Whether a socket, a feed or a read on this node waits for commits.
    fn has_listeners(&self) -> bool;

    /// Whether much live data waits for the link to this node.
    fn is_congested(&self, node: NodeId) -> bool;

    fn takes_part(&self, node: NodeId) -> bool {
        matches!(self.presence(node), Presence::TakesPart | Presence::Slow)
    }
}

/// The state of another node, according to the links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Down,
    /// Up, but it recovers from a lost disk or its disk is full.
    Unable,
    /// It takes entries, but no election should wait for its vote.
    Slow,
    TakesPart,
}
