//! Transfers the leadership of groups for which the [`policy`] prefers another replica.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::pause;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::time::Instant;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::leadership::policy;
use crate::groups::leadership::policy::Penalty;
use crate::groups::leadership::standings;

/// The time to wait for one successor before trying the next, in milliseconds.
const SUCCESSOR_TIMEOUT_MS: u64 = 1_000;
/// The interval at which a leader that has left its group checks whether a successor was elected.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);
/// The interval between scans of the groups that this node leads.
const SCAN_INTERVAL: Duration = PING_EVERY.saturating_mul(3);
/// The maximum number of concurrent transfers. Each starts openraft on all replicas of its group.
const TRANSFERS_MAX: usize = 16;
/// The time that a resigned node waits before it transfers leadership itself. Its followers can usually
/// replace it sooner, without involving its disk or openraft.
const REPLACED_WITHIN: Duration = Duration::from_secs(3);

/// The time for which a drained node keeps the channels in which an agent is answering. It is the default timeout of a
/// model's attempt.
const ANSWERS_WAIT_MAX: Duration = Duration::from_secs(600);

pub(crate) struct TransferLeadership {
    groups: Arc<Groups>,
    /// Set once this node's clock has been wrong for some seconds.
    clock_stays_wrong: Arc<AtomicBool>,
    resigned_since: Option<Instant>,
    draining_since: Option<Instant>,
}

impl TransferLeadership {
    pub(crate) fn new(groups: Arc<Groups>, clock_stays_wrong: Arc<AtomicBool>) -> Self {
        TransferLeadership {
            groups,
            clock_stays_wrong,
            resigned_since: None,
            draining_since: None,
        }
    }
}

impl Controller for TransferLeadership {
    const NAME: &'static str = "leadership-transfer";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let ctx = &self.groups.ctx;
        let handicap = standings::handicap(ctx, ctx.node());
        self.clock_stays_wrong
            .fetch_and(ctx.clocks.is_wrong(ctx.node()), Ordering::Relaxed);
        self.resigned_since = ctx
            .has_resigned(ctx.node())
            .then(|| self.resigned_since.unwrap_or_else(Instant::now));
        self.draining_since = (handicap == Penalty::Draining)
            .then(|| self.draining_since.unwrap_or_else(Instant::now));
        let is_due = match handicap {
            Penalty::None => may_be_far(ctx),
            Penalty::WrongClock => self.clock_stays_wrong.load(Ordering::Relaxed),
            Penalty::Slow => self
                .resigned_since
                .is_none_or(|it| it.elapsed() >= REPLACED_WITHIN),
            Penalty::OneWayLink | Penalty::LowDiskSpace => true,
            // At shutdown, `Node::drain` transfers leadership under its own deadline.
            Penalty::Draining if ctx.is_draining() => false,
            // The sockets close first.
            Penalty::Draining => self
                .draining_since
                .is_some_and(|it| it.elapsed() >= ctx.options.moves.drain_time),
        };
        if is_due {
            let is_patient = |since: Instant| since.elapsed() < ANSWERS_WAIT_MAX;
            // A wrong clock or a failing disk or link is more urgent than a drain.
            let spares_answers = self.draining_since.is_some_and(is_patient)
                && standings::impairment(ctx, ctx.node()) == Penalty::None;
            transfer_all(&self.groups, handicap, spares_answers).await;
        }
        Ok(Next::Beat(if is_due { SCAN_INTERVAL } else { PING_EVERY }))
    }
}

/// Starts a leadership transfer to the best other replica. Returns false if this node is not the leader or
/// should remain the leader.
pub(crate) async fn start_transfer(group: &Group) -> bool {
    request_transfer(group, successors(group)).await
}

/// Transfers leadership to one of `successors`, and waits briefly for the result. The transfer continues in the
/// background, because a leader that has begun one rejects writes.
pub(crate) async fn hand_over(group: GroupHandle, successors: Vec<NodeId>) {
    let transferring = accord_runtime::spawn(transfer(group, successors));
    let _ = tokio::time::timeout(
        Duration::from_millis(2 * SUCCESSOR_TIMEOUT_MS),
        transferring,
    )
    .await;
}

/// Transfers leadership from a node that is no longer a voter to any available voter.
pub(crate) async fn hand_over_to_voter(group: &GroupHandle) {
    hand_over(group.clone(), available(group)).await;
}

/// Whether any peer is distant enough to justify a transfer. This lets a single-site cluster skip the scan of
/// its groups.
fn may_be_far(ctx: &Context) -> bool {
    let distance = |node| ctx.vitals.distance(ctx.node(), node);
    let mut distances = ctx.nodes().into_iter().filter_map(distance);
    distances.any(|distance| distance > policy::FAR_MARGIN)
}

async fn transfer_all(groups: &Groups, reason: Penalty, spares_answers: bool) {
    let mut led = groups.all();
    // The next leader would start the answer again.
    led.retain(|group| !(spares_answers && is_answering(group)));
    // If a group rejects writes anyway, its leader does not matter.
    led.retain(|group| leads(group) && group.admit().is_ok() && !successors(group).is_empty());
    let count = led.len();
    let transfers = stream::iter(led)
        .map(|group| async move {
            let successors = successors(&group);
            transfer(group, successors).await
        })
        .buffer_unordered(TRANSFERS_MAX);
    let left = transfers
        .filter(|left| std::future::ready(*left))
        .count()
        .await;
    if left > 0 {
        tracing::info!(
            left,
            groups = count,
            "this node transferred leadership because {reason}"
        );
    }
}

/// Transfers the leadership of one group. Returns true once this node no longer leads it, or has started to
/// drain.
async fn transfer(group: GroupHandle, successors: Vec<NodeId>) -> bool {
    if !request_transfer(&group, successors).await {
        return false;
    }
    let has_ended = complete_transfer(&group).await;
    if !has_ended {
        // openraft rejects writes until the transfer ends, or until an election timeout has passed. Retrying ends it as
        // soon as another voter returns. The group has no majority meanwhile.
        accord_runtime::spawn(async move { while !complete_transfer(&group).await {} });
    }
    has_ended
}

/// Waits for a requested transfer, and repeats the request. Returns false if no other voter is available.
async fn complete_transfer(group: &GroupHandle) -> bool {
    let Some(replica) = group.open_replica() else {
        return true;
    };
    let mut changes = replica.consensus.leader_changes();
    loop {
        let led = async { while leads(group) && changes.changed().await {} };
        let probing = async {
            loop {
                pause(PROBE_INTERVAL).await;
                if !replica.consensus.voters().contains(&group.ctx.node()) {
                    // The successor does not contact a removed leader. A read reveals the new term.
                    let _ = group.confirm().await;
                }
            }
        };
        // On timeout, try another successor.
        tokio::select! {
            () = led => {}
            () = probing => {}
            () = pause(Duration::from_millis(SUCCESSOR_TIMEOUT_MS)) => {}
        }
        if !leads(group) || group.ctx.is_draining() || group.ctx.is_stopping() {
            return true;
        }
        // After the first transfer request, openraft rejects writes on this leader. So try every replica
        // that can take over immediately, in turn, regardless of the policy.
        let (mut others, behind) = (available(group), replica.consensus.behind());
        others.retain(|node| *node != group.ctx.node());
        if others.iter().any(|node| !behind.contains(node)) {
            others.retain(|node| !behind.contains(node));
        }
        if !request_transfer(group, others).await {
            return false;
        }
    }
}

/// Whether this node leads the group. Includes a leader that campaigns for the next term because it has
/// just fallen back to full Raft.
fn leads(group: &Group) -> bool {
    let replica = group.open_replica();
    replica.is_some_and(|replica| replica.consensus.leadership().is_this_node())
}

fn is_answering(group: &Group) -> bool {
    let replica = group.open_replica();
    replica.is_some_and(|replica| replica.consensus.agenda_summary().runs)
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
    // Writes would stall until a lagging successor catches up. Accept that only if this node cannot continue
    // to lead.
    let behind = replica.consensus.behind();
    let mut current = others.clone();
    current.retain(|it| !behind.contains(&it.node));
    match policy::successors(leader, &current) {
        none if none.is_empty() && leader.handicap >= Penalty::LowDiskSpace => {
            policy::successors(leader, &others)
        }
        successors => successors,
    }
}

async fn request_transfer(group: &Group, successors: Vec<NodeId>) -> bool {
    let Some(replica) = group.open_replica().filter(|_| leads(group)) else {
        return false;
    };
    // Spread groups over the successors, and rotate over time in case a successor cannot lead.
    let turn = group
        .id
        .0
        .wrapping_add(group.ctx.now_ms() / SUCCESSOR_TIMEOUT_MS);
    let index = usize::try_from(turn).unwrap_or(0) % successors.len().max(1);
    let Some(successor) = successors.get(index) else {
        return false;
    };
    replica.consensus.transfer_leader(*successor).await;
    true
}
