//! Catches up hibernating groups when a peer reconnects.
//!
//! While a node is unreachable, groups commit entries and hibernate without it. After it reconnects, two
//! things must happen without waiting for the next message: its replicas must receive the missed entries, and
//! so must the sockets on both sides of the partition.
//!
//! So this node compares log positions with the peer for two sets of groups: those that closed here without
//! the peer or that [`super::comparison`] has found, and those with local subscribers, since this node may have been
//! the isolated one. That opens no replica, and only groups whose positions differ are woken. One task runs per peer.
//! It pauses after each pass for as long as the pass took, so a flapping link cannot cause a storm of wake-ups.

use std::sync::Arc;
use std::time::Duration;

use accord_runtime::pause;
use accord_runtime::vital;
use accord_storage::GroupId;
use accord_transport::NodeId;
use futures_util::StreamExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Hibernation;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::controllers::completeness;
use crate::groups::positions;
use crate::rpc;
use crate::rpc::positions::POSITIONS_MAX;

/// The maximum number of groups woken concurrently. It is low because they compete with client requests.
const CONCURRENCY_MAX: usize = 8;
/// The timeout for a request for positions of the maximum size.
const POSITIONS_DEADLINE: Duration = Duration::from_secs(10);
/// Bounds of the exponential backoff after a failed request or wake-up.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);

impl Hibernation {
    /// Records that a group closed before these peers had caught up.
    pub(super) fn record_missing(self: &Arc<Self>, group: GroupId, nodes: &[NodeId]) {
        for node in nodes {
            self.absences.record_lagging(group, *node);
            // If the peer has already reconnected, its catch-up pass missed this group.
            if self.ctx.takes_part(group, *node) {
                self.start_catch_up(*node);
            }
        }
    }

    /// Returns the number of groups that closed without the peer and that it has not caught up with since.
    pub(crate) fn asleep_without(&self, node: NodeId) -> u64 {
        self.absences.count(node) as u64
    }

    /// Starts catching up the groups that hibernated while the peer was unreachable.
    pub(crate) fn returned(self: &Arc<Self>, node: NodeId) {
        self.comparisons.begin(node);
        self.start_catch_up(node);
    }

    /// Wakes the groups that have hibernated without the peer.
    pub(crate) fn start_catch_up(self: &Arc<Self>, node: NodeId) {
        if let Some(again) = self.absences.begin(node) {
            let running = Arc::clone(self).run_catch_up(node, again);
            tokio::spawn(vital::task("absences", running));
        }
    }

    async fn run_catch_up(self: Arc<Self>, node: NodeId, again: Arc<Notify>) {
        let ctx = &self.ctx;
        let mut stopping = ctx.stopping.subscribe();
        let mut next_pause = PAUSE_MIN;
        loop {
            let began = Instant::now();
            let all = tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                all = self.catch_up(node) => all,
            };
            let took = began.elapsed();
            // If the peer is down again, its next reconnect starts a new task.
            if (all || !ctx.is_available(node)) && self.absences.end(node, &again) {
                return;
            }
            let fails = !all && ctx.is_available(node);
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = pause(took.max(PAUSE_MIN)) => {}
            }
            if fails {
                tokio::select! {
                    _ = stopping.wait_for(|stopping| *stopping) => return,
                    () = again.notified() => next_pause = PAUSE_MIN,
                    () = pause(next_pause) => next_pause = PAUSE_MAX.min(next_pause * 2),
                }
            }
        }
    }

    /// Compares the positions of all groups in which either node may have missed entries, and wakes those
    /// that differ. Returns false if a retry is needed.
    async fn catch_up(&self, node: NodeId) -> bool {
        let lagging: Vec<_> = self.absences.take(node).into_iter().collect();
        let mut all = true;
        for (done, some) in lagging.chunks(POSITIONS_MAX).enumerate() {
            self.absences
                .set_waking(node, lagging.len() - done * POSITIONS_MAX);
            let differing = match self.differing(node, some.to_vec()).await {
                Ok(differing) => differing,
                Err(error) => {
                    tracing::debug!(node, %error, "failed to compare the positions of hibernating groups with a peer");
                    all = false;
                    for id in some {
                        self.absences.record_lagging(*id, node);
                    }
                    continue;
                }
            };
            all &= self.wake(node, differing).await;
        }
        self.absences.set_waking(node, 0);
        for some in self.ctx.delivery.followed().chunks(POSITIONS_MAX) {
            let groups = match self.held_by_both(node, some.to_vec()).await {
                Ok(groups) => self.differing(node, groups).await,
                Err(error) => Err(error),
            };
            match groups {
                Ok(differing) => all &= self.wake(node, differing).await,
                Err(error) => {
                    tracing::debug!(node, %error, "failed to compare the positions of subscribed channels with a peer");
                    all = false;
                }
            }
        }
        all
    }

    /// Returns the groups that have a replica on both this node and the peer.
    async fn held_by_both(
        &self,
        node: NodeId,
        groups: Vec<GroupId>,
    ) -> Result<Vec<GroupId>, ReadError> {
        let (mut placed, _) = completeness::placed_on(&self.ctx, node, groups).await?;
        placed.retain(|(_, voters)| voters.contains(&self.ctx.node()));
        Ok(placed.into_iter().map(|(id, _)| id).collect())
    }

    /// Returns the groups whose log positions differ between this node and the peer.
    async fn differing(
        &self,
        node: NodeId,
        groups: Vec<GroupId>,
    ) -> Result<Vec<GroupId>, ReadError> {
        if groups.is_empty() {
            return Ok(groups);
        }
        let peer = self.ctx.peer(node).ok_or(ReadError::NoLeader)?;
        let theirs = rpc::positions::fetch(&peer, &groups, POSITIONS_DEADLINE).await?;
        // Read the local positions last, so that entries received during the request do not cause a wake-up.
        let (groups, ours) = positions::own(&self.ctx, &self.recovery, groups).await?;
        if theirs.len() != ours.len() {
            return Err(ReadError::NoLeader);
        }
        let both = ours.iter().zip(&theirs);
        let differ = groups.iter().zip(both).filter(|(_, (ours, theirs))| {
            let (ours, theirs) = (ours.position, theirs.position);
            // One node has an entry, committed or not, that the other has not applied.
            theirs.last > ours.applied || ours.last > theirs.applied
        });
        Ok(differ.map(|(group, _)| *group).collect())
    }

    /// Wakes groups in which `node` and this node differ. Returns false if any fail to wake, and records
    /// those for a retry.
    async fn wake(&self, node: NodeId, groups: Vec<GroupId>) -> bool {
        if !groups.is_empty() {
            let groups = groups.len();
            tracing::info!(
                node,
                groups,
                "waking groups whose logs differ from those of a reconnected peer"
            );
        }
        let woken = futures_util::stream::iter(groups)
            .map(|id| async move { (id, self.wake_group(id).await) })
            .buffer_unordered(CONCURRENCY_MAX);
        let failed =
            woken.filter_map(|(id, wake_group)| async move { (!wake_group).then_some(id) });
        let failed: Vec<GroupId> = failed.collect().await;
        for id in &failed {
            self.absences.record_lagging(*id, node);
        }
        failed.is_empty()
    }

    /// Wakes a group, catches up the local replica, and makes the leader catch up all reachable followers
    /// before the group hibernates again. Returns whether that succeeded.
    async fn wake_group(&self, id: GroupId) -> bool {
        if self.groups.is_deleted(id) == Ok(true) {
            return true;
        }
        let group = self.groups.get(id);
        // A group that was hibernating has not loaded its replica list yet.
        group.load_record();
        if group.replicas().is_none() {
            return false;
        }
        // A recovering replica drives its own catch-up.
        if !group.can_serve_locally() {
            return true;
        }
        match group.caught_up(Consistency::Linearizable).await {
            Ok(replica) => group.request_fall_back(&replica).await,
            Err(_) => false,
        }
    }
}
