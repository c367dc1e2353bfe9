//! Subscriptions beside hibernation, failovers, restarts and restores.

use accord_jepsen::{Api, wait_until};
use serde_json::json;

use super::{Worker, receipts, room, summary};
use crate::backup::Backups;
use crate::hibernation::{asleep, sleepy_cluster};
use crate::rejoin::wait_equal;
use crate::support::{SOON, own_cluster, run};

const PATH: &str = "/api/subscriptions/w";

async fn wakes(api: &Api) -> f64 {
    api.metric("accord_groups_woken_total").await.unwrap()
}

#[test]
fn a_sleeping_channel_is_delivered_without_its_leader() {
    run(180, async {
        let cluster = sleepy_cluster(3).await;
        let worker = Worker::create(&cluster.api(1), PATH, json!({})).await;
        let room = room(&cluster.api(1)).await;
        room.post(&["first"]).await;
        let held = worker.pull(json!({})).await;
        room.post(&["last"]).await;
        let leader = room.api.leader_of(&room.channel, SOON).await.unwrap();
        asleep(&cluster.apis(&cluster.ids())).await;
        cluster.kill(leader).unwrap();

        // A receipt outlives the node that issued it.
        let worker = worker.through(&cluster.api(cluster.others(leader)[0]));
        worker.ack(&held).await;
        let mut rest = summary(&worker.pull(json!({})).await[0]);
        rest.retain(|event| event != "message first");
        assert_eq!(rest, ["message last"]);
        assert_eq!(worker.ok("GET", "", json!(null)).await["complete"], false);
    });
}

#[test]
fn a_node_without_a_majority_sends_workers_away() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        Worker::create(&api, PATH, json!({})).await;
        let server = api.create_server("team").await.unwrap().id;
        let agent = format!("/api/servers/{server}/agents/bot");
        Worker::create(&api, &agent, json!({ "kind": "worker" })).await;
        for node in [2, 3] {
            cluster.kill(node).unwrap();
        }
        for path in [format!("{PATH}/pull"), format!("{agent}/claim")] {
            let refused = wait_until(&path, SOON, || async {
                let response = api.send("POST", &path, &[], String::new()).await.unwrap();
                let is_refused = response.status == 503 && response.text().contains("no majority");
                is_refused.then_some(()).ok_or(response.text())
            });
            refused.await.unwrap();
        }
    });
}

#[test]
fn only_the_changed_channels_wake_after_all_nodes_restart() {
    run(240, async {
        let cluster = sleepy_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let worker = Worker::create(&apis[0], PATH, json!({})).await;
        let mut rooms = Vec::new();
        for _ in 0..30 {
            rooms.push(room(&apis[0]).await);
            rooms[rooms.len() - 1].post(&["old"]).await;
        }
        assert_eq!(worker.drain().await.len(), 30);
        for room in &rooms[..3] {
            room.post(&["new"]).await;
        }
        // A start would wake a channel that has hibernated without a slow node.
        for room in &rooms {
            wait_equal(&cluster, &room.channel).await;
        }
        asleep(&apis).await;
        for node in cluster.ids() {
            cluster.stop(node, SOON).await.unwrap();
        }
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        let worker = worker.through(&cluster.api(1));
        worker.wait_behind(3).await;
        assert!(wakes(&cluster.api(1)).await <= 1.0, "only the directory");
        let delivered = worker.drain().await;
        assert_eq!(
            Vec::from_iter(delivered.into_values().flatten()),
            ["message new"; 3]
        );
        for api in cluster.apis(&cluster.ids()) {
            // A channel may fall asleep between its batch and the acknowledgement.
            assert!(wakes(&api).await <= 1.0 + 3.0 * 3.0);
        }
    });
}

#[test]
fn a_restore_brings_a_gap_and_repeats_only_for_a_copy() {
    run(180, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let api = cluster.api(1);
        let copy =
            Worker::create(&api, "/api/subscriptions/copy", json!({ "from": "start" })).await;
        let notifier = Worker::create(&api, PATH, json!({})).await;
        let room = room(&api).await;
        room.post(&["delivered"]).await;
        for worker in [&copy, &notifier] {
            worker.drain().await;
        }
        room.post(&["pending"]).await;
        let held = notifier.pull(json!({})).await;
        backups.json(&cluster, "create").await;
        room.post(&["lost"]).await;

        let restored = backups.restored(1, &[]).await;
        let (api, id) = (restored.api(1), &room.channel.channel);
        let notifier = notifier.through(&api);
        notifier
            .refused(("POST", "/ack"), receipts(&held), 409, "receipt-expired")
            .await;
        let batches = notifier.pull(json!({})).await;
        assert_eq!(summary(&batches[0]), ["gap era", "message pending"]);
        assert_ne!(batches[0]["cluster_era"], held[0]["cluster_era"]);
        notifier.ack(&batches).await;
        assert!(notifier.drain().await.is_empty());
        let again = [
            "gap era",
            "channel_created",
            "message delivered",
            "message pending",
        ];
        assert_eq!(copy.through(&api).drain().await[id], again);
    });
}
