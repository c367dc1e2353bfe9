//! Handles a follower's report that entries are overdue. The leader falls back to openraft unless they are in
//! flight.

use std::sync::Arc;

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use super::replica::parse_group;
use crate::groups::elections::CampaignQueue;
use crate::rpc::kind;

pub(super) struct FallBack;

impl ReplicaRequest for FallBack {
    const KIND: u8 = kind::FALL_BACK;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        parse_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        let consensus = &asked.replica.consensus;
        // The fast path sends nothing to a node that it considers down. Only openraft can bring that node up
        // to date.
        let fell_back = match asked.services.ctx.is_available(asked.from) {
            true => consensus.fall_back_if_overdue().await,
            false => consensus.fall_back().await,
        };
        fell_back.map_err(Rejection::of)?;
        if !consensus.leadership().is_this_node() {
            // The sender may be the leader itself, which lost its leadership in a restart.
            let elections = Arc::clone(&asked.services.groups.elections);
            tokio::spawn(elections.elect_leader(asked.group.clone(), CampaignQueue::Incoming));
        }
        Ok(Bytes::new())
    }
}
