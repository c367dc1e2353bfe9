//! Detaches and re-admits followers. A follower whose node is down is detached: it receives no entries, so it cannot
//! find a gap. If its log is a prefix of the leader's when it returns, it is re-admitted as a lagging follower.

use std::time::Duration;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;

use super::Context;
use super::catch_up::Lag;
use super::event::Declined;
use super::event::Facts;
use super::event::Presence;
use super::leader::Attached;
use super::leader::Leader;
use crate::quorum::quorum;

/// The time after a node's return at which a leader that has not re-admitted it falls back. Hundreds of groups may
/// be queued for re-admission.
pub(super) const READMITTED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Detached {
    pub(super) nodes: Vec<NodeId>,
    /// When a proposal first found one of them back.
    back_since: Option<Duration>,
    pub(super) readmissions: u64,
}

impl Detached {
    pub(super) fn is_any_back(&self, facts: &dyn Facts) -> bool {
        self.nodes.iter().any(|node| facts.takes_part(*node))
    }
}

/// The position of a detached follower, and the leader's log at that position.
#[derive(Debug)]
pub(crate) struct Missed {
    /// The end of the follower's log.
    pub(crate) after: LogId,
    /// The leader's log from that index on: two entries are enough.
    pub(crate) entries: Vec<Entry>,
    /// The last entry that the leader has purged.
    pub(crate) purged: Option<LogId>,
}

impl Missed {
    /// Whether the logs match, and all that follows up to `last` is of `term`: a request has one term for its entries.
    fn is_of_term(&self, term: u64, last: LogId) -> bool {
        let missed = match self.entries.split_first() {
            Some((first, missed)) if first.log_id == self.after => missed,
            _ if self.purged == Some(self.after) => &self.entries[..],
            _ => return false,
        };
        let next = LogId {
            term,
            index: self.after.index + 1,
        };
        self.after == last || missed.first().is_some_and(|it| it.log_id == next)
    }
}

impl Leader {
    /// Handles a failed request to `node`. Returns whether the leader continues without it, because the node is down
    /// and the others are a majority. A node that has already returned may have missed its re-admission.
    pub(super) fn detach(&mut self, node: NodeId, ctx: &Context<'_>) -> bool {
        if ctx.facts.takes_part(node) {
            return false;
        }
        if let Some(place) = self.followers.iter().position(|it| it.node == node) {
            self.followers.swap_remove(place);
            self.detached.nodes.push(node);
        }
        self.has_quorum(ctx)
    }

    pub(super) fn readmit(
        &mut self,
        node: NodeId,
        missed: &Missed,
        ctx: &mut Context<'_>,
    ) -> Result<(), Declined> {
        let Some(place) = self.detached.nodes.iter().position(|it| *it == node) else {
            return Ok(());
        };
        if !missed.is_of_term(self.term, ctx.log.last) {
            return Err(Declined);
        }
        let has_missed = missed.after != ctx.log.last;
        // The commit may need this follower's match index, and an empty request does not ask for that.
        if !has_missed && !ctx.log.is_committed() {
            return Err(Declined);
        }
        // The follower may have lost entries that it has acknowledged.
        self.quorum_tracker.holds_at_most(node, missed.after.index);
        self.detached.nodes.swap_remove(place);
        self.detached.back_since = None;
        self.detached.readmissions += 1;
        let mut follower = Attached::new(node, self.detached.readmissions, 0);
        follower.lag = has_missed.then(|| Lag::after(missed.after));
        self.followers.push(follower);
        self.notify(ctx, |it| it.node == node);
        Ok(())
    }

    /// Whether a majority needs a detached follower that can be reached, or one has been back for so long that no
    /// re-admission will come.
    pub(super) fn needs_full_raft(&mut self, ctx: &Context<'_>) -> bool {
        let is_up = |node: &NodeId| ctx.facts.presence(*node) != Presence::Down;
        if !self.has_quorum(ctx) && self.detached.nodes.iter().any(is_up) {
            return true;
        }
        if !self.detached.is_any_back(ctx.facts) {
            self.detached.back_since = None;
            return false;
        }
        let now = ctx.facts.now();
        now >= *self.detached.back_since.get_or_insert(now) + READMITTED_WITHIN
    }

    fn has_quorum(&self, ctx: &Context<'_>) -> bool {
        self.followers.len() + 1 >= quorum(ctx.voters.len())
    }
}
