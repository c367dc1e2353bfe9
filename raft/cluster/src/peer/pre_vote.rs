//! Handles a pre-vote request from an openraft candidate.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Asked;
use super::replica::ReplicaRequest;
use super::vote::candidate_in;
use crate::kind;

pub(super) struct PreVote;

impl ReplicaRequest for PreVote {
    const KIND: u8 = kind::PRE_VOTE;
    const NEEDS_MEMORY: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        candidate_in(body)
    }

    async fn answer(asked: Asked<'_>) -> Result<Bytes, Rejection> {
        asked.replica.consensus.on_pre_vote(&asked.body).await
    }
}
