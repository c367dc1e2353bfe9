//! Handles the three requests of a snapshot transfer: begin, chunk and end.

use accord_consensus::wire;
use accord_transport::Rejection;
use bytes::Bytes;

use super::TOO_FULL;
use super::replica::Incoming;
use super::replica::ReplicaRequest;
use crate::disk_space;
use crate::kind;

pub(super) struct Begin;
pub(super) struct Chunk;
pub(super) struct End;

impl ReplicaRequest for Begin {
    const KIND: u8 = kind::SNAPSHOT_BEGIN;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        let begin: wire::SnapshotBegin = wire::decode(body).map_err(Rejection::of)?;
        Ok(begin.group)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        check_disk_space(&asked)?;
        asked.replica.consensus.on_snapshot_begin(&asked.body)
    }
}

impl ReplicaRequest for Chunk {
    const KIND: u8 = kind::SNAPSHOT_CHUNK;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        let (header, _): (wire::SnapshotChunk, Bytes) =
            wire::decode_parts(body.clone()).map_err(Rejection::of)?;
        Ok(header.group)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        check_disk_space(&asked)?;
        asked.replica.consensus.on_snapshot_chunk(asked.body).await
    }
}

impl ReplicaRequest for End {
    const KIND: u8 = kind::SNAPSHOT_END;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        let end: wire::SnapshotEnd = wire::decode(body).map_err(Rejection::of)?;
        Ok(end.group)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        asked.replica.consensus.on_snapshot_end(&asked.body).await
    }
}

fn check_disk_space(asked: &Incoming<'_>) -> Result<(), Rejection> {
    match disk_space::accepts_entries(&asked.services.ctx, asked.group.id) {
        true => Ok(()),
        false => Err(TOO_FULL.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use accord_machine::DIRECTORY;

    use super::*;
    use crate::api::Hibernation;
    use crate::api::Member;
    use crate::api::NoClients;
    use crate::api::NoExecutor;
    use crate::api::NodeOptions;
    use crate::api::SnapshotPolicy;
    use crate::api::Timing;
    use crate::memory::Memory;
    use crate::node::Node;
    use crate::peer::replica::answer;

    /// What a node that wants so much free space says of a leader's snapshot.
    async fn snapshot_begun(free_bytes_min: u64) -> Result<Bytes, Rejection> {
        let dir = tempfile::tempdir().unwrap();
        let options = NodeOptions {
            encryption: None,
            cluster: "full".into(),
            node: 1,
            members: vec![Member {
                node: 1,
                peer: "127.0.0.1:1".into(),
                zone: None,
            }],
            replication: 1,
            data_dir: dir.path().into(),
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            timing: Timing::default(),
            snapshots: SnapshotPolicy::default(),
            hibernation: Hibernation::default(),
            block_cache_bytes: 1 << 20,
            memory: Memory::default(),
            free_bytes_min,
            erase_within: std::time::Duration::from_secs(86_400),
            fast_path: true,
        };
        let node = Node::start(options, Arc::new(NoClients), Arc::new(NoExecutor));
        let node = node.await.unwrap();
        // A `SnapshotBegin`: the group, and the vote of a leader that this node does not know.
        let begin = wire::encode(&(DIRECTORY.0, (99_u64, 2_u64, true)));
        let begun = answer::<Begin>(node.services(), 2, begin).await;
        // Before its directory is gone, which would be a failing disk.
        node.stop().await;
        begun
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_that_is_nearly_full_takes_no_snapshot() {
        assert!(snapshot_begun(0).await.is_ok());
        assert_eq!(snapshot_begun(u64::MAX).await, Err(TOO_FULL.into()));
    }
}
