//! Starts elections from node-level failure detection, without waiting for a group's election timeout.
//!
//! Links carry heartbeats, so a node's failure is detected within milliseconds if its sockets close, and in
//! about a second if it stops responding. The groups' own timeouts can therefore be long. A leader that a
//! majority of its group sees as dead is replaced without waiting for its lease, and without openraft if all
//! logs end at the same entry (`consensus/src/core/election.rs`). A leader that only one node cannot reach
//! stays. A slow node that has resigned is replaced like a dead one. A newly opened group without a leader
//! starts a pre-vote, and the preferred leader goes first.
//!
//! When a node dies, all groups that it led lose their leader at once. Two rules prevent an election storm: a
//! node runs only a few campaigns concurrently, and a candidate yields while one with higher priority still
//! waits for a permit. Without these rules, 1,000 groups on two cores kept raising their terms for up to 24
//! s. No fixed delay suits both one group and a thousand.

mod campaign;
mod follow;
mod log;

use std::sync::Arc;
use std::time::Duration;

use accord_runtime::vital;
use accord_transport::NodeId;
use tokio::sync::Semaphore;
use tokio::sync::SemaphorePermit;

use crate::context::Context;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::readmission;
use crate::groups::timers::Timers;
use campaign::campaign_in_turn;
use campaign::confirm_leader;
use campaign::has_live_leader;
use campaign::has_quorum;
use campaign::others;
use campaign::wait_for_leader;
use log::LeaderLog;

/// The delay between two attempts of one candidate, during which its peers can detect the failure too.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The time that a newly opened replica waits for the first request from an awake leader.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(60);
/// The maximum number of concurrent campaigns per queue. It is enough to share fsyncs and frames, and low
/// enough that each campaign ends within milliseconds.
const CAMPAIGNS_MAX: usize = 16;

/// The queue in which a campaign waits for its permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignQueue {
    /// A request, usually from a client, is waiting for the group.
    Incoming,
    /// The group has lost its leader, possibly together with hundreds of others.
    LeaderLost,
}

pub struct Elections {
    ctx: Arc<Context>,
    timers: Arc<Timers>,
    /// The campaign permits of each queue.
    asked: Semaphore,
    lost: Semaphore,
    pub log: LeaderLog,
}

impl Elections {
    pub fn new(ctx: &Arc<Context>, timers: &Arc<Timers>) -> Arc<Elections> {
        Arc::new(Elections {
            ctx: Arc::clone(ctx),
            timers: Arc::clone(timers),
            asked: Semaphore::new(CAMPAIGNS_MAX),
            lost: Semaphore::new(CAMPAIGNS_MAX),
            log: LeaderLog::default(),
        })
    }

    async fn turn(&self, line: CampaignQueue) -> SemaphorePermit<'_> {
        let turns = match line {
            CampaignQueue::Incoming => &self.asked,
            CampaignQueue::LeaderLost => &self.lost,
        };
        let turn = turns.acquire().await;
        turn.expect("the semaphores are never closed")
    }

    /// Re-admits a detached follower in the background. Re-admissions share the campaign permits, so that not all
    /// groups run at once.
    pub fn readmit(self: &Arc<Self>, group: GroupHandle, node: NodeId) {
        let elections = Arc::clone(self);
        accord_runtime::spawn(async move {
            let _turn = elections.turn(CampaignQueue::LeaderLost).await;
            readmission::readmit(group, node).await;
        });
    }

    /// Re-admits the reachable followers that a new leader has detached. They have returned during its election, or
    /// have refused their votes. The vitals monitor re-admits resigned nodes, which would hold the permits too long.
    fn readmit_reachable(self: &Arc<Self>, group: &GroupHandle) {
        let Some(replica) = group.open_replica() else {
            return;
        };
        for node in replica.consensus.detached() {
            if self.ctx.may_lead(group.id, node) {
                self.readmit(group.clone(), node);
            } else if self.ctx.has_halted(group.id, node) {
                // A repair needs a peer whose log is as new as the halted one, which may end with an unsent entry.
                // Full Raft appends an entry of a later term.
                let replica = Arc::clone(&replica);
                accord_runtime::spawn(async move { replica.consensus.fall_back().await });
            }
        }
    }

    /// Starts monitoring a newly opened replica, and ensures that its group has a leader.
    pub fn opened(self: &Arc<Self>, group: &GroupHandle, replica: &Arc<Replica>) {
        follow::begin(self, group, replica);
        group.check_leader();
        if !group.is_led_on_fast_path(replica) {
            self.ensure_leader(group, CampaignQueue::Incoming);
        }
    }

    /// Replaces a leader that has left the group without a successor.
    pub fn placement_changed(self: &Arc<Self>, group: &GroupHandle) {
        let leader = group
            .open_replica()
            .and_then(|it| it.consensus.leadership().likely());
        if let Some(leader) = leader.filter(|leader| group.has_left(*leader)) {
            accord_runtime::spawn(Arc::clone(self).replace_leader(group.clone(), leader));
        }
    }

    /// Handles a node that may take part in the group again.
    pub fn node_returned(self: &Arc<Self>, group: GroupHandle, node: NodeId) {
        group.check_leader();
        if !self.ctx.takes_part(group.id, node) {
            return;
        }
        let Some(replica) = group.open_replica() else {
            return;
        };
        group.recover_commit_index_soon(&replica);
        if readmission::is_detached(&group, node) {
            self.readmit(group, node);
            return;
        }
        let leader = replica.consensus.leadership().confirmed();
        // The group may have a quorum again.
        if !leader.is_some_and(|leader| self.ctx.may_lead(group.id, leader)) {
            self.ensure_leader(&group, CampaignQueue::LeaderLost);
        }
    }

    /// Handles a node that can no longer lead the group. Starts an election if it is the leader.
    pub fn node_failed(self: &Arc<Self>, group: GroupHandle, node: NodeId) {
        group.check_leader();
        let led = group
            .open_replica()
            .is_some_and(|replica| replica.consensus.leadership().likely() == Some(node));
        if led && !self.ctx.is_stopping() {
            accord_runtime::spawn(Arc::clone(self).replace_leader(group, node));
        }
    }

    /// Starts leader discovery after the presumed leader has rejected a request.
    pub(crate) fn leader_refused(self: &Arc<Self>, group: &GroupHandle) {
        self.ensure_leader(group, CampaignQueue::Incoming);
    }

    /// Spawns a task that discovers the leader, and campaigns if there is none.
    pub(crate) fn ensure_leader(self: &Arc<Self>, group: &GroupHandle, line: CampaignQueue) {
        let (elections, search) = (Arc::clone(self), group.search());
        accord_runtime::spawn(async move {
            elections.find_or_elect(search.group.clone(), line).await;
            drop(search);
        });
    }

    /// Like [`Elections::ensure_leader`], but first waits for the election that has deposed the leader. A campaign
    /// could depose its winner.
    fn watch_election(self: &Arc<Self>, group: &GroupHandle) {
        let (elections, search) = (Arc::clone(self), group.search());
        accord_runtime::spawn(async move {
            let group = search.group.clone();
            if let Some(replica) = group.open_replica() {
                wait_for_leader(RETRY_DELAY, &replica, &group, None).await;
            }
            let line = CampaignQueue::LeaderLost;
            elections.find_or_elect(group, line).await;
            drop(search);
        });
    }

    /// Discovers the group's leader, or campaigns if there is none.
    async fn find_or_elect(self: Arc<Self>, group: GroupHandle, line: CampaignQueue) {
        let Some(replica) = group.open_replica() else {
            return;
        };
        let leadership = replica.consensus.leadership();
        if leadership.is_this_node() || has_live_leader(&replica, &group, None) {
            return;
        }
        if let Some(leader) = leadership.likely().filter(|leader| group.may_lead(*leader)) {
            // Usually the leader's own request opened the group, so its confirmation is imminent.
            wait_for_leader(CONTACT_TIMEOUT, &replica, &group, None).await;
            if !has_live_leader(&replica, &group, None) {
                // The leader may be hibernating. A status request wakes it.
                confirm_leader(&group, &replica, &others(&group, &[leader]).await);
                wait_for_leader(RETRY_DELAY, &replica, &group, None).await;
            }
        }
        if !has_live_leader(&replica, &group, None) {
            self.elect_leader(group, line).await;
        }
    }

    /// Handles a peer's status request. The peer may be a candidate whose log is too short to win, or even
    /// the leader of this replica's vote. This replica must then campaign itself.
    pub(crate) fn on_status_request(
        self: &Arc<Self>,
        group: &GroupHandle,
        replica: &Replica,
        by: NodeId,
    ) {
        let leader = replica.consensus.leadership().likely();
        if leader.is_none_or(|leader| leader == by)
            && !group.is_ensuring_leader()
            && has_quorum(replica, &self.ctx)
        {
            replica.consensus.doubt_leader();
            self.ensure_leader(group, CampaignQueue::LeaderLost);
        }
    }

    /// Campaigns in a group that has no leader.
    pub(crate) async fn elect_leader(self: Arc<Self>, group: GroupHandle, line: CampaignQueue) {
        vital::task("election", campaign_in_turn(self, group, line, None)).await;
    }

    /// Campaigns to replace the leader `dead`, unless it returns or another node takes over.
    async fn replace_leader(self: Arc<Self>, group: GroupHandle, dead: NodeId) {
        let campaign = campaign_in_turn(self, group, CampaignQueue::LeaderLost, Some(dead));
        vital::task("succession", campaign).await;
    }
}
