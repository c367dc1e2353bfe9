//! Disks are lost in a cluster that has changed, or while a replica moves.

use std::fs;

use accord_jepsen::{
    ChannelRef, Cluster, Consistency, Message, Rng, post_until_acknowledged, wait_until,
};
use serde_json::json;

use super::{bootstrap, change, exit_code, join, list_only, logged, machines, settled};
use crate::rejoin::{assert_rejoined, said, wait_equal};
use crate::support::{SOON, run};

/// Enough history that its copy takes some seconds at 1 MiB/s.
pub(super) const LONG_MESSAGES: usize = 400;
const LONG_BYTES: usize = 16_000;

#[test]
fn the_first_node_stops_if_it_starts_a_second_cluster() {
    run(180, async {
        let (cluster, channel) = one_replica_on_three_nodes(1).await;
        replicate(&cluster).await;
        settled(&cluster.api(2), &[1, 2, 3]).await;
        logged(&cluster, 1, "file lists no other node").await;
        lose_disk(&cluster, 1);
        for _ in 0..2 {
            cluster.start_node(1).unwrap();
            assert_ne!(exit_code(&cluster, 1).await, Some(0));
        }
        logged(&cluster, 1, "belongs to the running cluster of node").await;
        cluster.update_config(1).unwrap();
        list_only(&cluster, 1, &[1, 2]);
        rejoin(&cluster, &[1]).await;
        assert_eq!(continued(&cluster, &channel).await.len(), 2);
    });
}

#[test]
fn a_partial_copy_is_the_source_of_a_recovery() {
    run(300, async {
        let (cluster, channel) = one_replica_on_three_nodes(LONG_MESSAGES).await;
        let before = begin_copy(&cluster, &channel).await;
        cluster.kill(2).unwrap();
        lose_disk(&cluster, 1);
        lose_disk(&cluster, 3);
        recover(&cluster, 2, &["--yes"]);
        cluster.start_node(2).unwrap();
        cluster.update_config(1).unwrap();
        cluster.update_config(3).unwrap();
        rejoin(&cluster, &[1, 3]).await;
        let mut kept = continued(&cluster, &channel).await;
        kept.pop();
        assert!(before.starts_with(&kept));
    });
}

#[test]
fn a_channel_whose_only_voter_is_lost_during_a_copy_is_repaired() {
    run(300, async {
        let (cluster, channel) = one_replica_on_three_nodes(LONG_MESSAGES).await;
        begin_copy(&cluster, &channel).await;
        lose_disk(&cluster, 1);
        cluster.update_config(1).unwrap();
        assert_rejoined(&cluster, 1);
        cluster.start_node(1).unwrap();
        logged(&cluster, 1, "accord recover --channels").await;
        cluster.stop(1, SOON).await.unwrap();
        recover(&cluster, 1, &["--channels", "--yes"]);
        cluster.start_node(1).unwrap();
        assert_eq!(continued(&cluster, &channel).await.len(), 1);
    });
}

/// Grows a cluster from one node, which alone holds a channel with so many long messages.
pub(super) async fn one_replica_on_three_nodes(messages: usize) -> (Cluster, ChannelRef) {
    let mut options = machines(3, 1, 200);
    let throttle = ("ACCORD_MOVE_MB_PER_SECOND".to_owned(), "1".to_owned());
    options.environment.push(throttle);
    let cluster = bootstrap(options, 1).await;
    let (api, mut rng) = (cluster.api(1), Rng::new(1));
    let channel = api.new_channel().await.unwrap();
    for _ in 0..messages {
        let words = (0..LONG_BYTES / 16).map(|_| format!("{:016x}", rng.next_u64()));
        let text: String = words.collect();
        api.post(&channel, "ann", &text).await.unwrap();
    }
    join(&cluster, 2).await;
    join(&cluster, 3).await;
    (cluster, channel)
}

async fn replicate(cluster: &Cluster) {
    let body = json!({ "replicas": 3 });
    change(&cluster.api(2), "PUT", "/replication", body, 202).await;
}

/// Returns the channel's messages, once their copy to the other nodes is in progress.
pub(super) async fn begin_copy(cluster: &Cluster, channel: &ChannelRef) -> Vec<Message> {
    let api = cluster.api(1);
    let before = api.read_all(channel, Consistency::Linearizable).await;
    replicate(cluster).await;
    let copying = wait_until("a copy in progress", SOON, || async {
        let moves = api.get("/api/cluster/moves").await.unwrap();
        let left = moves.json::<serde_json::Value>().unwrap()["moves"][0]["bytes_left"].as_u64();
        left.filter(|left| *left > 0).ok_or(moves.text().to_owned())
    });
    copying.await.unwrap();
    before.unwrap()
}

fn lose_disk(cluster: &Cluster, node: u64) {
    cluster.kill(node).unwrap();
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
}

fn recover(cluster: &Cluster, node: u64, flags: &[&str]) {
    let output = cluster.run_command(node, "recover", flags).unwrap();
    assert!(output.status.success(), "{}", said(&output));
}

async fn rejoin(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        assert_rejoined(cluster, *node);
        cluster.start_node(*node).unwrap();
    }
    cluster.wait_all_ready().await.unwrap();
}

/// Waits for the move to finish, posts a message, and returns all messages once the three replicas are equal.
async fn continued(cluster: &Cluster, channel: &ChannelRef) -> Vec<Message> {
    let api = [cluster.api(2)];
    settled(&api[0], &[1, 2, 3]).await;
    let posted = post_until_acknowledged(&api, channel, "ann", "after", "after", SOON).await;
    wait_equal(cluster, channel).await;
    let all = api[0].read_all(channel, Consistency::Linearizable).await;
    let all = all.unwrap();
    assert_eq!(all.last(), Some(&posted.unwrap()));
    all
}
