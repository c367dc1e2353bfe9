//! A follower whose node is gone is detached: it gets no more entries, so it cannot find a gap either. When the node
//! is back and its log is the beginning of the leader's, it is sent the rest and re-admitted.

use std::time::Duration;

use accord_storage::Entry;
use accord_storage::LogId;
use accord_transport::NodeId;
use bytes::Bytes;

use super::Context;
use super::event::Declined;
use super::event::Facts;
use super::event::Presence;
use super::leader::Attached;
use super::leader::Leader;
use crate::quorum::quorum;

/// How long a node may be back before full Raft takes it in. Hundreds of groups may have to re-admit it, each in its
/// turn.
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

/// What a detached follower may have missed.
#[derive(Debug)]
pub(crate) struct Missed {
    /// The end of the follower's log.
    pub(crate) after: LogId,
    /// The leader's log from that index on, as much as may go into one request.
    pub(crate) entries: Vec<Entry>,
    /// The last entry that the leader has purged.
    pub(crate) purged: Option<LogId>,
}

impl Missed {
    /// All that follows the follower's log up to `last`. None unless the logs match, and it is all of `term`: a request
    /// has one term for its entries.
    fn payloads(&self, term: u64, last: LogId) -> Option<Vec<Bytes>> {
        let missed = match self.entries.split_first() {
            Some((first, missed)) if first.log_id == self.after => missed,
            _ if self.purged == Some(self.after) => &self.entries[..],
            _ => return None,
        };
        let is_all = last.index.checked_sub(self.after.index) == Some(missed.len() as u64);
        let is_of_term = missed.iter().all(|entry| entry.log_id.term == term);
        (is_all && is_of_term).then(|| missed.iter().map(|entry| entry.payload.clone()).collect())
    }
}

impl Leader {
    /// A request to `node` has failed. Returns whether the leader goes on without it: the node is gone, and the others
    /// are a majority. One that is back by now may have missed its re-admission.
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
        let payloads = missed.payloads(self.term, ctx.log.last).ok_or(Declined)?;
        let has_missed = !payloads.is_empty();
        // The commit may need this follower's match index, and an empty request does not ask for that.
        if !has_missed && !ctx.log.is_committed() {
            return Err(Declined);
        }
        self.detached.nodes.swap_remove(place);
        self.detached.back_since = None;
        self.detached.readmissions += 1;
        self.followers
            .push(Attached::new(node, self.detached.readmissions, 0));
        self.send(missed.after, payloads, ctx, |it| it.node == node);
        if has_missed {
            // A follower without listeners keeps even committed entries until more come, or a notification.
            self.notify(ctx, |it| it.node == node);
        }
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
