//! Handles the three requests of a snapshot transfer: begin, chunk and end.

use accord_consensus::wire;
use accord_transport::Rejection;
use bytes::Bytes;

use super::TOO_FULL;
use super::replica::Incoming;
use super::replica::ReplicaRequest;
use crate::groups::disk_space;
use crate::rpc::kind;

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
    match disk_space::accepts_snapshot(&asked.services.ctx, asked.group.id) {
        true => Ok(()),
        false => Err(TOO_FULL.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use accord_machine::DIRECTORY;
    use accord_storage::GroupId;

    use super::*;
    use crate::api::Hibernation;
    use crate::api::NoClients;
    use crate::api::NoExecutor;
    use crate::api::NodeOptions;
    use crate::api::NodeRecord;
    use crate::api::SnapshotPolicy;
    use crate::api::Timing;
    use crate::api::memory::Memory;
    use crate::node::Node;
    use crate::node::peer::replica::answer;

    async fn start(dir: &tempfile::TempDir, free_bytes_min: u64) -> Node {
        let options = NodeOptions {
            encryption: None,
            cluster: "full".into(),
            node: 1,
            join: false,
            moves: crate::MoveOptions::default(),
            nodes: vec![NodeRecord {
                api: String::new(),
                node: 1,
                peer: "127.0.0.1:1".into(),
                zone: None,
            }],
            replication: None,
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
        node.await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_nearly_full_disk_accepts_only_a_snapshot_of_the_directory() {
        for (free_bytes_min, accepts_channel) in [(0, true), (u64::MAX, false)] {
            let dir = tempfile::tempdir().unwrap();
            let node = start(&dir, free_bytes_min).await;
            let accepted = disk_space::accepts_snapshot(&node.services().ctx, GroupId(1));
            assert_eq!(accepted, accepts_channel);
            // A `SnapshotBegin`: the group, and the vote of a leader that this node does not know.
            let begin = wire::encode(&(DIRECTORY.0, (99_u64, 2_u64, true)));
            assert!(answer::<Begin>(node.services(), 2, begin).await.is_ok());
            // Stop before the data directory is removed, which would look like a disk failure.
            node.stop().await;
        }
    }
}
