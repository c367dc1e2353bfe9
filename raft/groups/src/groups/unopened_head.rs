//! Reads the head of a hibernating channel without waking it on any node.
//!
//! Every acknowledged entry is in the logs of a majority, and any two majorities intersect. Suppose that the
//! logs of a majority end with the same entry, and that this node is part of that majority and has applied
//! its whole log. Then this node has every entry acknowledged before the check. A replica that lost its disk
//! does not count, because it may have lost acknowledged entries.
//!
//! The majority is that of the membership in this node's log. Any later membership has to commit in it first.

use std::time::Duration;

use accord_consensus::Membership;
use accord_consensus::stored_membership;
use accord_machine::Extent;
use accord_storage::ReplicaPosition;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::stored;
use crate::rpc::positions::PositionReport;

/// The timeout for the peers' responses, close to the failure detection timeout. On failure, the caller wakes
/// the channel.
const DEADLINE: Duration = Duration::from_secs(1);

/// Returns the bounds of the channel's history. Returns `None` if the local replica is open, or if the head
/// cannot be confirmed without waking the channel.
pub async fn of(groups: &Groups, group: &Group) -> Option<Extent> {
    if group.open_replica().is_some() || group.is_deleted() {
        return None;
    }
    let store = &group.ctx.store;
    let here = store.position(group.id).ok()?;
    if here.last != here.applied {
        return None;
    }
    let confirmed = tokio::time::timeout(DEADLINE, majority_is_at(groups, group, here));
    if confirmed.await != Ok(true) {
        return None;
    }
    let head = stored::least_head(store, group.id).ok()?;
    // If the replica has opened in the meantime, a snapshot may have replaced the state that was read.
    let is_closed = group.open_replica().is_none() && !group.is_deleted();
    // A release changes the status before it deletes the rows.
    group.load_record();
    (is_closed && group.can_serve_locally()).then_some(head.extent())
}

/// Whether a majority of the replicas, including this one, has the same last log entry.
async fn majority_is_at(groups: &Groups, group: &Group, here: ReplicaPosition) -> bool {
    let ctx = &group.ctx;
    let Some(membership) = membership(group, here).filter(Membership::is_single) else {
        return false;
    };
    let voters = membership.voters();
    if !voters.contains(&ctx.node()) {
        return false;
    }
    let others = voters.iter().filter(|node| **node != ctx.node());
    let peers = others.filter_map(|node| ctx.peer(*node));
    let peers: Vec<_> = peers.filter(|peer| peer.is_up()).collect();
    let calls = peers
        .iter()
        .map(|peer| groups.position_rounds.fetch(peer, group.id));
    let mut answers: FuturesUnordered<_> = calls.collect();
    let mut missing = accord_consensus::quorum(voters.len()) - 1;
    while missing > 0 {
        let Some(answer) = answers.next().await else {
            return false;
        };
        let agrees = |reported: PositionReport| {
            !reported.is_recovering && reported.position.last == here.last
        };
        if answer.is_some_and(agrees) {
            missing -= 1;
        }
    }
    true
}

/// Returns the applied membership, or that with which an empty replica would bootstrap.
fn membership(group: &Group, here: ReplicaPosition) -> Option<Membership> {
    match here.applied {
        Some(_) => stored_membership(&group.ctx.store, group.id).ok(),
        None => {
            let placement = group.placement().filter(|it| it.epoch == 0)?;
            Some(Membership::single(&placement.voters))
        }
    }
}
