//! Handles the requests of candidates, and of a leader that hands over to this node.

use std::sync::Arc;

use accord_consensus as consensus;
use accord_consensus::decode_vote_request;
use accord_consensus::kind;
use accord_consensus::wire;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;

use super::Purpose;
use super::STILL_COPYING;
use super::open;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::rpc::format::Raw;

/// Asks for a vote for an openraft candidate.
pub struct Vote;

impl Request for Vote {
    const KIND: u8 = kind::VOTE;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

/// Asks whether the receiver would grant a [`Vote`].
pub struct PreVote;

impl Request for PreVote {
    const KIND: u8 = kind::PRE_VOTE;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

/// Asks for a vote for a fast-path candidate.
pub struct FastVote;

impl Request for FastVote {
    const KIND: u8 = kind::FAST_VOTE;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

/// Announces that the leader hands over to another replica.
pub struct TransferLeader;

impl Request for TransferLeader {
    const KIND: u8 = kind::TRANSFER_LEADER;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

pub async fn vote(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let (id, candidacy) = decode_vote_request(&body).map_err(Rejection::of)?;
    let (group, replica) = open(
        &groups,
        from,
        GroupId(id),
        Purpose::Ballot(candidacy.last()),
    )
    .await?;
    // Include an unconfirmed leader: a replica that just woke has had no request from it yet.
    let leader = replica.consensus.leadership().likely();
    group.load_record();
    let leader_dead = leader.is_some_and(|leader| !group.may_lead(leader));
    replica.consensus.on_vote(&body, leader_dead).await
}

pub async fn pre_vote(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let (id, candidacy) = decode_vote_request(&body).map_err(Rejection::of)?;
    let (_group, replica) = open(
        &groups,
        from,
        GroupId(id),
        Purpose::Ballot(candidacy.last()),
    )
    .await?;
    replica.consensus.on_pre_vote(&body).await
}

pub async fn fast_vote(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let (id, request) = consensus::FastVoteRequest::decode(from, &body).map_err(Rejection::of)?;
    let group = groups.get(GroupId(id));
    group.touch();
    if group.replica_status().lacks_state() {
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

pub async fn transfer_leader(
    groups: Arc<Groups>,
    from: NodeId,
    body: Bytes,
) -> Result<Bytes, Rejection> {
    let transfer: wire::Transfer = wire::decode(&body).map_err(Rejection::of)?;
    let (_group, replica) = open(&groups, from, GroupId(transfer.group), Purpose::Vote).await?;
    if groups.ctx.is_draining() {
        return Err("this node is shutting down".into());
    }
    replica.consensus.on_transfer_leader(&body).await
}
