//! A restored cluster has the data of its moment, and works like any other.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::{Value, json};

use super::{Backups, overview, time_text, unused_cluster};
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::erasure::{delete, path_of, post};
use crate::logical_hash::agreed_hashes;
use crate::membership::{join, list_only, machines, overview as overview_of, remove, settled};
use crate::rejoin::assert_rejoined;
use crate::support::{SOON, options, own_cluster, run, started};
use crate::writer::{Writer, assert_kept, fill, read_whole};

pub async fn send(api: &Api, method: &str, target: &str, body: Value) {
    let headers = [("content-type", "application/json")];
    let sent = wait_until(target, SOON, || async {
        let response = api
            .send(method, target, &headers, body.to_string())
            .await
            .unwrap();
        (response.status < 300).then_some(()).ok_or(response.text())
    });
    sent.await.unwrap();
}

async fn era(api: &Api, channel: &ChannelRef) -> String {
    let response = api.get(&channel.messages()).await.unwrap();
    response.header("accord-era").unwrap().to_owned()
}

pub async fn texts(api: &Api, channel: &ChannelRef) -> Vec<String> {
    let all = api.messages(channel, "").await.unwrap();
    all.into_iter().rev().map(|it| it.message).collect()
}

/// Returns a time after all earlier writes and before all later ones.
pub async fn moment(cluster: &Cluster) -> u64 {
    let now = async || overview(cluster).await["timestamp"].as_u64().unwrap();
    let start = now().await;
    let passed = wait_until("some time", SOON, || async {
        (now().await > start + 100)
            .then_some(())
            .ok_or(String::new())
    });
    passed.await.unwrap();
    start + 50
}

#[test]
fn backups_under_load_and_faults_hold_every_earlier_acknowledgement() {
    run(300, async {
        let cluster = started(ClusterOptions {
            replication: 3,
            ..options(4)
        })
        .await;
        let (api, backups) = (cluster.api(2), Backups::new());
        let channels = api.new_channels("busy", 4).await.unwrap();
        let start = |channel| Writer::start(cluster.apis(&cluster.ids()), channel, "ann");
        let writers: Vec<Writer> = channels.iter().map(start).collect();
        let back_up = async || {
            for writer in &writers {
                writer.wait_more(20, SOON).await;
            }
            let acknowledged: Vec<u64> = writers.iter().map(Writer::last_seq).collect();
            (
                backups.create(&cluster).await["backup"].to_string(),
                acknowledged,
            )
        };
        let mut taken = vec![back_up().await];
        cluster.kill(1).unwrap();
        taken.push(back_up().await);
        cluster.restart(1).await.unwrap();
        for replicas in [2, 4] {
            send(
                &api,
                "PUT",
                "/api/cluster/replication",
                json!({ "replicas": replicas }),
            )
            .await;
            taken.push(back_up().await);
        }
        let mut whole = Vec::new();
        for (writer, channel) in writers.into_iter().zip(&channels) {
            let acknowledged = writer.finish().await;
            whole.push(read_whole(&api, channel).await);
            assert_kept(&whole[whole.len() - 1], &acknowledged);
        }
        for (backup, acknowledged) in taken {
            let restored = backups.restored(1, &["--backup", &backup]).await;
            for ((channel, whole), seq) in channels.iter().zip(&whole).zip(acknowledged) {
                let found = read_whole(&restored.api(1), channel).await;
                assert!(
                    whole.starts_with(&found) && found.len() as u64 >= seq,
                    "backup {backup}"
                );
            }
        }

        backups.create(&cluster).await;
        let restored = backups.restored(3, &[]).await;
        stdout(finish(&mut accord(&cluster, &["cluster", "moves", "--wait"]), "").await);
        for (channel, whole) in channels.iter().zip(&whole) {
            let head = whole.len() as u64;
            let hashes = agreed_hashes(&restored, channel, head).await;
            assert_eq!(hashes.1, agreed_hashes(&cluster, channel, head).await.1);
            assert_ne!(
                era(&restored.api(1), channel).await,
                era(&api, channel).await
            );
        }
        check_repair(&restored, &channels[0]).await;
    });
}

/// The restored cluster continues without a node, and copies a channel to that node's new disk.
async fn check_repair(cluster: &Cluster, channel: &ChannelRef) {
    cluster.kill(1).unwrap();
    fill(&cluster.apis(&[2, 3]), channel, "restored", 5).await;
    let created = cluster.api(2).new_channel().await.unwrap();
    fill(&cluster.apis(&[2, 3]), &created, "new", 1).await;
    assert_rejoined(cluster, 1);
    cluster.start_node(1).unwrap();
    cluster.wait_all_ready().await.unwrap();
    let head = read_whole(&cluster.api(2), channel).await.len() as u64;
    agreed_hashes(cluster, channel, head).await;
}

#[test]
fn a_restore_to_a_time_undoes_what_came_later() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (api, backups) = (cluster.api(1), Backups::new());
        let (kept, doomed) = (
            api.new_channel().await.unwrap(),
            api.new_channel().await.unwrap(),
        );
        let first = post(&api, &kept, json!({ "message": "first" })).await;
        api.post(&doomed, "ann", "backed up").await.unwrap();
        let unused = api.new_channel().await.unwrap();
        let too_early = moment(&cluster).await;
        backups.create(&cluster).await;

        let young = api.new_channel().await.unwrap();
        for channel in [&kept, &young, &unused] {
            api.post(channel, "ann", "before").await.unwrap();
        }
        let hashes = agreed_hashes(&cluster, &kept, 2).await;
        let time = moment(&cluster).await;
        delete(&api, &first).await;
        for channel in [&doomed, &unused] {
            delete(&api, &path_of(channel)).await;
        }
        let later = api.new_channel().await.unwrap();
        for channel in [&kept, &young, &later] {
            api.post(channel, "ann", "after").await.unwrap();
        }
        // A full backup also continues the restorable time.
        let last = backups.json(&cluster, "create --full").await;
        let listed = backups.json(&cluster, "list").await;
        let (from, to) = (
            &listed["backups"][0]["ended"],
            last["began"].as_u64().unwrap(),
        );
        assert_eq!(listed["restorable"], json!([{ "from": from, "to": to }]));

        let new = unused_cluster(1);
        assert_ends(
            &backups.restore(&new, 1, &["--at", &time_text(too_early)]),
            2,
            "--backup 1",
        );
        assert_ends(
            &backups.restore(&new, 1, &["--at", &time_text(to + 60_000)]),
            2,
            "--backup 2",
        );
        assert_ends(
            &backups.restore(&new, 1, &["--at", "2026-01-01T12:00:00"]),
            2,
            "a zone",
        );
        let output = backups.restore(&new, 1, &["--at", &time_text(time)]);
        assert_ends(&output, 0, "2 channels had been deleted");
        assert!(stdout(output).contains("deletions and revocations"));

        let restored = backups.restored(3, &["--at", &time_text(time)]).await;
        let api = restored.api(2);
        assert_eq!(agreed_hashes(&restored, &kept, 2).await.1, hashes.1);
        assert_eq!(texts(&api, &kept).await, ["first", "before"]);
        assert_eq!(texts(&api, &young).await, ["before"]);
        assert_eq!(texts(&api, &doomed).await, ["backed up"]);
        assert_eq!(api.get(&later.messages()).await.unwrap().status, 404);
        assert_eq!(api.post(&kept, "ann", "again").await.unwrap().seq, 3);
    });
}

#[test]
fn schedules_and_retention_wait_for_the_resume() {
    run(180, async {
        let cluster = own_cluster(1).await;
        let (api, backups) = (cluster.api(1), Backups::new());
        let channel = api.new_channel().await.unwrap();
        let now = api.post(&channel, "ann", "old").await.unwrap().timestamp;
        api.post(&channel, "ann", "newer").await.unwrap();
        backups.create(&cluster).await;
        // The original is paused too, so that it cannot do the work before its backup.
        let paused = backups.restored(1, &[]).await;
        let (api, backups) = (paused.api(1), Backups::new());
        send(
            &api,
            "PATCH",
            &path_of(&channel),
            json!({ "retention": { "max_messages": 1 } }),
        )
        .await;
        let due = moment(&paused).await.max(now) + 1_000;
        let later = json!({ "username": "ann", "message": "scheduled", "deliver_at": due });
        send(&api, "POST", &channel.messages(), later).await;
        backups.create(&paused).await;

        let restored = backups.restored(3, &[]).await;
        let overdue = wait_until("the work to be overdue", SOON, || async {
            let view = overview(&restored).await;
            let is_overdue = view["timestamp"].as_u64() > Some(due + 3_000);
            is_overdue
                .then(|| view["problems"].to_string())
                .ok_or(String::new())
        });
        assert!(overdue.await.unwrap().contains("accord cluster resume"));
        assert_eq!(texts(&restored.api(1), &channel).await, ["old", "newer"]);

        stdout(finish(&mut accord(&restored, &["cluster", "resume"]), "").await);
        let done = wait_until("the schedule and the trim", SOON, || async {
            let found = texts(&restored.api(1), &channel).await;
            (found == ["scheduled"])
                .then_some(())
                .ok_or(format!("{found:?}"))
        });
        done.await.unwrap();
        assert!(
            !overview(&restored).await["problems"]
                .to_string()
                .contains("resume")
        );
    });
}

#[test]
fn nodes_that_were_restored_differently_refuse_each_other() {
    run(180, async {
        let cluster = own_cluster(1).await;
        let (api, backups) = (cluster.api(1), Backups::new());
        let channel = api.new_channel().await.unwrap();
        for message in ["one", "two"] {
            api.post(&channel, "ann", message).await.unwrap();
            backups.create(&cluster).await;
        }
        let new = unused_cluster(3);
        for (node, backup) in [(1, "1"), (2, "1"), (3, "2")] {
            stdout(backups.restore(&new, node, &["--backup", backup]));
            new.start_node(node).unwrap();
        }
        waits_because(&new, 1, "The data of node 3 is not from this restore").await;
        waits_because(&new, 3, "is not from this restore").await;

        restore_again(&backups, &new, 3);
        new.wait_all_ready().await.unwrap();
        assert_eq!(texts(&new.api(3), &channel).await, ["one"]);
    });
}

async fn waits_because(cluster: &Cluster, node: u64, reason: &str) {
    let waiting = wait_until(reason, SOON, || async {
        let answer = cluster.api(node).get("/readyz").await;
        let text = answer.map_err(|error| error.to_string())?.text();
        text.contains(reason).then_some(()).ok_or(text)
    });
    waiting.await.unwrap();
}

/// Replaces a running node's data with the first backup.
fn restore_again(backups: &Backups, cluster: &Cluster, node: u64) {
    cluster.kill(node).unwrap();
    std::fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    stdout(backups.restore(cluster, node, &["--backup", "1"]));
    cluster.start_node(node).unwrap();
}

#[test]
fn a_restore_in_place_serves_after_its_last_node_and_never_shares_an_era() {
    run(240, async {
        let (cluster, backups) = (own_cluster(3).await, Backups::new());
        let channel = cluster.api(1).new_channel().await.unwrap();
        cluster.api(1).post(&channel, "ann", "kept").await.unwrap();
        backups.create(&cluster).await;
        let mut eras = vec![era(&cluster.api(1), &channel).await];
        for _ in 0..2 {
            restore_again(&backups, &cluster, 1);
            fill(&cluster.apis(&[2, 3]), &channel, "undone", 1).await;
            restore_again(&backups, &cluster, 2);
            waits_because(&cluster, 2, "The data of node 3 is not from this restore").await;
            restore_again(&backups, &cluster, 3);
            cluster.wait_all_ready().await.unwrap();
            assert_eq!(texts(&cluster.api(1), &channel).await, ["kept"]);
            let new = era(&cluster.api(1), &channel).await;
            assert_eq!(era(&cluster.api(3), &channel).await, new);
            assert!(!eras.contains(&new), "{eras:?}");
            eras.push(new);
        }

        // Node 3 lacks a message, so it must not form a majority with a node that is restored once more.
        cluster.kill(3).unwrap();
        fill(&cluster.apis(&[1, 2]), &channel, "acknowledged", 1).await;
        let whole = read_whole(&cluster.api(2), &channel).await;
        cluster.kill(2).unwrap();
        restore_again(&backups, &cluster, 1);
        cluster.start_node(3).unwrap();
        waits_because(&cluster, 1, "run `accord rejoin`").await;
        waits_because(&cluster, 3, "no majority").await;
        cluster.kill(1).unwrap();
        cluster.restart(2).await.unwrap();
        std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
        assert_rejoined(&cluster, 1);
        cluster.restart(1).await.unwrap();
        assert_eq!(read_whole(&cluster.api(1), &channel).await, whole);
    });
}

/// A full backup of three nodes, and an increment with an edit, a reaction and a second message.
const FORMAT_1: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/backup-1.tar.gz"
);

#[test]
fn format_1_restores_whole() {
    run(120, async {
        let backups = Backups::new();
        let mut tar = std::process::Command::new("tar");
        tar.args(["-xzf", FORMAT_1]).current_dir(backups.path());
        assert!(tar.status().unwrap().success());
        let listed = backups.json(&unused_cluster(1), "list").await;
        let end = time_text(listed["restorable"][0]["to"].as_u64().unwrap());
        for (flags, expected) in [
            (["--backup", "1"], &["first"][..]),
            (["--backup", "2"], &["edited", "second"]),
            (["--at", &end], &["edited", "second"]),
        ] {
            let restored = backups.restored(1, &flags).await;
            let api = restored.api(1);
            let server = api.servers().await.unwrap().remove(0).id;
            let channel = api.channels(&server).await.unwrap().remove(0).id;
            assert_eq!(texts(&api, &ChannelRef { server, channel }).await, expected);
        }
    });
}

#[test]
fn a_restored_node_grows_into_a_cluster() {
    run(180, async {
        let (cluster, backups) = (own_cluster(3).await, Backups::new());
        let channel = cluster.api(1).new_channel().await.unwrap();
        cluster.api(1).post(&channel, "ann", "kept").await.unwrap();
        backups.create(&cluster).await;

        let new = Cluster::prepare(machines(2, 1, 200)).unwrap();
        list_only(&new, 1, &[1]);
        stdout(backups.restore(&new, 1, &[]));
        new.start_node(1).unwrap();
        new.wait_ready(1).await.unwrap();
        join(&new, 2).await;
        remove(&new.api(2), 1).await;
        settled(&new.api(2), &[2]).await;
        assert_eq!(texts(&new.api(2), &channel).await, ["kept"]);
        assert!(
            overview_of(&new.api(2)).await["problems"]
                .to_string()
                .contains("resume")
        );
    });
}
