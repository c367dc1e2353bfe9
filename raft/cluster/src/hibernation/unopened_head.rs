//! Where a sleeping channel ends, found out without waking it on any node.
//!
//! Whatever was acknowledged is in the logs of a majority. So if a majority holds logs that end alike, and
//! this node, one of them, has applied all of its own, it has everything that was acknowledged before they
//! were asked: two majorities have a replica in common. One that has lost its disk is no help, since it may
//! have forgotten what it acknowledged.

use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::channel;
use accord_storage::ReplicaPosition;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::positions;
use super::wire::PositionReport;
use crate::group::Group;

/// How long the others may take: about as long as a node may be silent. The caller wakes the channel if this fails.
const DEADLINE: Duration = Duration::from_secs(1);

/// The seq of the channel's last message. `None` if its replica here is open, or the channel must be woken
/// to find out.
pub(crate) async fn of(group: &Group) -> Option<u64> {
    if group.open_replica().is_some() {
        return None;
    }
    let store = &group.ctx.store;
    let here = store.position(group.id).ok()?;
    if here.last != here.applied || !majority_is_at(group, here).await {
        return None;
    }
    let row = store.state_row(group.id, &channel::head_key());
    let head = channel::head_of(row.ok()?.as_deref()).ok()?;
    // What it held before it was opened meanwhile may have been replaced, by a snapshot.
    group.open_replica().is_none().then_some(head.seq)
}

/// Whether the logs of enough other replicas end where this node's does.
async fn majority_is_at(group: &Group, here: ReplicaPosition) -> bool {
    let ctx = &group.ctx;
    let Some(voters) = group.replicas() else {
        return false;
    };
    let others = voters.iter().filter(|node| **node != ctx.node());
    let peers = others.filter_map(|node| ctx.peer(*node));
    let peers: Vec<_> = peers.filter(|peer| peer.is_up()).collect();
    let asked = [group.id];
    let calls = peers
        .iter()
        .map(|peer| positions::ask(peer, &asked, DEADLINE));
    let mut answers: FuturesUnordered<_> = calls.collect();
    let mut missing = quorum(voters.len()) - 1;
    while missing > 0 {
        let Some(answer) = answers.next().await else {
            return false;
        };
        let agrees = |reported: &PositionReport| {
            !reported.is_recovering && reported.position.last == here.last
        };
        if answer.is_ok_and(|reported| reported.first().is_some_and(agrees)) {
            missing -= 1;
        }
    }
    true
}
