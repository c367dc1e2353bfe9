//! Tests of request handlers that need a running node.

use std::net::Ipv4Addr;
use std::sync::Arc;

use accord_consensus::wire;
use accord_machine::DIRECTORY;
use accord_storage::GroupId;

use crate::api::Hibernation;
use crate::api::NoClients;
use crate::api::NoExecutor;
use crate::api::NodeOptions;
use crate::api::NodeRecord;
use crate::api::SnapshotPolicy;
use crate::api::Timing;
use crate::api::memory::Memory;
use crate::groups::disk_space;
use crate::groups::serve::snapshot::begin;
use crate::node::Node;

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
        scrub_interval: std::time::Duration::from_secs(86_400),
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
        let body = wire::encode(&(DIRECTORY.0, (99_u64, 2_u64, true)));
        assert!(begin(Arc::clone(node.groups()), 2, body).await.is_ok());
        // Stop before the data directory is removed, which would look like a disk failure.
        node.stop().await;
    }
}
