//! Returns the read index for a linearizable read on another node.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use super::replica::parse_group;
use crate::rpc::kind;

pub(super) struct ReadIndex;

impl ReplicaRequest for ReadIndex {
    const KIND: u8 = kind::READ_INDEX;
    const NEEDS_RECOVERED_STATE: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        parse_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        let index = asked.group.confirm().await.map_err(Rejection::of)?;
        // The requester must apply up to this index, so send it the commit index now.
        asked.replica.consensus.flush_commit_index();
        Ok(Bytes::copy_from_slice(&index.to_le_bytes()))
    }
}
