//! A replica's view of its group's leader, on the fast path and on full Raft.

use accord_types::NodeId;
use accord_types::Vote;

/// The leader of a group, and how certain this replica is of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// No leader of the term is known.
    Unknown { term: u64 },
    /// Another node, by this replica's vote alone. It may lead still, have died, or have yet to win.
    FromDisk { node: NodeId, term: u64 },
    /// Another node, which has acted as the leader since this replica was opened.
    Confirmed { node: NodeId, term: u64 },
    /// This node has fallen back as the leader, and campaigns for the next term. It rejects writes meanwhile.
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

/// A report from full Raft. Its first report has the vote of term 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FullRaftView {
    pub(crate) vote: Vote,
    /// Initially the leader in the stored vote, which may be dead.
    pub(crate) leader: Option<NodeId>,
    pub(crate) leads: bool,
}

/// The inputs of [`Leadership`], other than the report from full Raft.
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
    /// Whether this node leads by that vote, or has fallen back as that leader and is not re-elected yet.
    pub(crate) resumes: bool,
    pub(crate) is_on_fast_path: bool,
    /// Whether the replica is between full Raft and the fast path. It keeps its leader meanwhile.
    is_returning: bool,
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
            is_returning: false,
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

    /// Records that the campaign after a fall back is over. Has no effect after a return.
    pub(crate) fn end_reelection(&mut self) {
        self.resumes &= self.is_on_fast_path || self.is_returning;
    }

    /// Adopts the last report from full Raft, which is about to stop.
    pub(crate) fn begin_return(&mut self, view: FullRaftView) {
        *self = Knowledge {
            is_confirmed: true,
            is_returning: true,
            ..Knowledge::new(self.node, Some(view.vote), view.leads)
        };
    }

    pub(crate) fn has_vote(&self, vote: Option<Vote>) -> bool {
        self.vote == vote
    }

    /// Completes a return. `stored` is the vote that full Raft has left, which may be later than its report.
    pub(crate) fn end_return(&mut self, stored: Option<Vote>, is_on_fast_path: bool) {
        if !self.has_vote(stored) {
            *self = Knowledge::new(self.node, stored, false);
        }
        self.is_returning = false;
        self.is_on_fast_path = is_on_fast_path;
    }

    pub(crate) fn leadership(&self, full_raft: Option<FullRaftView>) -> Leadership {
        let is_fast = self.is_on_fast_path || self.is_returning;
        let full_raft = full_raft.filter(|_| !is_fast);
        let voted_term = self.vote.map_or(0, |vote| vote.term);
        let term = full_raft.map_or(0, |view| view.vote.term).max(voted_term);
        let is_undecided = full_raft.is_none_or(|view| {
            let campaigns = view.vote.node == self.node && term - voted_term == 1;
            !view.leads && (term == voted_term || campaigns)
        });
        if self.resumes && is_undecided {
            let node = self.node;
            return match is_fast {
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
                let vote = self.vote.filter(|vote| vote.committed || is_fast);
                (vote.map(|vote| vote.node), self.is_confirmed && is_fast)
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
