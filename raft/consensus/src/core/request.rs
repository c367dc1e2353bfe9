//! The requests and answers of the fast path. Their bytes are in `wire/fast_path.rs`.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;
use bytes::Bytes;

use crate::payload::BLANK;

/// A leader's entries after `prev`, all of its own term, and its commit index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FastAppend {
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    pub(crate) prev: LogId,
    pub(crate) commit: LogId,
    /// The last entry of this term that the leader has on its own disk, or one that is committed.
    pub(crate) durable: u64,
    pub(crate) payloads: Vec<Bytes>,
}

impl FastAppend {
    /// Whether it is only a commit notification.
    pub fn is_empty(&self) -> bool {
        self.payloads.is_empty()
    }

    /// The index of its last entry that is not blank.
    pub fn last_payload_index(&self) -> Option<u64> {
        let last = self.payloads.iter().rposition(|payload| *payload != BLANK);
        last.map(|offset| self.prev.index + 1 + offset as u64)
    }

    /// Returns the request's last batch of commands.
    pub fn last_payload(&self) -> Option<&[u8]> {
        let last = self.payloads.iter().rfind(|payload| **payload != BLANK);
        last.map(|payload| &payload[..])
    }

    /// The last entry in it.
    pub(crate) fn last(&self) -> Option<LogId> {
        (!self.is_empty()).then(|| LogId {
            term: self.term,
            index: self.prev.index + self.payloads.len() as u64,
        })
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        let entries = (self.prev.index + 1..).zip(&self.payloads);
        entries.map(|(index, payload)| Entry {
            log_id: LogId {
                term: self.term,
                index,
            },
            payload: payload.clone(),
        })
    }

    pub(crate) fn vote(&self) -> Vote {
        Vote {
            term: self.term,
            node: self.leader,
            committed: true,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.payloads.iter().map(Bytes::len).sum()
    }
}

/// Asks voters whose logs end where the candidate's does for their votes in a later term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FastVoteRequest {
    pub(crate) candidate: NodeId,
    pub(crate) term: u64,
    /// The end of the candidate's log.
    pub(crate) last: LogId,
    /// The candidate's last committed entry.
    pub(crate) commit: LogId,
}

impl FastVoteRequest {
    /// Whether a voter whose log ends at `last` may grant this request. This is stricter than Raft's rule: the logs
    /// must end at the same entry, and the vote must not depose a live leader.
    pub(crate) fn is_uncontested(&self, last: LogId, leader: NodeId, dead: Option<NodeId>) -> bool {
        self.last == last && (self.candidate == leader || dead == Some(leader))
    }

    pub(crate) fn vote(&self) -> Vote {
        Vote {
            term: self.term,
            node: self.candidate,
            committed: false,
        }
    }
}

/// A follower's answer to a [`FastAppend`]: how it learns what is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum LearnsOfCommits {
    /// With the next entry, or after a lull: its node has no listeners.
    Later,
    /// By a commit notification, at once.
    Notified,
    /// From what the leader and the follower have on their disks (docs/adr/0026).
    ByItself,
}

impl LearnsOfCommits {
    /// The answer of a follower that could learn in this way when it took the request, an fsync ago.
    pub(crate) fn when_answering(self, has_listeners: bool, is_on_fast_path: bool) -> Self {
        match (has_listeners, is_on_fast_path) {
            (false, _) => LearnsOfCommits::Later,
            (true, false) => LearnsOfCommits::Notified,
            (true, true) => self,
        }
    }
}
