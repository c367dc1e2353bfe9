//! Handles a vote request from a fast-path candidate.

use std::sync::Arc;

use accord_consensus as consensus;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::STILL_COPYING;
use super::respond_async;
use crate::api::ReadError;
use crate::groups::group::GroupHandle;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct FastVote;

impl Request for FastVote {
    const KIND: u8 = kind::FAST_VOTE;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let (group, request) =
            consensus::FastVoteRequest::decode(from, &body).map_err(Rejection::of)?;
        let group = services.groups.get(GroupId(group));
        respond_async(reply, async move { vote_for(&group, request).await });
        Ok(())
    }
}

async fn vote_for(
    group: &GroupHandle,
    request: consensus::FastVoteRequest,
) -> Result<Bytes, Rejection> {
    group.touch();
    if group.is_recovering() {
        return Err(Rejection::of(ReadError::Recovering));
    }
    let ctx = &group.ctx;
    if group.open_replica().is_none() {
        // Avoid a deadlock: two former leaders would each campaign while opening, and wait for the other to
        // open.
        let vote = ctx.store.vote(group.id);
        if vote.is_ok_and(|vote| vote.is_some_and(|vote| vote.node == ctx.node())) {
            return Err("this replica votes for itself".into());
        }
        group.mark_wanted();
    }
    let replica = group.replica().await.map_err(Rejection::of)?;
    if !replica.is_admitted() {
        return Err(STILL_COPYING.into());
    }
    let is_dead = |leader| !group.may_lead(leader);
    replica.consensus.on_fast_vote(request, is_dead).await
}
