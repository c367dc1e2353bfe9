//! A new era ends all leases, and their work continues long before their deadlines.

use accord_jepsen::{Api, Cluster, wait_until};
use serde_json::json;

use super::stage::Room;
use super::workers::{HOUR_MS, Held, room_with_bot};
use crate::backup::Backups;
use crate::rejoin::wait_log;
use crate::repairs::{assert_done, cluster_of, lose_disks, rejoin_and_start};
use crate::subscriptions::{Worker, in_server, receipts};
use crate::support::{SOON, own_cluster, run};

/// Returns a channel, the path of its agent, and a job whose checkpoint node 1 has applied.
async fn leased_job(cluster: &Cluster) -> (Room, String, Held) {
    let (room, agent) = room_with_bot(cluster, json!({})).await;
    room.post(&["/bot refund"]).await;
    let held = Held::claim(&room.api, &agent, HOUR_MS).await;
    held.act(&room.api, "heartbeat", json!({ "checkpoint": 7 }))
        .await;
    let read = format!("{}?consistency=linearizable", held.path);
    assert_eq!(room.api.get(&read).await.unwrap().status, 200);
    (room, agent, held)
}

async fn assert_retried(api: &Api, agent: &str, old: &Held) {
    let new = Held::claim(api, agent, HOUR_MS).await;
    assert_eq!([&new.job["attempt"], &new.job["checkpoint"]], [2, 7]);
    old.assert_lost(api).await;
    // The new lease must outlast a whole pass.
    let name = r#"accord_controller_steps_total{controller="dead-leases"}"#;
    let before = api.metric(name).await.unwrap();
    let passed = wait_until("a pass", SOON * 2, || async {
        let steps = api.metric(name).await.unwrap() - before;
        (steps >= 2.0).then_some(()).ok_or(steps.to_string())
    });
    passed.await.unwrap();
    new.act(api, "complete", json!({ "message": "done" })).await;
}

#[test]
fn a_restore_retries_a_leased_job() {
    run(180, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let (_, agent, held) = leased_job(&cluster).await;
        backups.json(&cluster, "create").await;
        let restored = backups.restored(1, &[]).await;
        let api = restored.api(1);
        let resumed = api.send("POST", "/api/cluster/resume", &[], "").await;
        assert!(resumed.unwrap().status < 300);
        assert_retried(&api, &agent, &held).await;
    });
}

#[test]
fn a_recovery_retries_a_leased_job() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (_, agent, held) = leased_job(&cluster).await;
        // A kill could lose the checkpoint, which only the other two nodes may have written yet.
        cluster.stop(1, SOON).await.unwrap();
        lose_disks(&cluster, &[2, 3]);
        assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
        cluster.start_node(1).unwrap();
        rejoin_and_start(&cluster, &[2, 3]);
        cluster.wait_all_ready().await.unwrap();
        assert_retried(&cluster.api(1), &agent, &held).await;
    });
}

#[test]
fn a_channel_repair_retries_a_leased_job_and_a_refused_batch() {
    run(300, async {
        let cluster = cluster_of(5, 3).await;
        let (Room { api, channel }, agent, held) = leased_job(&cluster).await;
        let path = in_server(&channel, "index");
        let worker = Worker::create(&api, &path, json!({ "from": "start" })).await;
        let batches = worker.pull(json!({})).await;
        lose_disks(&cluster, &[2, 3]);
        rejoin_and_start(&cluster, &[2, 3]);
        for node in [2, 3] {
            wait_log(&cluster, node, "accord recover --channels").await;
        }
        cluster.stop(2, SOON).await.unwrap();
        let repaired = cluster.run_command(2, "recover", &["--channels", "--yes"]);
        assert_done(&repaired.unwrap());
        cluster.start_node(2).unwrap();
        cluster.wait_all_ready().await.unwrap();
        assert_retried(&api, &agent, &held).await;
        worker
            .refused(("POST", "/ack"), receipts(&batches), 409, "receipt-expired")
            .await;
        worker.ack(&worker.pull(json!({})).await).await;
    });
}
