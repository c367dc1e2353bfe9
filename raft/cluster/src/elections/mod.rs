//! Who stands for election, and when, without waiting for a group's election timeout.
//!
//! Links carry a pulse, so a node's death is known within milliseconds (its sockets close) or about
//! a second (it falls silent), and groups' own timers may be long. A leader that a majority of its
//! group sees dead is replaced without waiting for its lease, and without openraft where all logs end
//! alike (`consensus/src/core/election.rs`); one that only a single node has lost sight of is left alone.
//! A slow node that has resigned is replaced like a dead one.
//! A group that was just opened and knows no leader asks for a pre-vote, the preferred leader first.
//!
//! When a node dies, every group that it led loses its leader at the same moment. Two things keep
//! that from becoming a storm: a node runs only a few campaigns at a time, and a candidate stands
//! back while one that goes before it is still waiting for its own turn. Without them, 1,000 groups
//! on two cores outbid each other's terms for up to 24 s; fixed delays cannot be right for one group
//! and for a thousand.

mod campaign;
mod follow;
mod log;

use std::sync::Arc;
use std::time::Duration;

use accord_storage::vital;
use accord_transport::NodeId;
use tokio::sync::Semaphore;
use tokio::sync::SemaphorePermit;

use crate::agenda::timers::Timers;
use crate::context::Context;
use crate::group::GroupHandle;
use crate::group::Replica;
use campaign::campaign_in_turn;
use campaign::confirm_leader;
use campaign::has_quorum;
use campaign::is_led;
use campaign::led_within;
use campaign::others;
use log::LeaderLog;

/// Between two tries of one candidate: the others may not have seen the death yet.
const AGAIN_AFTER: Duration = Duration::from_millis(250);
/// How long a leader that is awake may take to reach a replica that was just opened.
const CONTACT_WITHIN: Duration = Duration::from_millis(60);
/// Campaigns of one node at a time in each line: enough to share fsyncs and frames, few enough for each
/// to end within milliseconds.
const CAMPAIGNS_MAX: usize = 16;

/// In which line a group stands for this node's campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// A request, most often a client's, has just asked for the group.
    Asked,
    /// It has lost its leader, with hundreds of others maybe.
    Lost,
}

pub(crate) struct Elections {
    ctx: Arc<Context>,
    timers: Arc<Timers>,
    /// Permits for the elections that this node stands for.
    asked: Semaphore,
    lost: Semaphore,
    pub(crate) log: LeaderLog,
}

impl Elections {
    pub(crate) fn new(ctx: &Arc<Context>, timers: &Arc<Timers>) -> Arc<Elections> {
        Arc::new(Elections {
            ctx: Arc::clone(ctx),
            timers: Arc::clone(timers),
            asked: Semaphore::new(CAMPAIGNS_MAX),
            lost: Semaphore::new(CAMPAIGNS_MAX),
            log: LeaderLog::default(),
        })
    }

    pub(crate) async fn turn(&self, line: Line) -> SemaphorePermit<'_> {
        let turns = match line {
            Line::Asked => &self.asked,
            Line::Lost => &self.lost,
        };
        let turn = turns.acquire().await;
        turn.expect("nobody closes the semaphores")
    }

    /// A group's replica was opened: ensures that the group has a leader, from now on.
    pub(crate) fn opened(self: &Arc<Self>, group: &GroupHandle, replica: &Arc<Replica>) {
        follow::begin(self, group, replica);
        group.look();
        if !group.is_led_on_fast_path(replica) {
            self.ensure_leader(group, Line::Asked);
        }
    }

    /// The node that a replica took for the leader has refused a request.
    pub(crate) fn leader_refused(self: &Arc<Self>, group: &GroupHandle) {
        self.ensure_leader(group, Line::Asked);
    }

    /// Has this node find out who leads, and stand for election if nobody does.
    pub(crate) fn ensure_leader(self: &Arc<Self>, group: &GroupHandle, line: Line) {
        let (elections, search) = (Arc::clone(self), group.search());
        tokio::spawn(async move {
            elections.find_or_elect(search.group.clone(), line).await;
            drop(search);
        });
    }

    /// Finds the leader of a group that was just opened, or has one elected.
    async fn find_or_elect(self: Arc<Self>, group: GroupHandle, line: Line) {
        let Some(replica) = group.open_replica() else {
            return;
        };
        let ctx = &self.ctx;
        let leadership = replica.consensus.leadership();
        if leadership.is_this_node() || is_led(&replica, ctx, None) {
            return;
        }
        if let Some(leader) = leadership
            .likely()
            .filter(|leader| ctx.may_lead(group.id, *leader))
        {
            // Most often it is the leader's message that opened the group.
            led_within(CONTACT_WITHIN, &replica, ctx, None).await;
            if !is_led(&replica, ctx, None) {
                // The leader sleeps; being asked wakes it.
                confirm_leader(&group, &replica, &others(&group, &[leader]).await);
                led_within(AGAIN_AFTER, &replica, ctx, None).await;
            }
        }
        if !is_led(&replica, ctx, None) {
            self.first_leader(group, line).await;
        }
    }

    /// Another node asks how this replica stands. That may be a candidate that is behind and cannot win, even the
    /// very leader that this replica remembers: another replica has to become candidate then.
    pub(crate) fn on_inquiry(self: &Arc<Self>, group: &GroupHandle, replica: &Replica, by: NodeId) {
        let leader = replica.consensus.leadership().likely();
        if leader.is_none_or(|leader| leader == by)
            && !group.is_ensuring_leader()
            && has_quorum(replica, &self.ctx)
        {
            replica.consensus.doubt_leader();
            self.ensure_leader(group, Line::Lost);
        }
    }

    /// Finds a leader for a group that has none.
    pub(crate) async fn first_leader(self: Arc<Self>, group: GroupHandle, line: Line) {
        vital::task("election", campaign_in_turn(self, group, line, None)).await;
    }

    /// Replaces the leader `dead` if it stays dead and nobody else takes over.
    pub(crate) async fn replace_leader(self: Arc<Self>, group: GroupHandle, dead: NodeId) {
        let campaign = campaign_in_turn(self, group, Line::Lost, Some(dead));
        vital::task("succession", campaign).await;
    }
}
