//! A follower that does not keep up *lags*: it is sent no new entries, so it slows nobody. The leader reads what it
//! lacks from the log, as fast as its link and its answers allow, until it has reached the end.
//!
//! All that a lagging follower lacks is of the leader's own term, and is sent exactly once.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;

use super::Context;
use super::action::Action;
use super::leader::Attached;
use super::leader::Leader;
use crate::quorum::quorum;

/// On a congested link a quiet group still sends an entry of up to this size: the link's scheduler lets it overtake.
const SMALL_ENTRY_BYTES_MAX: usize = 16 * 1024;

/// The position of a lagging follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lag {
    /// The last entry that it was sent.
    pub(super) after: LogId,
    /// An [`Action::Read`] is under way.
    is_reading: bool,
}

impl Lag {
    pub(super) fn after(after: LogId) -> Lag {
        Lag {
            after,
            is_reading: false,
        }
    }
}

impl Leader {
    /// Lets followers lag that should not be sent an entry of this size now. It would follow `prev`.
    pub(super) fn leave_behind(&mut self, prev: LogId, bytes: usize, ctx: &Context<'_>) {
        for place in 0..self.followers.len() {
            let follower = &self.followers[place];
            let is_busy = !follower.in_flight.is_empty() || bytes > SMALL_ENTRY_BYTES_MAX;
            let falls_behind = follower.is_current()
                && (follower.in_flight.is_full()
                    || is_busy
                        && ctx.facts.is_congested(follower.node)
                        && self.has_uncongested_quorum(ctx));
            if falls_behind {
                self.followers[place].lag = Some(Lag::after(prev));
            }
        }
    }

    /// Asks for the next entries of each lagging follower that has answered enough.
    pub(super) fn request_reads(&mut self, ctx: &mut Context<'_>) {
        for follower in &mut self.followers {
            if let Some(lag) = &mut follower.lag
                && !lag.is_reading
                && follower.in_flight.admits_catch_up()
            {
                lag.is_reading = true;
                ctx.actions.push(Action::Read {
                    node: follower.node,
                    after: lag.after,
                });
            }
        }
    }

    /// Sends a lagging follower entries that were read for it.
    pub(super) fn catch_up(
        &mut self,
        node: NodeId,
        after: LogId,
        entries: &[Entry],
        ctx: &mut Context<'_>,
    ) {
        let is_meant = |it: &Attached| it.node == node && it.lag.map(|it| it.after) == Some(after);
        // The follower may have been detached during the read.
        let Some(place) = self.followers.iter().position(is_meant) else {
            return;
        };
        let ids = (after.index + 1..).map(|index| LogId {
            term: self.term,
            index,
        });
        let are_next = entries.iter().zip(ids).all(|(it, id)| it.log_id == id);
        let Some(last) = entries.last().map(|it| it.log_id).filter(|_| are_next) else {
            return ctx.actions.push(Action::FallBack);
        };
        let payloads = entries.iter().map(|it| it.payload.clone()).collect();
        self.send(after, payloads, ctx, |it| it.node == node);
        self.followers[place].lag = (last != ctx.log.last).then(|| Lag::after(last));
        // A follower without listeners keeps even committed entries until more come, or a notification.
        self.notify(ctx, |it| it.node == node);
    }

    /// The lagging followers, each with the last entry that it was sent.
    pub(super) fn lagging(&self) -> impl Iterator<Item = (NodeId, LogId)> {
        let followers = self.followers.iter();
        followers.filter_map(|it| Some((it.node, it.lag?.after)))
    }

    /// Where all links are congested no follower is left behind: commits would wait for catch-up.
    fn has_uncongested_quorum(&self, ctx: &Context<'_>) -> bool {
        let keeps_up = |it: &&Attached| it.is_current() && !ctx.facts.is_congested(it.node);
        self.followers.iter().filter(keeps_up).count() + 1 >= quorum(ctx.voters.len())
    }
}
