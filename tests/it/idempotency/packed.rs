//! Keys in every place where a replica keeps them (docs/adr/0046): in memory, in the index rows, and in the single
//! rows of an earlier feature level.

use std::ops::Range;

use serde_json::json;

use accord_jepsen::{
    Api, ChannelRef, Cluster, ClusterOptions, ConnectOptions, RaftOptions, post_until_acknowledged,
    wait_until,
};

use crate::formats::{LEVEL_5, start_from};
use crate::logical_hash::agreed_hashes;
use crate::support::{SOON, options, rich_with, run, started};

/// More than two spans of the index.
const MESSAGES: u64 = 2_200;
const IN_FLIGHT: u64 = 20;

/// Posts the messages with these numbers as their text and key. Each must follow the one before.
async fn post_all(api: &Api, channel: &ChannelRef, numbers: Range<u64>) {
    let options = ConnectOptions::rich("ann").publish_only();
    let (mut socket, _) = rich_with(api, channel, &options).await;
    for first in numbers.clone().step_by(IN_FLIGHT as usize) {
        let window = first..numbers.end.min(first + IN_FLIGHT);
        for number in window.clone() {
            let text = number.to_string();
            let mut frame = json!({"type": "send", "nonce": text, "message": text});
            if number > 1 {
                frame["follows"] = (number - 1).to_string().into();
            }
            socket.send_json(&frame).await.unwrap();
        }
        for number in window {
            assert_eq!(socket.ack().await.unwrap().seq, number);
        }
    }
}

/// Repeats some of the keys up to `head`. A replica that had lost one would add a message, and its hash would differ.
async fn assert_remembered(cluster: &Cluster, channel: &ChannelRef, head: u64) {
    let apis = cluster.apis(&cluster.ids());
    for number in (1..head).step_by(199).chain([head]) {
        let text = number.to_string();
        let again = post_until_acknowledged(&apis, channel, "ann", &text, &text, SOON).await;
        assert_eq!(again.unwrap().seq, number);
        let other = apis[0].post_keyed(channel, "ann", "other", &text).await;
        assert_eq!(other.unwrap_err().status(), Some(422));
    }
    agreed_hashes(cluster, channel, head).await;
}

#[test]
fn keys_survive_a_snapshot_and_a_restart() {
    run(240, async {
        let cluster = started(ClusterOptions {
            raft: RaftOptions {
                snapshot_after_entries: Some(50),
                snapshot_keep_entries: Some(10),
                ..RaftOptions::default()
            },
            ..options(3)
        })
        .await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post_all(&cluster.api(1), &channel, 1..100).await;
        let leader = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
        let away = cluster.others(leader)[0];
        cluster.kill(away).unwrap();
        post_all(&cluster.api(leader), &channel, 100..MESSAGES + 1).await;
        cluster.restart(away).await.unwrap();
        assert_remembered(&cluster, &channel, MESSAGES).await;

        for node in cluster.ids() {
            cluster.restart(node).await.unwrap();
        }
        assert_remembered(&cluster, &channel, MESSAGES).await;
    });
}

#[test]
fn keys_from_before_an_upgrade_last_beside_later_ones() {
    run(240, async {
        let cluster = start_from(LEVEL_5).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        post_all(&api, &channel, 1..300).await;
        let finalized = wait_until("the upgrade", SOON, || async {
            let answer = api.send("POST", "/api/cluster/upgrade", &[], "").await;
            let answer = answer.unwrap();
            (answer.status == 200).then_some(()).ok_or(answer.text())
        });
        finalized.await.unwrap();
        post_all(&api, &channel, 300..1_201).await;
        assert_remembered(&cluster, &channel, 1_200).await;
    });
}
