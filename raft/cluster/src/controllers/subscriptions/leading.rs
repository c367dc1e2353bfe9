//! Queues the channels that this node has begun to lead, and ends the leases and delays that are due.

use std::sync::Arc;
use std::time::Duration;

use accord_storage::GroupId;
use tokio::time::Instant;

use super::compare;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::backlog::Behind;
use crate::groups::backlog::Kind;
use crate::groups::group::Group;

/// The number of channels that one step reads, on the runtime's thread.
const STEP_CHANNELS: usize = 8;
/// The least time between two timers. Each looks at all subscriptions.
const TIMER_STEP: Duration = Duration::from_millis(10);

pub(crate) struct LedChannels {
    groups: Arc<Groups>,
    /// A channel whose record could not be read.
    failed: Option<GroupId>,
}

impl LedChannels {
    pub(crate) fn new(groups: Arc<Groups>) -> Self {
        LedChannels {
            groups,
            failed: None,
        }
    }

    fn check(&self, id: GroupId) -> Result<(), ReadError> {
        let (groups, backlog) = (&*self.groups, &self.groups.backlog);
        let replica = groups.registry.look(id, Group::open_replica).flatten();
        let found = compare::find(&groups.ctx, id).map_err(storage_error)?;
        let (Some(replica), Some((channel, place))) = (replica, found) else {
            return Ok(());
        };
        backlog.follow_commits(id, place);
        #[cfg(any(feature = "planted-bugs", feature = "sim"))]
        if backlog.forgets_inherited(id) {
            return Ok(());
        }
        for subscription in backlog.subscriptions().covering(place) {
            let (rows, head) = (&replica.rows, replica.tap.pos());
            let since_ms = match compare::pending(groups, rows, head, &channel, subscription) {
                Ok(None) => continue,
                Ok(Some(pending)) => pending.since_ms,
                // A pull reads it again, with backoff.
                Err(_) => groups.ctx.clocks.now_ms(),
            };
            let behind = Behind {
                group: id,
                server: place.server,
                since_ms,
                kind: Kind::Awake,
            };
            backlog.add(subscription.id, behind);
        }
        Ok(())
    }
}

impl Controller for LedChannels {
    const NAME: &'static str = "subscriptions-led";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let now = Instant::now();
        let next_timer = self.groups.backlog.expire(now);
        for _ in 0..STEP_CHANNELS {
            let next = self.failed.take();
            let Some(id) = next.or_else(|| self.groups.backlog.take_unchecked()) else {
                return Ok(next_timer.map_or(Next::Event, |at| Next::At(at.max(now + TIMER_STEP))));
            };
            self.check(id).inspect_err(|_| self.failed = Some(id))?;
        }
        tokio::task::yield_now().await;
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        self.groups.backlog.leader_work.notified().await;
    }
}
