//! Handles a vote request from an openraft candidate.

use accord_consensus::decode_vote_request;
use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use crate::rpc::kind;

pub(super) struct Vote;

impl ReplicaRequest for Vote {
    const KIND: u8 = kind::VOTE;
    const NEEDS_RECOVERED_STATE: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        vote_request_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        let consensus = &asked.replica.consensus;
        // Include an unconfirmed leader: a replica that just woke has had no request from it yet.
        let leader = consensus.leadership().likely();
        asked.group.load_record();
        let leader_dead = leader.is_some_and(|leader| !asked.group.may_lead(leader));
        consensus.on_vote(&asked.body, leader_dead).await
    }
}

/// Parses the group id from a vote request.
pub(super) fn vote_request_group(body: &Bytes) -> Result<u64, Rejection> {
    let (group, _) = decode_vote_request(body).map_err(Rejection::of)?;
    Ok(group)
}
