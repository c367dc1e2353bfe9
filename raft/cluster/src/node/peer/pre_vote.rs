//! Handles a pre-vote request from an openraft candidate.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use super::vote::vote_request_group;
use crate::rpc::kind;

pub(super) struct PreVote;

impl ReplicaRequest for PreVote {
    const KIND: u8 = kind::PRE_VOTE;
    const NEEDS_RECOVERED_STATE: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        vote_request_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        asked.replica.consensus.on_pre_vote(&asked.body).await
    }
}
