//! Tests of request handlers that need a running node.

use std::net::Ipv4Addr;
use std::sync::Arc;

use accord_consensus::wire;
use accord_machine::DIRECTORY;
use accord_machine::directory::rules::Change;
use accord_machine::directory::rules::Scope;
use accord_machine::names::AgentName;
use accord_machine::names::ChannelName;
use accord_machine::names::MessageBody;
use accord_machine::names::ServerName;
use accord_machine::names::Username;
use accord_storage::GroupId;
use uuid::Uuid;

use crate::api::AgentCall;
use crate::api::Consistency;
use crate::api::Draft;
use crate::api::Hibernation;
use crate::api::JobState;
use crate::api::JobsOf;
use crate::api::NoClients;
use crate::api::NoExecutor;
use crate::api::NodeOptions;
use crate::api::NodeRecord;
use crate::api::SnapshotPolicy;
use crate::api::Timing;
use crate::api::memory::Memory;
use crate::controllers::agenda::cancel;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_that_arrives_after_the_end_of_its_ban_spares_new_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, 0).await;
    while node.ready().is_err() {
        accord_runtime::pause(super::POLL_INTERVAL).await;
    }
    let server = node.create_server(ServerName::parse("team").unwrap(), None);
    let server = server.await.unwrap().id;
    let name = ChannelName::parse("general").unwrap();
    let channel = node.create_channel(Uuid::from_bytes(server), name, None);
    let channel = Arc::new(channel.await.unwrap());
    let user = Username::parse("ada").unwrap();
    for scope in [Scope::All, Scope::Server(server), channel.object().scope()] {
        let id = accord_runtime::fresh_id();
        let draft = Draft {
            id,
            username: user.clone(),
            body: MessageBody::parse("/bot", 4).unwrap(),
            key: None,
            expected_head: None,
            reply_to: None,
            call: Some(AgentCall {
                agent: AgentName::parse("bot").unwrap(),
                attempts_max: 1,
                is_external: true,
            }),
            extras: None,
        };
        node.post(&channel, draft).await.unwrap();
        let state = async || {
            let job = node.job(&channel, id, Consistency::Linearizable).await;
            job.unwrap().unwrap().state
        };
        let ban = |is_banned| node.change_rule(&user, scope, Change::Ban(is_banned));
        assert_eq!(state().await, JobState::Pending);
        for (is_banned, expected) in [(false, JobState::Pending), (true, JobState::Cancelled)] {
            ban(is_banned).await.unwrap();
            let (name, of) = ("ada".to_owned(), JobsOf::AgentOrUser);
            let selection = cancel::Selection { scope, name, of };
            cancel::serve(Arc::clone(node.groups()), 1, selection)
                .await
                .unwrap();
            assert_eq!(state().await, expected, "{scope:?}");
        }
        ban(false).await.unwrap();
    }
    node.stop().await;
}
