//! Retention, agent jobs and bans across a backup and a restore.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::json;

use super::restoring::{moment, send, texts};
use super::{Backups, overview, time_text};
use crate::agents::stage::Room;
use crate::agents::workers::Held;
use crate::agents::{endpoint, openai, reply_to, with_replies};
use crate::client_commands::{accord, finish, stdout};
use crate::erasure::{delete, path_of, request_erasure, wait_erased};
use crate::logical_hash::agreed_hashes;
use crate::support::{SOON, options, own_cluster, run, started};

fn one_node_with(extra: String) -> ClusterOptions {
    ClusterOptions {
        extra,
        ..options(1)
    }
}

async fn post_all(api: &Api, channel: &ChannelRef, texts: &[&str]) {
    for text in texts {
        api.post(channel, "ann", text).await.unwrap();
    }
}

async fn wait_for_texts(api: &Api, channel: &ChannelRef, expected: &[&str]) {
    let trimmed = wait_until("a trim", SOON, || async {
        let found = texts(api, channel).await;
        let shown = format!("{found:?}");
        (found == expected).then_some(()).ok_or(shown)
    });
    trimmed.await.unwrap();
}

async fn logical_hash(cluster: &Cluster, channel: &ChannelRef, head: u64) -> String {
    agreed_hashes(cluster, channel, head).await.1
}

#[test]
fn retention_runs_between_increments() {
    run(180, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        post_all(&api, &channel, &["1", "2", "3"]).await;
        backups.create(&cluster).await;
        post_all(&api, &channel, &["4"]).await;
        let before = time_text(moment(&cluster).await);
        let mut states = vec![(
            ["--at", &before],
            vec!["1", "2", "3", "4"],
            logical_hash(&cluster, &channel, 4).await,
        )];

        // This trims only messages that the first backup holds.
        let limit = json!({ "retention": { "max_messages": 2 } });
        send(&api, "PATCH", &path_of(&channel), limit).await;
        wait_for_texts(&api, &channel, &["3", "4"]).await;
        assert_eq!(backups.create(&cluster).await["continuous"], true);
        let hash = logical_hash(&cluster, &channel, 4).await;
        states.push((["--backup", "2"], vec!["3", "4"], hash));

        // Messages 5 and 6 leave the log before any backup has read them.
        post_all(&api, &channel, &["5", "6", "7", "8"]).await;
        wait_for_texts(&api, &channel, &["7", "8"]).await;
        request_erasure(&api).await;
        wait_erased(&api, 1).await;
        assert_eq!(backups.create(&cluster).await["continuous"], false);

        // The next increment continues a base that has a floor.
        post_all(&api, &channel, &["9"]).await;
        wait_for_texts(&api, &channel, &["8", "9"]).await;
        assert_eq!(backups.create(&cluster).await["continuous"], true);
        let hash = logical_hash(&cluster, &channel, 9).await;
        states.push((["--backup", "4"], vec!["8", "9"], hash));

        for (flags, expected, hash) in states {
            let restored = backups.restored(1, &flags).await;
            assert_eq!(texts(&restored.api(1), &channel).await, expected);
            let head = expected.last().unwrap().parse().unwrap();
            assert_eq!(logical_hash(&restored, &channel, head).await, hash);
        }
    });
}

#[test]
fn agent_jobs_wait_for_the_resume() {
    run(180, async {
        let (old, new) = (endpoint().await, endpoint().await);
        let with_agent = |url: String| one_node_with(openai("ask", &url, ""));
        let (cluster, backups) = (started(with_agent(old.base_url())).await, Backups::new());
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let running = api.post(&channel, "ann", "/ask hold: one").await.unwrap();
        let called = wait_until("the agent's call", SOON, || async {
            old.ledger().remove(&running.id).ok_or(String::new())
        });
        called.await.unwrap();
        backups.create(&cluster).await;

        new.release();
        let restored = backups.restored_as(with_agent(new.base_url()), &[]).await;
        let api = restored.api(1);
        let queued = api.post(&channel, "bea", "/ask ok: two").await.unwrap();
        // The pause also outlasts a restart.
        restored.stop(1, SOON).await.unwrap();
        restored.restart(1).await.unwrap();
        let last = api.post(&channel, "bea", "/ask ok: three").await.unwrap();
        let overdue = wait_until("the jobs to be overdue", SOON, || async {
            let now = overview(&restored).await["timestamp"].as_u64();
            let is_overdue = now > Some(last.timestamp + 2_000);
            is_overdue.then_some(()).ok_or(String::new())
        });
        overdue.await.unwrap();
        assert!(new.ledger().is_empty(), "{:?}", new.ledger());

        stdout(finish(&mut accord(&restored, &["cluster", "resume"]), "").await);
        let all = with_replies(&api, &channel, 3).await;
        for command in [running, queued, last] {
            let expected = accord_jepsen::agents::Endpoint::answer_to(&command.id);
            assert_eq!(reply_to(&all, &command).message, expected);
        }
    });
}

#[test]
fn saved_steps_and_parts_return_from_a_base_and_from_increments() {
    const LEASE_MS: u64 = 3_600_000;
    run(180, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let agent = format!("/api/servers/{}/agents/bot", channel.server);
        send(
            &api,
            "PUT",
            &agent,
            json!({ "kind": "worker", "reply": "stream" }),
        )
        .await;
        let mut room = Room { api, channel };
        room.post(&["/bot go"]).await;
        let (mut steps, mut states) = (json!({}), Vec::new());
        for (number, backup) in (1..).zip(["1", "2", "3"]) {
            let held = Held::claim(&room.api, &agent, LEASE_MS).await;
            for (index, id) in [backup, "replaced", "replaced"].into_iter().enumerate() {
                let part = json!({ "id": id, "type": "data-n", "data": [number, index] });
                let append = json!({ "index": index, "text": "é", "part": part });
                held.act(&room.api, "append", append).await;
            }
            steps[backup] = json!(number);
            let wait = json!({ "for_ms": 0, "steps": { backup: number } });
            held.act(&room.api, "wait", wait).await;
            if number == 3 {
                // Erasure removes steps and parts from log entries that no backup has read.
                request_erasure(&room.api).await;
                wait_erased(&room.api, 1).await;
            }
            let created = backups.create(&cluster).await;
            assert!(number != 2 || created["continuous"] == true, "{created}");
            let reply = room.get("/messages/2").await;
            assert_eq!(reply["parts"].as_array().unwrap().len(), number + 1);
            states.push((backup, steps.clone(), reply));
        }
        // The second backup includes the first.
        for (backup, steps, reply) in &states[1..] {
            let restored = backups.restored(1, &["--backup", backup]).await;
            room.api = restored.api(1);
            stdout(finish(&mut accord(&restored, &["cluster", "resume"]), "").await);
            let held = Held::claim(&room.api, &agent, LEASE_MS).await;
            assert_eq!(held.job["steps"], *steps);
            assert_eq!(room.get("/messages/2").await, *reply);
        }
    });
}

/// A deleted channel returns as of the earlier backup, but the directory as of the later time. So their bans differ.
#[test]
fn a_channel_gets_the_bans_of_the_restored_directory() {
    run(120, async {
        let mut new_key = tokio::process::Command::new(options(1).binary.unwrap());
        new_key.args("key new --name admin --allow manage,impersonate".split(' '));
        let made = stdout(new_key.output().await.unwrap());
        let (key, section) = made.split_once('\n').unwrap();
        let with_key = || one_node_with(format!("{section}\n[auth]\nanonymous = 'write'\n"));
        let (cluster, backups) = (started(with_key()).await, Backups::new());
        let admin = cluster.api(1).with_token(Some(key));
        let channel = admin.new_channel().await.unwrap();
        let ban = async |method, user| {
            let path = format!("{}/bans/{user}", path_of(&channel));
            send(&admin, method, &path, json!({})).await;
        };
        admin.post(&channel, "ann", "hello").await.unwrap();
        ban("PUT", "lifted").await;
        ban("PUT", "kept").await;
        backups.create(&cluster).await;

        ban("DELETE", "lifted").await;
        ban("PUT", "added").await;
        let hash = logical_hash(&cluster, &channel, 1).await;
        let time = time_text(moment(&cluster).await);
        ban("PUT", "later").await;
        delete(&admin, &path_of(&channel)).await;
        backups.create(&cluster).await;

        let restored = backups.restored_as(with_key(), &["--at", &time]).await;
        assert_eq!(logical_hash(&restored, &channel, 1).await, hash);
        let admin = restored.api(1).with_token(Some(key));
        for (user, refusal) in [
            ("kept", Some(403)),
            ("added", Some(403)),
            ("lifted", None),
            ("later", None),
        ] {
            let posted = admin.post(&channel, user, "hello").await;
            assert_eq!(
                posted.err().map(|it| it.status().unwrap()),
                refusal,
                "{user}"
            );
        }
    });
}
