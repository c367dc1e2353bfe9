//! Another node lacks entries that should be on their way: this leader is to see that all have them.

use std::sync::Arc;

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Asked;
use super::replica::ReplicaRequest;
use super::replica::only_group;
use crate::elections::Line;
use crate::kind;

pub(super) struct FallBack;

impl ReplicaRequest for FallBack {
    const KIND: u8 = kind::FALL_BACK;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        only_group(body)
    }

    async fn answer(asked: Asked<'_>) -> Result<Bytes, Rejection> {
        let consensus = &asked.replica.consensus;
        // Nothing is on its way to a node that counts as gone: only openraft sends it what it lacks.
        let fell_back = match asked.services.ctx.is_whole(asked.from) {
            true => consensus.fall_back_if_overdue().await,
            false => consensus.fall_back().await,
        };
        fell_back.map_err(Rejection::of)?;
        if !consensus.leadership().is_this_node() {
            // It may be the leader who asks, and has forgotten that it was.
            let elections = Arc::clone(&asked.services.groups.elections);
            tokio::spawn(elections.first_leader(asked.group.clone(), Line::Asked));
        }
        Ok(Bytes::new())
    }
}
