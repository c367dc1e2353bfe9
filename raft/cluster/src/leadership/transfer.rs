//! Transfers the leadership of groups for which the [`policy`] prefers another replica.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::time::Instant;

use super::policy;
use super::policy::Handicap;
use super::standings;
use crate::context::Context;
use crate::group::Group;
use crate::group::GroupHandle;
use crate::groups::Groups;

/// How long the same replica is asked to lead, in milliseconds.
const TURN_MS: u64 = 1_000;
/// Between two scans of the groups that this node leads.
const SCAN_EVERY: Duration = PING_EVERY.saturating_mul(3);
/// Transfers at the same time: each starts openraft on all replicas of its group.
const TRANSFERS_MAX: usize = 16;
/// The followers of a slow node replace it without its disk and without openraft. It leaves that to them for so long.
const REPLACED_WITHIN: Duration = Duration::from_secs(3);

/// Runs until the node stops. `clock_stays_wrong` is set once this node's clock has been wrong for some seconds.
pub(crate) async fn run(groups: Arc<Groups>, clock_stays_wrong: Arc<AtomicBool>) {
    let ctx = &groups.ctx;
    let mut resigned_since = None;
    while !ctx.is_stopping() {
        let handicap = standings::handicap(ctx, ctx.node());
        clock_stays_wrong.fetch_and(ctx.clocks.is_wrong(ctx.node()), Ordering::Relaxed);
        resigned_since = ctx
            .has_resigned(ctx.node())
            .then(|| resigned_since.unwrap_or_else(Instant::now));
        let is_due = match handicap {
            Handicap::None => may_be_far(ctx),
            Handicap::WrongClock => clock_stays_wrong.load(Ordering::Relaxed),
            Handicap::Slow => resigned_since.is_none_or(|it| it.elapsed() >= REPLACED_WITHIN),
            Handicap::OneWayLink | Handicap::LowDiskSpace => true,
            // `Node::drain` does it, within its own time.
            Handicap::Draining => false,
        };
        if is_due {
            transfer_all(&groups, handicap).await;
        }
        let pause = if is_due { SCAN_EVERY } else { PING_EVERY };
        tokio::time::sleep_until(ctx.next_beat(pause)).await;
    }
}

/// Asks the best other replica to lead. False if this node does not lead, or should go on.
pub(crate) async fn hand_over(group: &Group) -> bool {
    ask(group, successors(group)).await
}

/// Spares a cluster on one site the look at its groups.
fn may_be_far(ctx: &Context) -> bool {
    let distance = |node| ctx.vitals.distance(ctx.node(), node);
    let mut distances = ctx.nodes().into_iter().filter_map(distance);
    distances.any(|distance| distance > policy::FAR_MARGIN)
}

async fn transfer_all(groups: &Groups, reason: Handicap) {
    let mut led = groups.all();
    // Where nothing can be written any leader will do.
    led.retain(|group| leads(group) && group.admit().is_ok() && !successors(group).is_empty());
    let count = led.len();
    let transfers = stream::iter(led)
        .map(transfer)
        .buffer_unordered(TRANSFERS_MAX);
    let left = transfers
        .filter(|left| std::future::ready(*left))
        .count()
        .await;
    if left > 0 {
        tracing::info!(
            left,
            groups = count,
            "others lead now what this node led, since {reason}"
        );
    }
}

/// True if another replica leads.
async fn transfer(group: GroupHandle) -> bool {
    let Some(replica) = group.open_replica() else {
        return false;
    };
    let mut changes = replica.consensus.leader_changes();
    if !hand_over(&group).await {
        return false;
    }
    loop {
        let led = async { while leads(&group) && changes.changed().await {} };
        // Another one is asked then.
        let _ = tokio::time::timeout(Duration::from_millis(TURN_MS), led).await;
        if !leads(&group) || group.ctx.is_draining() {
            return true;
        }
        // After the first request openraft takes no writes of this leader. So all replicas that can take over at once
        // are asked in turn now, whatever the policy says.
        let (mut others, behind) = (available(&group), replica.consensus.behind());
        others.retain(|node| *node != group.ctx.node());
        if others.iter().any(|node| !behind.contains(node)) {
            others.retain(|node| !behind.contains(node));
        }
        if !ask(&group, others).await {
            return false;
        }
    }
}

/// Also true for a leader that no quorum has confirmed yet, as when its replica has just fallen back to openraft.
fn leads(group: &Group) -> bool {
    let replica = group.open_replica();
    replica.is_some_and(|replica| replica.consensus.leadership().is_this_node())
}

fn available(group: &Group) -> Vec<NodeId> {
    let replica = group.open_replica();
    let mut voters = replica.map_or_else(Vec::new, |replica| replica.consensus.voters());
    voters.retain(|node| group.ctx.takes_part(group.id, *node));
    voters
}

fn successors(group: &Group) -> Vec<NodeId> {
    let Some(replica) = group.open_replica() else {
        return Vec::new();
    };
    let voters = replica.consensus.voters().len();
    let mut others = standings::candidates(&group.ctx, &available(group), voters);
    let Some(place) = others.iter().position(|it| it.node == group.ctx.node()) else {
        return Vec::new();
    };
    let leader = others.remove(place);
    // Writes would wait until such a successor has caught up. That is worth it only if this node cannot go on.
    let behind = replica.consensus.behind();
    let mut current = others.clone();
    current.retain(|it| !behind.contains(&it.node));
    match policy::successors(leader, &current) {
        none if none.is_empty() && leader.handicap >= Handicap::LowDiskSpace => {
            policy::successors(leader, &others)
        }
        successors => successors,
    }
}

async fn ask(group: &Group, successors: Vec<NodeId>) -> bool {
    let Some(replica) = group.open_replica().filter(|_| leads(group)) else {
        return false;
    };
    // Spread over the successors, and another one a while later: this one may be unable to lead.
    let turn = group.id.0.wrapping_add(group.ctx.now_ms() / TURN_MS);
    let index = usize::try_from(turn).unwrap_or(0) % successors.len().max(1);
    let Some(successor) = successors.get(index) else {
        return false;
    };
    replica.consensus.transfer_leader(*successor).await;
    true
}
