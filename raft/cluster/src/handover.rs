//! Giving up groups that this node leads, to others of their replicas.

use std::sync::Arc;
use std::time::Duration;

use accord_transport::NodeId;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::task::JoinHandle;

use crate::context::Context;
use crate::group::Group;
use crate::group::GroupHandle;
use crate::groups::Groups;

/// How long the same replica of a group is asked to lead it, in milliseconds.
const TURN_MS: u64 = 1_000;
/// How long the next leader of a group may take before another one is asked.
const LED_WITHIN: Duration = Duration::from_millis(TURN_MS);
/// Groups that get another leader at the same time: each starts openraft on all of its replicas.
const LEFT_AT_ONCE_MAX: usize = 16;

/// Gives up what this node leads, in the background, for one reason.
pub(crate) struct Leaving {
    /// Ends the sentence of the log.
    reason: &'static str,
    task: Option<JoinHandle<()>>,
}

impl Leaving {
    pub(crate) fn new(reason: &'static str) -> Leaving {
        Leaving { reason, task: None }
    }

    /// Has nodes that fit lead the groups that `are_meant`, unless that is under way.
    pub(crate) fn begin(
        &mut self,
        groups: &Arc<Groups>,
        are_meant: fn(&Group) -> bool,
        fits: fn(&Context, NodeId) -> bool,
    ) {
        if self.task.as_ref().is_none_or(JoinHandle::is_finished) {
            let leaving = leave_all(Arc::clone(groups), self.reason, are_meant, fits);
            self.task = Some(tokio::spawn(leaving));
        }
    }
}

async fn leave_all(
    groups: Arc<Groups>,
    reason: &'static str,
    are_meant: fn(&Group) -> bool,
    fits: fn(&Context, NodeId) -> bool,
) {
    let mut led = groups.all();
    led.retain(|group| leads(group) && are_meant(group));
    let count = led.len();
    let left = stream::iter(led)
        .map(|group| leave(group, fits))
        .buffer_unordered(LEFT_AT_ONCE_MAX);
    let left = left.filter(|left| std::future::ready(*left)).count().await;
    if left > 0 {
        tracing::info!(
            left,
            groups = count,
            "others lead now what this node led, since {reason}"
        );
    }
}

fn leads(group: &Group) -> bool {
    let replica = group.open_replica();
    // Also one that no quorum has confirmed yet, as when its replica has just fallen back to openraft.
    replica.is_some_and(|replica| replica.consensus.leadership().is_this_node())
}

/// True if another one leads.
async fn leave(group: GroupHandle, fits: fn(&Context, NodeId) -> bool) -> bool {
    let Some(replica) = group.open_replica() else {
        return false;
    };
    let mut changes = replica.consensus.leader_changes();
    let mut is_asked = false;
    while leads(&group) && !group.ctx.is_draining() {
        // From the first time on openraft takes no writes of this leader's: it has to be another one then.
        if !hand_over(&group, |node| is_asked || fits(&group.ctx, node)).await && !is_asked {
            return false;
        }
        is_asked = true;
        let led = async { while leads(&group) && changes.changed().await {} };
        // Another one is asked then.
        let _ = tokio::time::timeout(LED_WITHIN, led).await;
    }
    is_asked
}

/// Asks another replica that is up and `fits` to lead; false if there is nothing to hand over, or nobody.
pub(crate) async fn hand_over(group: &Group, fits: impl Fn(NodeId) -> bool) -> bool {
    let Some(replica) = group.open_replica().filter(|_| leads(group)) else {
        return false;
    };
    let ctx = &group.ctx;
    let voters = replica.consensus.voters();
    let others = voters
        .into_iter()
        .filter(|node| *node != ctx.node() && ctx.takes_part(group.id, *node) && fits(*node));
    let others: Vec<_> = others.collect();
    // Spread over the others, and another node a while later: this one may be unable to.
    let turn = group.id.0.wrapping_add(ctx.now_ms() / TURN_MS);
    let index = usize::try_from(turn).unwrap_or(0) % others.len().max(1);
    let Some(successor) = others.get(index) else {
        return false;
    };
    replica.consensus.transfer_leader(*successor).await;
    true
}
