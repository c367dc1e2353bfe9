//! Subscriptions that push their batches to an endpoint.

use std::time::{Duration, Instant};

use accord_jepsen::{ClusterOptions, wait_until};
use serde_json::{Value, json};

use super::{Worker, in_server, room, summary};
use crate::agents::stage::Stage;
use crate::backup::Backups;
use crate::client_commands::{accord, finish, stdout};
use crate::support::{SOON, options, run};

const PATH: &str = "/api/subscriptions/w";

#[test]
fn a_batch_is_pushed_until_its_endpoint_accepts_it() {
    run(180, async {
        let stage = Stage::new(3, "").await;
        let (bad, good) = (stage.room().await, stage.room().await);
        let definition = json!({ "endpoint": "sink", "types": ["message"] });
        let worker = Worker::create(&bad.api, PATH, definition.clone()).await;
        worker
            .refused(("POST", "/pull"), json!({}), 409, "subscription-pushed")
            .await;
        let in_server = Worker {
            path: in_server(&bad.channel, "w"),
            ..worker.clone()
        };
        in_server
            .refused(("PUT", ""), definition, 400, "unknown-endpoint")
            .await;

        bad.post(&["poison"]).await;
        let first = stage.call().await;
        assert_eq!(first.json()["subscription"], "w");
        assert_eq!(summary(&first.json()["batches"][0]), ["message poison"]);
        bad.post(&["later"]).await;
        let (key, body) = (first.key.clone(), first.respond(400, "no").await);
        let second = stage.call().await;
        assert_eq!((&second.key, &second.body), (&key, &body));
        let lag = worker.wait_behind(1).await;
        assert_eq!(lag["last_error"], "the response had status 400");

        good.post(&["fine"]).await;
        let other = stage.call().await;
        assert_ne!(other.key, key);
        other.respond(204, "").await;
        worker.wait_behind(1).await;

        // The next leader pushes what the dead one had in flight, without the text that was deleted meanwhile.
        bad.delete(1).await;
        let leader = bad.api.leader_of(&bad.channel, SOON).await.unwrap();
        stage.cluster.kill(leader).unwrap();
        let third = stage.call().await;
        assert_eq!(third.key, key);
        assert_eq!(summary(&third.json()["batches"][0]), ["message"]);
        third.respond(200, "ok").await;
        assert!(stage.call().await.respond(200, "").await.contains("later"));
        stage.cluster.start_node(leader).unwrap();
        stage.cluster.wait_all_ready().await.unwrap();
        let lag = worker
            .through(&stage.cluster.api(leader))
            .wait_behind(0)
            .await;
        assert_eq!(lag["last_error"], Value::Null);
    });
}

#[test]
fn retry_after_pauses_the_other_channels_too() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let (first, other) = (stage.room().await, stage.room().await);
        let definition = json!({ "endpoint": "sink", "types": ["message"] });
        let worker = Worker::create(&first.api, PATH, definition).await;
        first.post(&["1"]).await;
        let (mut call, began) = (stage.call().await, Instant::now());
        call.write("HTTP/1.1 429 X\r\nretry-after: 2\r\ncontent-length: 0\r\n\r\n")
            .await;
        let failed = wait_until("the error", SOON, || async {
            let lag = worker.ok("GET", "", Value::Null).await;
            lag["last_error"]
                .is_string()
                .then_some(())
                .ok_or(lag.to_string())
        });
        failed.await.unwrap();
        other.post(&["2"]).await;
        for _ in 0..2 {
            stage.call().await.respond(204, "").await;
            assert!(began.elapsed() >= Duration::from_secs(2));
        }
    });
}

#[test]
fn a_changed_selection_applies_to_the_next_push() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = room(&stage.cluster.api(1)).await;
        let selecting = |kind| json!({ "endpoint": "sink", "types": [kind] });
        let worker = Worker::create(&room.api, PATH, selecting("deleted")).await;
        room.post(&["skipped"]).await;
        worker.wait_behind(0).await;
        // The pusher now waits with the old selection.
        worker.ok("PUT", "", selecting("message")).await;
        room.post(&["wanted"]).await;
        let call = stage.call().await;
        assert_eq!(summary(&call.json()["batches"][0]), ["message wanted"]);
        call.respond(204, "").await;
    });
}

#[test]
fn push_waits_for_the_resume_after_a_restore() {
    run(180, async {
        let (stage, backups) = (Stage::new(1, "").await, Backups::new());
        let room = room(&stage.cluster.api(1)).await;
        let definition = json!({ "endpoint": "sink", "types": ["message"] });
        let worker = Worker::create(&room.api, PATH, definition).await;
        room.post(&["hello"]).await;
        let _unanswered = stage.call().await;
        backups.json(&stage.cluster, "create").await;
        stage.cluster.kill(1).unwrap();

        let extra = stage.configuration.clone();
        let restored = backups
            .restored_as(
                ClusterOptions {
                    extra,
                    ..options(1)
                },
                &[],
            )
            .await;
        let (api, worker) = (restored.api(1), worker.through(&restored.api(1)));
        worker.wait_behind(1).await;
        let batches = || api.metric("accord_subscription_batches_total");
        assert_eq!(batches().await.unwrap(), 0.0);
        stdout(finish(&mut accord(&restored, &["cluster", "resume"]), "").await);
        let body = stage.call().await.respond(200, "").await;
        assert!(body.contains("hello"), "{body}");
        worker.wait_behind(0).await;
        let counted = wait_until("the count", SOON, || async {
            (batches().await.unwrap() == 1.0)
                .then_some(())
                .ok_or("another count".to_owned())
        });
        counted.await.unwrap();
    });
}
