//! A channel that cannot be read keeps no other channel out of a backup, a user's export or a user's deletion.

use std::fs;

use accord_jepsen::{ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::{Value, json};

use super::restoring::{moment, texts};
use super::{Backups, overview, time_text, unused_cluster};
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::damage::{fill, flip_while_stopped, prevent_restart, wait_healthy};
use crate::erasure::{delete, path_of, text, wait_for_files};
use crate::support::{SOON, options, own_cluster, run, started};

/// Takes a backup that must lack exactly these channels.
async fn create_without(cluster: &Cluster, backups: &Backups, flags: &str, lost: &[&ChannelRef]) {
    let line = format!("create --json --timeout 2s{flags}");
    let output = backups.run(cluster, &line).await;
    for channel in lost {
        assert_ends(&output, 3, &channel.channel);
    }
    let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(summary["unreadable_channels"], lost.len(), "{output:?}");
}

async fn restored_texts(backups: &Backups, flags: &[&str], channels: &[&ChannelRef]) -> Value {
    let (restored, mut all) = (backups.restored(1, flags).await, Vec::new());
    for channel in channels {
        all.push(texts(&restored.api(1), channel).await);
    }
    json!(all)
}

/// Creates channels until one has its only replica on `node`.
async fn channel_on(cluster: &Cluster, node: u64) -> ChannelRef {
    let api = cluster.api(1);
    let created = wait_until("a channel on the node", SOON, || async {
        let channel = api.new_channel().await.unwrap();
        let replicas = api.channel_view(&channel.channel).await.unwrap().replicas;
        let is_there = replicas == [node];
        is_there.then_some(channel).ok_or(format!("{replicas:?}"))
    });
    created.await.unwrap()
}

/// Stops node 3, and waits until the directory has a leader without it.
async fn lose_node(cluster: &Cluster) {
    cluster.stop(3, SOON).await.unwrap();
    let elected = wait_until("a leader", SOON, || async {
        let servers = cluster.api(1).servers().await;
        servers.map_err(|error| error.to_string())
    });
    elected.await.unwrap();
}

async fn cluster_without_copies() -> Cluster {
    let options = ClusterOptions {
        replication: 1,
        ..options(3)
    };
    started(options).await
}

#[test]
fn a_channel_without_a_majority_comes_from_the_last_backup_that_has_it() {
    run(300, async {
        let (cluster, backups) = (cluster_without_copies().await, Backups::new());
        let (kept, lost) = (channel_on(&cluster, 1).await, channel_on(&cluster, 3).await);
        let (api, both) = (cluster.api(1), [&kept, &lost]);
        for message in ["1", "2"] {
            for channel in both {
                api.post(channel, "ann", message).await.unwrap();
            }
            backups.create(&cluster).await;
        }
        let last_backup = overview(&cluster).await["last_backup"].clone();
        api.post(&lost, "ann", "unseen").await.unwrap();
        lose_node(&cluster).await;
        api.post(&kept, "ann", "3").await.unwrap();
        let time = time_text(moment(&cluster).await);
        create_without(&cluster, &backups, "", &[&lost]).await;
        assert_eq!(overview(&cluster).await["last_backup"], last_backup);

        let listed = backups.json(&cluster, "list").await;
        assert_eq!(listed["backups"][2]["unreadable_channels"], 1);
        let excepted = &listed["partly_restorable"][0]["except_channels"];
        assert_eq!(excepted[0]["id"], lost.channel);
        let refused = backups.restore(&unused_cluster(1), 1, &["--at", &time]);
        assert_ends(&refused, 2, "known only as of backup 2");
        let expected = json!([["1", "2", "3"], ["1", "2"]]);
        for flags in [&["--at", &time, "--nearest-earlier"][..], &[]] {
            assert_eq!(restored_texts(&backups, flags, &both).await, expected);
        }

        // Backup 4 starts a chain without the channel.
        create_without(&cluster, &backups, " --full", &[&lost]).await;
        let pruned = stdout(backups.run(&cluster, "prune --keep 1").await);
        assert!(
            pruned.starts_with("Deleted 1 backup, and kept 3."),
            "{pruned}"
        );
        assert!(pruned.contains(&lost.channel), "{pruned}");
        assert_eq!(fs::read_dir(backups.path()).unwrap().count(), 6);
        let verified = backups.json(&cluster, "verify").await;
        assert_eq!(verified["incomplete"], json!([4]));
        let named = backups.restore(&unused_cluster(1), 1, &[]);
        assert_ends(&named, 0, "known only as of backup 2");
        assert_eq!(restored_texts(&backups, &[], &both).await, expected);
        let in_hole = backups.restore(&unused_cluster(1), 1, &["--at", &time]);
        assert_ends(&in_hole, 2, "no backup can restore");

        cluster.restart(3).await.unwrap();
        let complete = backups.create(&cluster).await;
        assert_eq!(complete["full"], false);
        let expected = json!([["1", "2", "3"], ["1", "2", "unseen"]]);
        assert_eq!(restored_texts(&backups, &[], &both).await, expected);
        backups.json(&cluster, "create --full").await;
        let pruned = backups.json(&cluster, "prune --keep 1").await;
        assert_eq!(pruned["kept"], json!([6]));
    });
}

#[test]
fn a_restore_refuses_a_channel_that_no_backup_has() {
    run(180, async {
        let (cluster, backups) = (cluster_without_copies().await, Backups::new());
        backups.create(&cluster).await;
        let (kept, lost) = (channel_on(&cluster, 1).await, channel_on(&cluster, 3).await);
        for channel in [&kept, &lost] {
            cluster.api(1).post(channel, "ann", "1").await.unwrap();
        }
        lose_node(&cluster).await;
        create_without(&cluster, &backups, " --full", &[&lost]).await;
        let refused = backups.restore(&unused_cluster(1), 1, &[]);
        assert_ends(&refused, 2, "1 channel with no earlier state");
        let accepted = restored_texts(&backups, &["--nearest-earlier"], &[&kept, &lost]).await;
        assert_eq!(accepted, json!([["1"], []]));
        // It is the last one that can be restored as it is.
        let pruned = backups.json(&cluster, "prune --keep 1").await;
        assert_eq!(pruned["kept_for_unreadable"], json!([1]));
    });
}

#[test]
fn a_damaged_channel_is_named_and_stops_nothing_else() {
    run(300, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        let (lost, kept) = (&filled[0].channel, &filled[1].channel);
        flip_while_stopped(&cluster, 1, &filled[0].messages[15]).await;
        for user in ["bob", "eve"] {
            api.post(kept, user, &text(user)).await.unwrap();
        }
        create_without(&cluster, &backups, "", &[lost]).await;

        let typed = async |line: &str| {
            let words: Vec<_> = line.split(' ').collect();
            finish(&mut accord(&cluster, &words), "").await
        };
        let exported = typed("user export bob --timeout 1s").await;
        assert_ends(&exported, 3, &lost.channel);
        assert!(String::from_utf8_lossy(&exported.stdout).contains(&text("bob")));

        for user in ["bob", "eve"] {
            stdout(typed(&format!("user delete {user} --yes")).await);
        }
        wait_for_files(&cluster, 1, &["bob", "eve"], false).await;
        let status = stdout(typed("user delete bob --status").await);
        assert!(status.starts_with("Deleting: scanned 1 of 2"), "{status}");
        assert!(status.contains(&lost.channel), "{status}");

        // The counts of a queued deletion are only in memory, and would not survive the repair (docs/adr/0057).
        let allow_restart = prevent_restart(&cluster, 1);
        delete(&api, &path_of(lost)).await;
        while !stdout(typed("user delete eve --status").await).starts_with("Deleted") {}
        allow_restart();
        wait_healthy(&cluster, &api).await;
        let finished = stdout(typed("user delete eve --status --wait").await);
        assert!(finished.starts_with("Deleted and erased 1 message,"));
        backups.create(&cluster).await;
        let restored = backups.restored(1, &[]).await;
        assert_eq!(texts(&restored.api(1), kept).await, texts(&api, kept).await);
    });
}
