//! Chooses a replica's role from its stored state, when it opens or returns from full Raft.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;

use super::Core;
use super::Role;
use super::action::Recipients;
use super::event::Facts;
use super::follower::Follower;
use super::leader::Leader;
use super::log::Log;
use crate::membership::Membership;
use crate::payload::is_plain;

/// A replica's stored state.
pub(crate) struct Stored {
    /// The last applied membership.
    pub(crate) membership: Membership,
    pub(crate) vote: Vote,
    pub(crate) applied: LogId,
    pub(crate) last: LogId,
    /// The entries after `applied`, as many as may be kept in memory.
    pub(crate) unapplied: Vec<Entry>,
}

impl Stored {
    /// Whether a leader is known. If it is this node, its log must be applied, because it knows no match indexes.
    pub(crate) fn is_settled(&self, node: NodeId) -> bool {
        self.vote.committed && (self.vote.node != node || self.applied == self.last)
    }
}

impl Core {
    /// Returns `None` if the replica needs full Raft.
    ///
    /// `may_resume` means that this process has led the term of the stored vote, and so has its whole log. Otherwise
    /// see [`Core::must_campaign`].
    pub(crate) fn open(
        node: NodeId,
        stored: Stored,
        may_resume: bool,
        facts: &dyn Facts,
    ) -> Option<Core> {
        let is_settled = stored.is_settled(node);
        let Stored {
            membership,
            vote,
            applied,
            last,
            unapplied,
        } = stored;
        let voters = membership.voters().to_vec();
        let is_voter = voters.contains(&node) && voters.len() <= Recipients::VOTERS_MAX;
        let mut log = Log::new(applied);
        // An unapplied membership entry is already in effect. It ends this prefix, as a gap does, so the replica
        // is declined.
        for entry in unapplied {
            if !is_plain(&entry.payload)
                || Some(entry.log_id.index) != log.last.index.checked_add(1)
            {
                break;
            }
            log.push(entry);
        }
        if !membership.is_single() || !is_voter || !is_settled || log.last != last {
            return None;
        }
        let role = match vote.node == node && may_resume {
            true => Role::Leader(Leader::new(node, &voters, vote.term, &log, |other| {
                facts.takes_part(other)
            })),
            false => Role::Follower(Follower::new(vote, last, voters.len())),
        };
        Some(Core {
            node,
            voters,
            role,
            log,
        })
    }

    /// Whether this node led before a restart. Its first event must be a campaign in which it replaces itself.
    pub(crate) fn must_campaign(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.vote.node == self.node)
    }
}
