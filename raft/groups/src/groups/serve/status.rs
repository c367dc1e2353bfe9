//! Handles the requests of [`crate::rpc::replica`] and [`crate::rpc::positions`].

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::Purpose;
use super::open;
use crate::api::Topic;
use crate::groups::Groups;
use crate::groups::elections::CampaignQueue;
use crate::groups::positions;
use crate::rpc::positions::PositionReport;
use crate::rpc::replica::StatusResponse;

pub async fn status(
    groups: Arc<Groups>,
    from: NodeId,
    id: GroupId,
) -> Result<StatusResponse, Rejection> {
    let (group, replica) = open(&groups, from, id, Purpose::Status).await?;
    groups.elections.on_status_request(&group, &replica, from);
    let head = replica.tap.head();
    Ok(StatusResponse::new(
        &group.status(),
        head,
        group.is_candidate(),
    ))
}

/// A replica that is still copying responds too, because its term is at least that of its admission.
pub async fn term(groups: Arc<Groups>, from: NodeId, id: GroupId) -> Result<u64, Rejection> {
    let (_group, replica) = open(&groups, from, id, Purpose::Term).await?;
    Ok(replica.consensus.term())
}

pub async fn read_index(groups: Arc<Groups>, from: NodeId, id: GroupId) -> Result<u64, Rejection> {
    let (group, replica) = open(&groups, from, id, Purpose::Vote).await?;
    let index = group.confirm().await.map_err(Rejection::of)?;
    // The requester must apply up to this index, so send it the commit index now.
    replica.consensus.flush_commit_index();
    Ok(index)
}

/// Falls back to openraft, unless the entries that the follower lacks are in flight.
pub async fn fall_back(groups: Arc<Groups>, from: NodeId, id: GroupId) -> Result<(), Rejection> {
    let (group, replica) = open(&groups, from, id, Purpose::Replication).await?;
    // The fast path sends nothing to a node that it considers down. Only openraft can bring that node up
    // to date.
    let fell_back = match groups.ctx.is_available(from) {
        true => replica.consensus.fall_back_if_overdue().await,
        false => replica.consensus.fall_back().await,
    };
    fell_back.map_err(Rejection::of)?;
    if !replica.consensus.leadership().is_this_node() {
        // The sender may be the leader itself, which lost its leadership in a restart.
        let elections = Arc::clone(&groups.elections);
        accord_runtime::spawn(elections.elect_leader(group, CampaignQueue::Incoming));
    }
    Ok(())
}

pub async fn positions(
    groups: Arc<Groups>,
    _: NodeId,
    ids: Vec<u64>,
) -> Result<Vec<PositionReport>, Rejection> {
    let ids = ids.into_iter().map(GroupId).collect();
    let found = positions::own(&groups.ctx, &groups.recovery, ids).await;
    Ok(found.map_err(Rejection::of)?.1)
}

pub async fn offer(groups: Arc<Groups>, _: NodeId, topic: Topic) -> Result<bool, Rejection> {
    Ok(groups.timers.offers.poll(topic).await)
}
