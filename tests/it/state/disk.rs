//! Overwritten values leave the disk.

use accord_jepsen::{ClusterOptions, RaftOptions};
use serde_json::json;

use super::{transact, values};
use crate::changes::{call, get};
use crate::erasure::{request_erasure, text, wait_erased, wait_for_files};
use crate::logical_hash::agreed_hashes;
use crate::support::{options, own_cluster, run, started};

#[test]
fn erasure_removes_old_and_rejected_values_and_a_lagging_replica_gets_the_rest() {
    run(180, async {
        let raft = RaftOptions {
            snapshot_after_entries: Some(20),
            snapshot_keep_entries: Some(5),
            ..RaftOptions::default()
        };
        let cluster = started(ClusterOptions { raft, ..options(3) }).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let message = json!({"username": "ada", "message": text("message")});
        transact(
            &api,
            &channel,
            json!({"set": {"a": text("old"), "b": text("deleted")}, "message": message}),
        )
        .await;
        agreed_hashes(&cluster, &channel, 1).await;
        cluster.kill(3).unwrap();
        let rejected = json!({"if": {"a": null}, "set": {"a": text("rejected")}});
        assert_eq!(
            call(&api, &channel, "POST", "state", rejected).await.status,
            412
        );
        transact(
            &api,
            &channel,
            json!({"set": {"a": text("current")}, "delete": ["b"]}),
        )
        .await;
        for _ in 0..50 {
            transact(&api, &channel, json!({"add": {"n": 1}})).await;
        }
        request_erasure(&api).await;
        wait_erased(&api, 2).await;
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        agreed_hashes(&cluster, &channel, 1).await;
        request_erasure(&api).await;
        wait_erased(&api, 3).await;
        for node in cluster.ids() {
            wait_for_files(&cluster, node, &["old", "deleted", "rejected"], false).await;
            wait_for_files(&cluster, node, &["current", "message"], true).await;
        }
        let copy = get(&cluster.api(3), &channel, "state?consistency=stale").await;
        assert_eq!(copy["values"]["n"]["value"], 50);
    });
}

#[test]
fn many_overwritten_values_are_erased_without_a_request() {
    run(180, async {
        let cluster = own_cluster(1).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        transact(&api, &channel, json!({"set": {"a": text("first")}})).await;
        wait_for_files(&cluster, 1, &["first"], true).await;
        let value = "x".repeat(60_000);
        for _ in 0..600 {
            transact(&api, &channel, json!({"set": {"a": value}})).await;
        }
        wait_for_files(&cluster, 1, &["first"], false).await;
        assert_eq!(values(&api, &channel).await["a"], value);
    });
}
