//! Who leads a group, as one replica knows it, on the fast path and with full Raft alike.

use accord_types::NodeId;
use accord_types::Vote;

/// The one answer to "who leads?".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// No leader of the term is known.
    Unknown { term: u64 },
    /// Another node, by this replica's vote alone. It may lead still, have died, or have yet to win.
    FromDisk { node: NodeId, term: u64 },
    /// Another node, which has acted as the leader since this replica was opened.
    Confirmed { node: NodeId, term: u64 },
    /// This node goes on in its term with full Raft, which refuses writes until a quorum has confirmed that. The
    /// replica asks for the confirmation by itself.
    ThisNodeUnconfirmed { node: NodeId, term: u64 },
    /// This node, and it takes writes.
    ThisNode { node: NodeId, term: u64 },
}

impl Leadership {
    pub fn term(self) -> u64 {
        match self {
            Self::Unknown { term }
            | Self::FromDisk { term, .. }
            | Self::Confirmed { term, .. }
            | Self::ThisNodeUnconfirmed { term, .. }
            | Self::ThisNode { term, .. } => term,
        }
    }

    /// The leader that is known to act, this node or another.
    pub fn confirmed(self) -> Option<NodeId> {
        match self {
            Self::Confirmed { node, .. } | Self::ThisNode { node, .. } => Some(node),
            Self::Unknown { .. } | Self::FromDisk { .. } | Self::ThisNodeUnconfirmed { .. } => None,
        }
    }

    /// The leader, confirmed or not.
    pub fn likely(self) -> Option<NodeId> {
        match self {
            Self::FromDisk { node, .. } | Self::ThisNodeUnconfirmed { node, .. } => Some(node),
            Self::Unknown { .. } | Self::Confirmed { .. } | Self::ThisNode { .. } => {
                self.confirmed()
            }
        }
    }

    /// Whether this node leads, confirmed or not.
    pub fn is_this_node(self) -> bool {
        matches!(
            self,
            Self::ThisNode { .. } | Self::ThisNodeUnconfirmed { .. }
        )
    }
}

/// What full Raft reports of itself. Its first report has the vote of term 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FullRaftView {
    pub(crate) vote: Vote,
    /// At first that of the vote on the disk, dead or alive.
    pub(crate) leader: Option<NodeId>,
    pub(crate) leads: bool,
}

/// What [`Leadership`] is made of, besides the report of full Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Knowledge {
    node: NodeId,
    /// The last vote before full Raft began, or a later one that it granted to a fast-path candidate. A candidate's own
    /// vote is recorded when it has won.
    vote: Option<Vote>,
    /// Whether full Raft granted that vote to a fast-path candidate.
    is_granted_by_full_raft: bool,
    /// The node of that vote has acted as the leader.
    pub(crate) is_confirmed: bool,
    /// That vote is this node's own, by which full Raft may go on, and no quorum has confirmed it there.
    pub(crate) resumes: bool,
    pub(crate) is_on_fast_path: bool,
}

impl Knowledge {
    /// `may_resume`: see [`Core::open`](super::Core::open).
    pub(crate) fn new(node: NodeId, vote: Option<Vote>, may_resume: bool) -> Knowledge {
        Knowledge {
            node,
            vote,
            is_granted_by_full_raft: false,
            is_confirmed: false,
            resumes: may_resume && vote.is_some_and(|vote| vote.committed && vote.node == node),
            is_on_fast_path: false,
        }
    }

    /// This follower has saved a vote of a later term. A leader that only asks for its next term stays confirmed.
    pub(crate) fn voted(&mut self, vote: Vote) {
        let goes_on = self.vote.is_some_and(|before| before.node == vote.node);
        self.is_confirmed = vote.committed || (self.is_confirmed && goes_on);
        self.vote = Some(vote);
    }

    /// Records a vote that full Raft has granted to a fast-path candidate. The winner sends no heartbeats, so full Raft
    /// reports no leader before the first entry, and the candidate is the best guess until then.
    pub(crate) fn granted_by_full_raft(&mut self, vote: Vote) {
        self.voted(vote);
        self.is_granted_by_full_raft = true;
        self.resumes = false;
    }

    /// This node has won a term on the fast path.
    pub(crate) fn elected(&mut self, term: u64) {
        self.vote = Some(Vote {
            term,
            node: self.node,
            committed: true,
        });
        self.resumes = true;
    }

    pub(crate) fn leadership(&self, full_raft: Option<FullRaftView>) -> Leadership {
        let voted_term = self.vote.map_or(0, |vote| vote.term);
        let term = full_raft.map_or(0, |view| view.vote.term).max(voted_term);
        if self.resumes && term == voted_term {
            let node = self.node;
            return match self.is_on_fast_path {
                true => Leadership::ThisNode { node, term },
                false => Leadership::ThisNodeUnconfirmed { node, term },
            };
        }
        let (leader, is_confirmed) = match full_raft {
            Some(view) if self.is_granted_by_full_raft && Some(view.vote) == self.vote => {
                (Some(view.vote.node), self.is_confirmed)
            }
            Some(view) => (
                view.leader,
                self.is_confirmed || Some(view.vote) != self.vote,
            ),
            None => {
                // A vote on the fast path has no rival that is known, so its candidate is the best guess.
                let vote = self
                    .vote
                    .filter(|vote| vote.committed || self.is_on_fast_path);
                (
                    vote.map(|vote| vote.node),
                    self.is_confirmed && self.is_on_fast_path,
                )
            }
        };
        match leader {
            Some(node) if node != self.node && is_confirmed => Leadership::Confirmed { node, term },
            Some(node) if node != self.node => Leadership::FromDisk { node, term },
            Some(node) if full_raft.is_some_and(|view| view.leads) => {
                Leadership::ThisNode { node, term }
            }
            _ => Leadership::Unknown { term },
        }
    }
}
