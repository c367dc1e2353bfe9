//! Handles a leadership transfer to this node.

use accord_consensus::wire;
use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use crate::rpc::kind;

pub(super) struct TransferLeader;

impl ReplicaRequest for TransferLeader {
    const KIND: u8 = kind::TRANSFER_LEADER;
    const NEEDS_RECOVERED_STATE: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        let transfer: wire::Transfer = wire::decode(body).map_err(Rejection::of)?;
        Ok(transfer.group)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        if asked.services.ctx.is_draining() {
            return Err("this node is shutting down".into());
        }
        asked
            .replica
            .consensus
            .on_transfer_leader(&asked.body)
            .await
    }
}
