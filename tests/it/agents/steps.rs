//! Workers: steps, releases, retry settings, and the marks of a reply.

use serde_json::{Value, json};

use super::workers::{HOUR_MS, Held, assert_no_job, cluster, room_with_bot, send};
use crate::support::{assert_problem, run};

#[test]
fn the_largest_steps_pass_through_releases_to_every_node() {
    run(120, async {
        let cluster = cluster(4, "").await;
        let (room, agent) = room_with_bot(&cluster, json!({ "attempts_max": 1 })).await;
        let api = &room.api;
        room.post(&["/bot go"]).await;
        let mut held = Held::claim(api, &agent, HOUR_MS).await;
        let (largest, mut steps) = ("x".repeat((256 << 10) - 2), json!({}));
        for (name, value, status) in [
            ("a".repeat(1_025), String::new(), 400),
            (String::new(), format!("{largest}x"), 413),
        ] {
            let body = json!({ "steps": { name: value } });
            assert_problem(&held.try_act(api, "heartbeat", body).await, status);
        }
        for name in (0..15).map(|it| it.to_string()) {
            steps[&name] = json!(largest);
            held.act(api, "heartbeat", json!({ "steps": { name: largest } }))
                .await;
        }
        let body = json!({ "steps": { "0": largest }, "checkpoint": largest });
        held.act(api, "heartbeat", body).await;
        let body = json!({ "steps": { "15": largest } });
        assert_problem(&held.try_act(api, "release", body).await, 413);
        steps["last"] = Value::Null;
        // One of the nodes has no replica.
        for api in cluster.apis(&cluster.ids()) {
            let body = json!({ "checkpoint": { "steps_in": "s" }, "steps": { "last": null } });
            held.act(&api, "release", body).await;
            held = Held::claim(&api, &agent, HOUR_MS).await;
            assert_eq!(held.job["attempt"], 1);
            assert!(held.job["steps"] == steps && held.job["checkpoint"]["s"] == steps);
        }
        held.act(api, "fail", json!({ "error": "broken" })).await;
        for api in cluster.apis(&cluster.ids()) {
            let channel = held.path.split_once("/jobs").unwrap().0;
            let messages = api.get(&format!("{channel}/messages")).await.unwrap();
            assert_eq!(messages.json::<Value>().unwrap()[0]["failed"], true);
        }
    });
}

#[test]
fn a_serial_worker_gets_keys_revisions_and_its_own_delays() {
    run(60, async {
        let cluster = cluster(1, "").await;
        let definition = json!({ "serial": true, "backoff_max_ms": 10 });
        let (room, agent) = room_with_bot(&cluster, definition).await;
        let api = &room.api;
        room.post(&["/bot 20"]).await;
        let first = Held::claim(api, &agent, HOUR_MS).await;
        let channel = first.path.split_once("/jobs").unwrap().0;
        let user = first.job["command"]["username"].as_str().unwrap();
        let target = format!("{channel}/messages/1?username={user}");
        let edited = send(api, "PATCH", &target, &json!({ "message": "/bot 5000" })).await;
        assert_eq!(edited.status, 200, "{}", edited.text());
        let wait = json!({ "for_ms": 1, "key": "k" });
        let waiting = first.act(api, "wait", wait.clone()).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        assert_eq!(first.act(api, "wait", wait).await, waiting);
        assert_eq!(held.job["key"], "k");
        assert_ne!(held.job["command_revision"], first.job["command_revision"]);

        room.post(&["/bot next"]).await;
        assert_no_job(api, &agent).await;
        let cut = json!({ "message": "a", "truncated": true });
        held.act(api, "complete", cut).await;
        assert_eq!(room.get("/messages").await[0]["truncated"], true);
        let held = Held::claim(api, &agent, HOUR_MS).await;
        let failure = json!({ "error": "busy", "retry_after_ms": HOUR_MS });
        let retry = held.act(api, "fail", failure).await;
        let posted_ms = held.job["command"]["timestamp"].as_u64().unwrap();
        assert!(retry["next_attempt_at"].as_u64().unwrap() > posted_ms + HOUR_MS / 2);
    });
}
