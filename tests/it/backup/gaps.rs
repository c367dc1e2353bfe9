//! A channel that cannot reach a time does not take that time from the others.

use std::fs;
use std::process::{Command, Output};

use accord_jepsen::{ChannelRef, Cluster, wait_until};
use serde_json::json;

use super::restoring::{moment, send, texts};
use super::{Backups, time_text, unused_cluster};
use crate::client_commands::{accord, assert_ends, finish, spawn, stdout};
use crate::erasure::{delete, path_of, post, request_erasure, wait_erased};
use crate::support::{SOON, own_cluster, run};

async fn export(
    cluster: &Cluster,
    backups: &Backups,
    channel: &ChannelRef,
    flags: &[&str],
) -> Output {
    let mut command = accord(
        cluster,
        &["export", &channel.server, &channel.channel, "--from"],
    );
    finish(command.arg(backups.path()).args(flags), "").await
}

async fn erase(cluster: &Cluster) {
    request_erasure(&cluster.api(1)).await;
    wait_erased(&cluster.api(1), 1).await;
}

/// Interrupts `accord backup list` while it looks up names.
async fn assert_interrupted_list_leaves_nothing(cluster: &Cluster, backups: &Backups) {
    let temporary = tempfile::tempdir().unwrap();
    let is_empty = || fs::read_dir(temporary.path()).unwrap().next().is_none();
    let mut command = backups.command(cluster, "list");
    let mut list = spawn(command.env("TMPDIR", temporary.path()), "").await;
    while is_empty() && list.try_wait().unwrap().is_none() {}
    if let Some(id) = list.id() {
        Command::new("kill").arg(id.to_string()).status().unwrap();
    }
    list.wait().await.unwrap();
    assert!(is_empty());
}

#[test]
fn only_capped_and_erased_channels_get_an_earlier_state() {
    run(240, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let api = cluster.api(1);
        let channels = api.new_channels("gaps", 3).await.unwrap();
        let [whole, capped, erased] = [0, 1, 2].map(|place| &channels[place]);
        let cap = json!({ "name": "prices", "retention": { "max_messages": 1 } });
        send(&api, "PATCH", &path_of(capped), cap).await;
        for channel in &channels {
            api.post(channel, "ann", "early").await.unwrap();
        }
        erase(&cluster).await;
        backups.create(&cluster).await;
        let secret = post(&api, erased, json!({ "message": "secret" })).await;
        for channel in [whole, capped, capped, capped] {
            api.post(channel, "ann", "in time").await.unwrap();
        }
        let time = time_text(moment(&cluster).await);
        api.post(whole, "ann", "too late").await.unwrap();
        delete(&api, &secret).await;
        let trimmed = wait_until("the trim", SOON, || async {
            let found = texts(&api, capped).await;
            (found.len() == 1).then_some(()).ok_or(format!("{found:?}"))
        });
        trimmed.await.unwrap();
        erase(&cluster).await;
        backups.create(&cluster).await;

        let listed = backups.json(&cluster, "list").await;
        assert_eq!(listed["restorable"], json!([]));
        let except = listed["partly_restorable"][0]["except_channels"]
            .as_array()
            .unwrap();
        let is_listed = |channel: &ChannelRef| except.iter().any(|it| it["id"] == channel.channel);
        assert_eq!([whole, capped, erased].map(is_listed), [false, true, true]);
        assert!(stdout(backups.run(&cluster, "list").await).contains("\"prices\""));
        assert_interrupted_list_leaves_nothing(&cluster, &backups).await;

        let (exact, earlier) = (["--at", &time], ["--at", &time, "--nearest-earlier"]);
        let lines = stdout(export(&cluster, &backups, whole, &exact).await);
        assert!(lines.contains("in time") && !lines.contains("too late"));
        let named = "\"prices\" is known only as of backup 1";
        assert_ends(&export(&cluster, &backups, capped, &exact).await, 2, named);

        let new = unused_cluster(1);
        let refused = backups.restore(&new, 1, &exact);
        for said in [named, "2 channels cannot reach", "--nearest-earlier"] {
            assert_ends(&refused, 2, said);
        }
        assert!(!new.data_dir(1).join("db").exists());
        let restored = backups.restored(3, &earlier).await;
        let api = restored.api(2);
        assert_eq!(texts(&api, whole).await, ["early", "in time"]);
        for channel in [capped, erased] {
            assert_eq!(texts(&api, channel).await, ["early"]);
            assert_eq!(api.post(channel, "ann", "again").await.unwrap().seq, 2);
        }
    });
}

#[test]
fn a_gap_in_the_directory_affects_only_the_channels_that_changed_in_it() {
    run(240, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let api = cluster.api(1);
        let channels = api.new_channels("gaps", 3).await.unwrap();
        let [same, changed, deleted] = [0, 1, 2].map(|place| &channels[place]);
        backups.create(&cluster).await;
        let young = api.new_channel().await.unwrap();
        send(&api, "PATCH", &path_of(changed), json!({ "topic": "new" })).await;
        let server = format!("/api/servers/{}", same.server);
        send(&api, "PATCH", &server, json!({ "name": "renamed" })).await;
        for channel in [same, changed] {
            api.post(channel, "ann", "in time").await.unwrap();
        }
        let time = time_text(moment(&cluster).await);
        api.new_channel().await.unwrap();
        delete(&api, &path_of(deleted)).await;
        erase(&cluster).await;
        backups.json(&cluster, "create --full").await;
        let listed = backups.json(&cluster, "list").await;
        assert_eq!(listed["partly_restorable"][0]["except_directory"], true);

        let (exact, earlier) = (["--at", &time], ["--at", &time, "--nearest-earlier"]);
        for (channel, flags) in [(same, &exact[..]), (changed, &earlier)] {
            assert!(stdout(export(&cluster, &backups, channel, flags).await).contains("in time"));
        }
        let mut of_server = accord(&cluster, &["export", &same.server, "--at", &time, "--from"]);
        let refused = finish(of_server.arg(backups.path()), "").await;
        assert_ends(&refused, 2, "the directory and 1 channel cannot");
        for (channel, said) in [(changed, "its settings"), (&young, "is missing")] {
            assert_ends(&export(&cluster, &backups, channel, &exact).await, 2, said);
        }
        let new = unused_cluster(1);
        assert_ends(
            &backups.restore(&new, 1, &exact),
            2,
            "the directory and 2 channels cannot",
        );
        assert_ends(
            &backups.restore(&new, 1, &earlier),
            0,
            "is missing, because it is newer",
        );
    });
}
