//! A subscription advances despite slow workers and failing events.

use serde_json::json;

use super::{Worker, receipts, room, summary};
use crate::agents::stage::Stage;
use crate::client_commands::{accord, finish, stdout};
use crate::support::{own_cluster, run};

const PATH: &str = "/api/subscriptions/w";

#[test]
fn an_acknowledgement_counts_after_its_lease() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        room.post(&["1", "2", "3"]).await;
        let worker = Worker::create(&room.api, PATH, json!({ "from": "start" })).await;
        let late = worker.pull(json!({ "lease_ms": 100 })).await;
        let half = worker.pull(json!({})).await;
        assert_eq!(summary(&half[0]), ["channel_created", "message 1"]);
        worker.ack(&late).await;
        worker.ok("POST", "/extend", receipts(&half)).await;
        worker.ok("POST", "/nack", receipts(&half)).await;
        assert!(worker.drain().await.is_empty());
    });
}

#[test]
fn a_pulled_event_that_keeps_failing_is_reported_and_skipped_alone() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let room = room(&cluster.api(1)).await;
        room.post(&["1", "2", "poison", "4", "5"]).await;
        let definition = json!({ "from": "start", "types": ["message"] });
        let worker = Worker::create(&room.api, PATH, definition).await;
        let command = async |words: &[&str]| {
            let words = [&["subscriptions"][..], words].concat();
            stdout(finish(&mut accord(&cluster, &words), "").await)
        };
        let mut handled = Vec::new();
        let row = loop {
            let batches = worker.pull(json!({})).await;
            let events = summary(&batches[0]);
            if events.iter().any(|it| it == "message poison") {
                worker.ok("POST", "/nack", receipts(&batches)).await;
            } else {
                handled.extend(events);
                worker.ack(&batches).await;
            }
            let listed = command(&["failing", "w"]).await;
            if let Some(row) = listed
                .lines()
                .find(|it| it.starts_with(&room.channel.channel))
            {
                break row.to_owned();
            }
        };
        let row: Vec<_> = row.split_whitespace().collect();
        assert_eq!(row[1..4], ["2", "3", "1"]);
        for _ in 0..2 {
            command(&["skip", "w", row[5]]).await;
        }
        handled.extend(worker.drain().await.into_values().flatten());
        assert_eq!(handled, [1, 2, 4, 5].map(|it| format!("message {it}")));
    });
}

#[test]
fn a_pushed_batch_is_halved_only_after_a_413_or_on_request() {
    run(120, async {
        let stage = Stage::new(1, "").await;
        let room = room(&stage.cluster.api(1)).await;
        room.post(&["1", "poison", "3", "4"]).await;
        let definition = json!({ "from": "start", "endpoint": "sink", "types": ["message"] });
        let worker = Worker::create(&room.api, PATH, definition).await;
        let (mut ids, mut outdated) = (Vec::new(), None);
        for (after, pos, action, status) in [
            ("0", "4", None, 413),
            ("0", "2", None, 500),
            ("0", "2", None, 500),
            ("0", "2", None, 500),
            ("0", "2", Some("/isolate"), 500),
            ("0", "1", None, 204),
            ("1", "2", None, 413),
            ("1", "2", None, 500),
            ("1", "2", None, 500),
            ("1", "2", Some("/skip"), 500),
            ("2", "4", None, 204),
        ] {
            let call = stage.call().await;
            let batch = call.json()["batches"][0].clone();
            assert_eq!([&batch["after"], &batch["pos"]], [after, pos]);
            ids.push(call.key.clone());
            if let Some(body) = outdated.take() {
                worker
                    .refused(("POST", "/skip"), body, 409, "not listed")
                    .await;
            }
            if let Some(action) = action {
                let body = receipts(&[worker.failing().await]);
                worker.ok("POST", action, body.clone()).await;
                outdated = (action == "/isolate").then_some(body);
            }
            call.respond(status, "").await;
        }
        ids.dedup();
        assert_eq!(ids.len(), 5, "each range has one id");
        worker.wait_behind(0).await;
    });
}
