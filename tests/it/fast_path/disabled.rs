//! A node with `fast_path = false` runs every group on openraft, whatever its peers do.

use accord_jepsen::{Cluster, ClusterOptions, RaftOptions};

use super::{NEVER_MS, assert_kept_by_all, open_and_fast};
use crate::support::{SOON, options, run};
use crate::writer::{Writer, fill};

/// The log line of a replica that opens on the fast path.
const OPENED_ON_FAST_PATH: &str = "from=Opening to=FastPath";

/// Starts three nodes, with the fast path disabled on `off`.
async fn cluster(off: &[u64]) -> Cluster {
    let filter = "accord_consensus::engine=debug";
    let cluster = Cluster::prepare(ClusterOptions {
        raft: RaftOptions {
            idle_ms: Some(NEVER_MS),
            ..RaftOptions::default()
        },
        environment: vec![("ACCORD_LOG".to_owned(), filter.to_owned())],
        ..options(3)
    })
    .unwrap();
    for node in cluster.ids() {
        set_fast_path(&cluster, node, !off.contains(&node));
        cluster.start_node(node).unwrap();
    }
    cluster.wait_all_ready().await.unwrap();
    cluster
}

/// Sets the key in the node's own section of its configuration file.
fn set_fast_path(cluster: &Cluster, node: u64, is_on: bool) {
    let path = cluster.config_path(node);
    let text = std::fs::read_to_string(path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("fast_path"));
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    let id = format!("\nid = {node}\n");
    assert!(text.contains(&id), "{text}");
    let text = text.replace(&id, &format!("{id}fast_path = {is_on}\n"));
    std::fs::write(path, text).unwrap();
}

/// Writes to new channels through all nodes, and returns the nodes that then have a replica on the fast path. Each node
/// is the first leader of one of the channels.
async fn nodes_on_fast_path(cluster: &Cluster) -> Vec<u64> {
    let apis = cluster.apis(&cluster.ids());
    for _ in &apis {
        let channel = apis[0].new_channel().await.unwrap();
        fill(&apis, &channel, "new", 6).await;
    }
    let mut nodes = Vec::new();
    for api in &apis {
        let (open, on_fast_path) = open_and_fast(api).await;
        assert!(open > 1.5, "node {} has no open channel", api.node());
        nodes.extend((on_fast_path > 0.5).then_some(api.node()));
    }
    nodes
}

/// Kills the leader of a busy channel, restarts it, and checks that no acknowledged message is lost.
async fn survives_a_leader_kill(cluster: &Cluster) {
    let apis = cluster.apis(&cluster.ids());
    let channel = apis[0].new_channel().await.unwrap();
    let writer = Writer::start(apis.clone(), &channel, "writer");
    writer.wait_more(20, SOON).await;
    let leader = apis[0].leader_of(&channel, SOON).await.unwrap();
    cluster.kill(leader).unwrap();
    writer.wait_more(20, SOON).await;
    cluster.restart(leader).await.unwrap();
    writer.wait_more(20, SOON).await;
    let acked = writer.finish().await;
    assert_kept_by_all(&apis, leader, &channel, &acked).await;
}

#[test]
fn one_node_without_the_fast_path_works_beside_the_others() {
    run(240, async {
        let cluster = cluster(&[3]).await;
        assert_eq!(nodes_on_fast_path(&cluster).await, [1, 2]);
        for _ in cluster.ids() {
            survives_a_leader_kill(&cluster).await;
        }
        assert!(cluster.log(1).contains(OPENED_ON_FAST_PATH));
        assert!(!cluster.log(3).contains(OPENED_ON_FAST_PATH));
        assert!(cluster.log(3).contains("the fast path is disabled"));
    });
}

#[test]
fn a_cluster_without_the_fast_path_survives_the_loss_of_a_leader() {
    run(180, async {
        let cluster = cluster(&[1, 2, 3]).await;
        assert_eq!(nodes_on_fast_path(&cluster).await, [0; 0]);
        survives_a_leader_kill(&cluster).await;
        for node in cluster.ids() {
            assert!(!cluster.log(node).contains(OPENED_ON_FAST_PATH));
        }
    });
}

#[test]
fn a_restart_switches_the_fast_path_off_and_on_under_load() {
    run(240, async {
        let cluster = cluster(&[]).await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let writer = Writer::start(apis.clone(), &channel, "writer");
        writer.wait_more(20, SOON).await;
        let node = apis[0].leader_of(&channel, SOON).await.unwrap();
        for is_on in [false, true] {
            set_fast_path(&cluster, node, is_on);
            cluster.restart(node).await.unwrap();
            writer.wait_more(20, SOON).await;
            assert_eq!(nodes_on_fast_path(&cluster).await.contains(&node), is_on);
        }
        let acked = writer.finish().await;
        assert_kept_by_all(&apis, node, &channel, &acked).await;
    });
}
