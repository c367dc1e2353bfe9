//! What is woken when a node is back.
//!
//! While a node cannot be reached, the others go on and fall asleep without it. When it is back, two
//! things must not wait for the next message: its replicas are to hold what they missed, and sockets
//! on either side of the cut are to get it.
//!
//! So a node asks one that is back how far it is, in the groups that were closed here without it, and in the channels
//! that this node has sockets for, since it may be this node that was cut off. Neither opens anything for that. Only
//! where the two differ is the group woken. There is one such task for each other node, and it pauses as long as it
//! works, so a link that comes and goes makes no storm.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_storage::vital;
use accord_transport::NodeId;
use futures_util::StreamExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Hibernation;
use super::positions;
use super::wire;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::group::storage_error;

/// Groups that are woken at the same time: few, since each competes with what clients ask for.
const AT_ONCE_MAX: usize = 8;
/// How long the other node may take to look up as many groups as one request names.
const POSITIONS_DEADLINE: Duration = Duration::from_secs(10);
/// Bounds of the pause before the next try, if something could not be asked or woken; it doubles in
/// between.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);

impl Hibernation {
    /// Remembers that a group was closed here without these nodes.
    pub(super) fn note_missing(self: &Arc<Self>, group: GroupId, nodes: &[NodeId]) {
        for node in nodes {
            self.absences.note(group, *node);
            // One that came back before this was noted has been asked without it.
            if self.ctx.is_whole(*node) {
                self.returned(*node);
            }
        }
    }

    /// The number of groups that were closed here without this node, and that it has not caught up with since.
    pub(crate) fn asleep_without(&self, node: NodeId) -> u64 {
        self.absences.count(node) as u64
    }

    /// A node can be reached again: catches up the groups that hibernated while it was away.
    pub(crate) fn returned(self: &Arc<Self>, node: NodeId) {
        if let Some(again) = self.absences.begin(node) {
            let running = Arc::clone(self).welcome(node, again);
            tokio::spawn(vital::task("absences", running));
        }
    }

    async fn welcome(self: Arc<Self>, node: NodeId, again: Arc<Notify>) {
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
            // One that is down again is asked when it is back.
            if (all || !ctx.is_whole(node)) && self.absences.end(node, &again) {
                return;
            }
            let fails = !all && ctx.is_whole(node);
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

    /// Asks `node` about everything that it may have missed, or this node, and wakes what differs. False
    /// if that is to be tried again.
    async fn catch_up(&self, node: NodeId) -> bool {
        let lagging: Vec<_> = self.absences.take(node).into_iter().collect();
        let mut all = true;
        for (done, some) in lagging.chunks(wire::POSITIONS_MAX).enumerate() {
            self.absences
                .set_waking(node, lagging.len() - done * wire::POSITIONS_MAX);
            let differing = match self.differing(node, some.to_vec()).await {
                Ok(differing) => differing,
                Err(error) => {
                    tracing::debug!(node, %error, "could not ask what a node has missed");
                    all = false;
                    for id in some {
                        self.absences.note(*id, node);
                    }
                    continue;
                }
            };
            all &= self.wake(node, differing).await;
        }
        self.absences.set_waking(node, 0);
        for some in self.ctx.delivery.followed().chunks(wire::POSITIONS_MAX) {
            let groups = match self.held_by_both(node, some.to_vec()).await {
                Ok(groups) => self.differing(node, groups).await,
                Err(error) => Err(error),
            };
            match groups {
                Ok(differing) => all &= self.wake(node, differing).await,
                Err(error) => {
                    tracing::debug!(node, %error, "could not ask how far a node is");
                    all = false;
                }
            }
        }
        all
    }

    /// Those of the groups of which both nodes have replicas.
    async fn held_by_both(
        &self,
        node: NodeId,
        groups: Vec<GroupId>,
    ) -> Result<Vec<GroupId>, ReadError> {
        let replica = self.groups.directory().open_replica();
        let replica = replica.ok_or(ReadError::NoLeader)?;
        let this_node = self.ctx.node();
        let look = move || {
            let mut held = Vec::new();
            for group in groups {
                // A task on this node has found it there before, and nothing is deleted.
                let found =
                    directory::channel_of_group(&replica.rows, group.0).map_err(storage_error)?;
                let is_held = found.is_some_and(|channel| {
                    channel.replicas.contains(&this_node) && channel.replicas.contains(&node)
                });
                held.extend(is_held.then_some(group));
            }
            Ok(held)
        };
        let looked = accord_runtime::blocking(look).await;
        looked.unwrap_or(Err(ReadError::Stopping))
    }

    /// Those of the groups in which this node and the other do not stand at the same place.
    async fn differing(
        &self,
        node: NodeId,
        groups: Vec<GroupId>,
    ) -> Result<Vec<GroupId>, ReadError> {
        if groups.is_empty() {
            return Ok(groups);
        }
        let peer = self.ctx.peer(node).ok_or(ReadError::NoLeader)?;
        let theirs = positions::ask(&peer, &groups, POSITIONS_DEADLINE).await?;
        // After the other's: what came here meanwhile is no reason to wake anything.
        let (groups, ours) = positions::own(&self.ctx, &self.recovery, groups).await?;
        if theirs.len() != ours.len() {
            return Err(ReadError::NoLeader);
        }
        let both = ours.iter().zip(&theirs);
        let differ = groups.iter().zip(both).filter(|(_, (ours, theirs))| {
            let (ours, theirs) = (ours.position, theirs.position);
            // An entry that one of them has and the other has not applied, committed or not.
            theirs.last > ours.applied || ours.last > theirs.applied
        });
        Ok(differ.map(|(group, _)| *group).collect())
    }

    /// Wakes groups in which `node` and this one differ. Those that cannot be woken now are noted again;
    /// false if there are any.
    async fn wake(&self, node: NodeId, groups: Vec<GroupId>) -> bool {
        if !groups.is_empty() {
            let groups = groups.len();
            tracing::info!(
                node,
                groups,
                "waking groups in which a returned node differs"
            );
        }
        let woken = futures_util::stream::iter(groups)
            .map(|id| async move { (id, self.is_woken(id).await) })
            .buffer_unordered(AT_ONCE_MAX);
        let failed = woken.filter_map(|(id, is_woken)| async move { (!is_woken).then_some(id) });
        let failed: Vec<GroupId> = failed.collect().await;
        for id in &failed {
            self.absences.note(*id, node);
        }
        failed.is_empty()
    }

    /// Has this node's replica reach what its leader has, and the leader bring all others there that can
    /// be reached: it does not sleep before.
    async fn is_woken(&self, id: GroupId) -> bool {
        let group = self.groups.get(id);
        // One that slept knows nothing of where its replicas are.
        group.learn();
        if group.replicas().is_none() {
            return false;
        }
        // What recovers does so by itself.
        if !group.serves_here() {
            return true;
        }
        match group.caught_up(Consistency::Linearizable).await {
            Ok(replica) => group.have_leader_fall_back(&replica).await,
            Err(_) => false,
        }
    }
}
