//! Durable subscriptions: what a worker receives, and what its requests change.

mod command_line;
mod failing;
mod failover;
mod push;

use std::collections::BTreeMap;

use accord_jepsen::{Api, ChannelRef, Response, wait_until};
use serde_json::{Value, json};

use crate::agents::stage::Room;
use crate::support::{NOBODY, SOON, assert_problem, own_cluster, run};

const HOUR_MS: u64 = 3_600_000;

/// One subscription, used through one node.
#[derive(Clone)]
pub struct Worker {
    pub api: Api,
    pub path: String,
}

impl Worker {
    pub async fn create(api: &Api, path: &str, definition: Value) -> Worker {
        let worker = Worker {
            api: api.clone(),
            path: path.to_owned(),
        };
        worker.ok("PUT", "", definition).await;
        worker
    }

    pub fn through(&self, api: &Api) -> Worker {
        Worker {
            api: api.clone(),
            path: self.path.clone(),
        }
    }

    /// Returns the first response that is not a 503.
    pub async fn send(&self, method: &str, below: &str, body: Value) -> Response {
        let target = format!("{}{below}", self.path);
        let body = Some(&body).filter(|it| !it.is_null());
        let body = body.map(Value::to_string).unwrap_or_default();
        let headers = [("content-type", "application/json")];
        let answered = wait_until(&target, SOON, || async {
            let sent = self.api.send(method, &target, &headers, body.clone()).await;
            let response = sent.unwrap();
            match response.status {
                503 => Err(response.text()),
                _ => Ok(response),
            }
        });
        answered.await.unwrap()
    }

    pub async fn ok(&self, method: &str, below: &str, body: Value) -> Value {
        let response = self.send(method, below, body).await;
        assert!(response.status < 300, "{below}: {}", response.text());
        response.json().unwrap_or_default()
    }

    pub async fn refused(
        &self,
        (method, below): (&str, &str),
        body: Value,
        status: u16,
        cause: &str,
    ) {
        let response = self.send(method, below, body).await;
        assert_problem(&response, status);
        assert!(response.text().contains(cause), "{}", response.text());
    }

    pub async fn try_pull(&self, request: Value) -> Vec<Value> {
        let pulled = self.ok("POST", "/pull", request).await;
        pulled["batches"].as_array().unwrap().clone()
    }

    /// Waits for the next batches.
    pub async fn pull(&self, mut request: Value) -> Vec<Value> {
        request["wait_ms"] = json!(1_000);
        if request["lease_ms"].is_null() {
            request["lease_ms"] = json!(HOUR_MS);
        }
        let pulled = wait_until("a batch", SOON * 2, || async {
            let batches = self.try_pull(request.clone()).await;
            Some(batches)
                .filter(|it| !it.is_empty())
                .ok_or("none".to_owned())
        });
        pulled.await.unwrap()
    }

    pub async fn ack(&self, batches: &[Value]) {
        self.ok("POST", "/ack", receipts(batches)).await;
    }

    /// Waits until the lag is complete, and has this many channels.
    pub async fn wait_behind(&self, channels: u64) -> Value {
        let found = wait_until("the lag", SOON, || async {
            let lag = self.ok("GET", "", Value::Null).await;
            match lag["complete"] == true && lag["channels_behind"] == channels {
                true => Ok(lag),
                false => Err(lag.to_string()),
            }
        });
        found.await.unwrap()
    }

    /// Returns the batch that is reported as failing, or null.
    pub async fn failing(&self) -> Value {
        self.ok("GET", "", Value::Null).await["failing"][0].clone()
    }

    /// Acknowledges batches until nothing is behind, and returns a summary of each channel's events.
    pub async fn drain(&self) -> BTreeMap<String, Vec<String>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        loop {
            let batches = self.try_pull(json!({ "lease_ms": HOUR_MS })).await;
            for batch in &batches {
                let channel = batch["channel"].as_str().unwrap().to_owned();
                all.entry(channel).or_default().extend(summary(batch));
            }
            self.ack(&batches).await;
            if batches.is_empty() {
                let lag = self.ok("GET", "", Value::Null).await;
                if lag["channels_behind"] == 0 && lag["complete"] == true {
                    return all;
                }
            }
        }
    }
}

pub fn receipts(batches: &[Value]) -> Value {
    json!({ "receipts": Vec::from_iter(batches.iter().map(|it| &it["receipt"])) })
}

/// Returns each event's type, followed by its text or reason.
pub fn summary(batch: &Value) -> Vec<String> {
    let describe = |event: &Value| {
        let words = ["type", "message", "text", "reason"].map(|field| event[field].as_str());
        let words = words.into_iter().flatten().filter(|it| !it.is_empty());
        Vec::from_iter(words).join(" ")
    };
    let events = batch["events"].as_array().unwrap();
    events.iter().map(describe).collect()
}

pub fn in_server(channel: &ChannelRef, name: &str) -> String {
    format!("/api/servers/{}/subscriptions/{name}", channel.server)
}

pub async fn room(api: &Api) -> Room {
    let channel = api.new_channel().await.unwrap();
    Room {
        api: api.clone(),
        channel,
    }
}

#[test]
fn a_worker_gets_every_kind_of_event_through_any_node() {
    run(180, async {
        let cluster = own_cluster(5).await;
        let api = cluster.api(1);
        let everything = Worker::create(&api, "/api/subscriptions/all", Value::Null).await;
        let (room, other) = (room(&api).await, room(&api).await);
        let id = &room.channel.channel;
        let filter = json!({ "types": ["deleted", "channel_deleted"] });
        let deletions = Worker::create(&api, &in_server(&room.channel, "deletions"), filter).await;
        room.post(&["secret", "tpyo"]).await;
        room.post_with(json!({ "message": "a", "streaming": true }))
            .await;
        room.append(3, 0, "b").await;
        room.edit(2, "wrong").await;
        room.edit(2, "typo").await;
        room.delete(1).await;
        room.send("PUT", "/messages/2/reactions/up", Value::Null)
            .await;
        room.send(
            "POST",
            "/state",
            json!({ "username": "ann", "set": { "a": 1 } }),
        )
        .await;
        other.post(&["elsewhere"]).await;
        other.delete(1).await;
        assert!(everything.wait_behind(2).await["oldest_pending_ms"].as_u64() > Some(0));
        let expected = [
            "channel_created",
            "message",
            "message typo",
            "message ab",
            "appended b",
            "edited typo",
            "deleted",
            "reaction",
            "state",
        ];
        assert_eq!(everything.drain().await[id], expected);
        assert_eq!(
            deletions.drain().await,
            BTreeMap::from([(id.clone(), vec!["deleted".to_owned()])])
        );

        // Two of the five nodes have no replica.
        for (seq, api) in (4..).zip(cluster.apis(&cluster.ids())) {
            let worker = everything.through(&api);
            let (batches, ()) = tokio::join!(worker.pull(json!({})), room.post(&["live"]));
            assert_eq!(batches[0]["events"][0]["seq"], seq);
            everything
                .through(&cluster.api(seq % 5 + 1))
                .ack(&batches)
                .await;
        }
        assert!(deletions.drain().await.is_empty());

        room.send("DELETE", "", Value::Null).await;
        assert_eq!(deletions.drain().await[id], ["channel_deleted"]);
        let server = format!("/api/servers/{}", other.channel.server);
        assert_eq!(
            api.send("DELETE", &server, &[], "").await.unwrap().status,
            204
        );
        everything.wait_behind(2).await;
        assert!(
            everything
                .drain()
                .await
                .values()
                .all(|it| *it == ["channel_deleted"])
        );
    });
}

#[test]
fn an_edit_and_the_end_of_a_stream_have_the_author_and_the_whole_text() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let room = room(&cluster.api(1)).await;
        let stream = json!({ "message": "a", "streaming": true });
        room.post_with(stream).await;
        let part = json!({ "id": "p", "type": "step-start" });
        let end = json!({ "index": 0, "text": "b", "part": part, "end": true });
        room.send("POST", "/messages/1/append", end).await;
        room.post(&["tpyo"]).await;
        room.edit(2, "typo").await;
        for node in cluster.ids() {
            let definition = json!({ "from": "start", "types": ["appended", "edited"] });
            let path = format!("/api/subscriptions/{node}");
            let worker = Worker::create(&cluster.api(node), &path, definition).await;
            let batch = worker.pull(json!({})).await.remove(0);
            assert_eq!(summary(&batch), ["appended ab b", "edited typo"]);
            assert_eq!(batch["events"][0]["parts"][0]["id"], "p");
            assert_eq!(
                [0, 1].map(|at| &batch["events"][at]["username"]),
                ["ann"; 2]
            );
        }
    });
}

#[test]
fn one_batch_per_channel_is_out_and_a_failing_one_delays_no_other() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let api = cluster.api(1);
        let (bad, good) = (room(&api).await, room(&api).await);
        bad.post(&["poison", "2", "3"]).await;
        let definition = json!({ "from": "start", "types": ["message"] });
        let worker = Worker::create(&api, "/api/subscriptions/w", definition).await;
        let expired = worker
            .pull(json!({ "events_max": 1, "lease_ms": 100 }))
            .await;
        assert_eq!(summary(&expired[0]), ["message poison"]);
        let held = worker.pull(json!({ "events_max": 2 })).await;
        assert_eq!(summary(&held[0]), ["message poison", "message 2"]);
        assert_eq!(
            (&held[0]["after"], &held[0]["pos"], &held[0]["attempt"]),
            (&json!("0"), &json!("2"), &json!(2))
        );
        assert!(worker.try_pull(json!({})).await.is_empty());

        // The valid receipt of a request takes effect beside an expired one.
        good.post(&["fine"]).await;
        let fine = worker.pull(json!({})).await;
        let response = worker
            .send("POST", "/extend", receipts(&[&fine[..], &expired].concat()))
            .await;
        assert_problem(&response, 409);
        assert_eq!(
            response.json::<Value>().unwrap()["receipts"],
            receipts(&expired)["receipts"]
        );
        worker.ack(&fine).await;
        worker.wait_behind(1).await;

        let mut nack = receipts(&held);
        nack["delay_ms"] = json!(0);
        worker.ok("POST", "/nack", nack).await;
        good.post(&["next"]).await;
        let alone = worker.pull(json!({ "events_max": 2 })).await;
        assert_eq!((alone.len(), &alone[0]["attempt"]), (1, &json!(3)));
        for batches in [&alone, &alone, &fine] {
            worker.ack(batches).await;
        }
        let rest = worker.drain().await;
        assert_eq!(rest[&bad.channel.channel], ["message 2", "message 3"]);
        assert_eq!(rest[&good.channel.channel], ["message next"]);
    });
}

#[test]
fn repeated_and_superseded_acknowledgements_write_nothing() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        room.post(&["1"]).await;
        let worker = Worker::create(
            &room.api,
            "/api/subscriptions/w",
            json!({ "from": "start", "types": ["message"] }),
        )
        .await;
        let expired = worker.pull(json!({ "lease_ms": 100 })).await;
        // These receipts stay valid, and are more than a cursor remembers.
        let mut returned = Vec::new();
        for _ in 0..20 {
            let batches = worker.pull(json!({})).await;
            let mut nack = receipts(&batches);
            nack["delay_ms"] = json!(0);
            worker.ok("POST", "/nack", nack).await;
            returned.extend(batches);
        }
        let held = worker.pull(json!({})).await;
        worker.ack(&held).await;
        let entries = async || {
            room.api
                .channel_view(&room.channel.channel)
                .await
                .unwrap()
                .last
        };
        let before = entries().await;
        worker.ack(&[&held[..], &returned, &expired].concat()).await;
        assert_eq!(entries().await, before);
        worker.wait_behind(0).await;
    });
}

#[test]
fn a_stalled_subscription_gets_a_gap_and_a_new_one_starts_afresh() {
    run(180, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        let (path, id) = (in_server(&room.channel, "w"), &room.channel.channel);
        let worker = Worker::create(&room.api, &path, json!({ "from": "start" })).await;
        room.post(&["1"]).await;
        let first = worker.pull(json!({})).await;
        worker.ack(&first).await;
        room.send(
            "POST",
            "/state",
            json!({ "username": "ann", "set": { "a": 1 } }),
        )
        .await;
        room.post(&["2", "3", "4"]).await;
        room.trim(1, 4).await;
        assert_eq!(
            worker.drain().await[id],
            ["gap trimmed", "state", "message 4", "trimmed"]
        );

        // A change of the selection keeps the progress.
        worker.ok("PUT", "", json!({ "types": ["message"] })).await;
        assert!(worker.drain().await.is_empty());
        for _ in 0..2 {
            worker.ok("DELETE", "", Value::Null).await;
        }
        worker
            .refused(("POST", "/pull"), json!({}), 404, "unknown-subscription")
            .await;
        worker
            .ok("PUT", "", json!({ "from": "start", "types": ["message"] }))
            .await;
        worker
            .refused(("POST", "/ack"), receipts(&first), 400, "unknown-receipt")
            .await;
        assert_eq!(worker.drain().await[id], ["gap trimmed", "message 4"]);
    });
}

#[test]
fn small_messages_fill_a_batch_beyond_a_page() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        let mut socket = room.api.connect(&room.channel, "ann").await.unwrap();
        for _ in 0..50 {
            socket.send_copies(&"x".repeat(128), 50).await.unwrap();
            for _ in 0..50 {
                socket.ack().await.unwrap();
            }
        }
        let definition = json!({ "from": "start", "types": ["message"] });
        let worker = Worker::create(&room.api, "/api/subscriptions/w", definition).await;
        let mut seqs = Vec::new();
        for sizes in [2_000..=2_048, 452..=500] {
            let batches = worker.pull(json!({ "events_max": 10_000 })).await;
            let events = batches[0]["events"].as_array().unwrap();
            assert!(sizes.contains(&events.len()), "{} events", events.len());
            seqs.extend(events.iter().map(|it| it["seq"].as_u64().unwrap()));
            worker.ack(&batches).await;
        }
        assert!(seqs.into_iter().eq(1..=2_500));
    });
}

#[test]
fn a_backfill_has_one_snapshot_of_the_state() {
    run(180, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        room.post(&["1", "2", "3"]).await;
        // The channel forgets the oldest of this many deletions.
        for round in 0..17 {
            let keys = Vec::from_iter((0..128).map(|key| format!("{round}-{key}")));
            let set: BTreeMap<_, _> = keys.iter().map(|key| (key, 1)).collect();
            for body in [
                json!({ "username": "ann", "set": set }),
                json!({ "username": "ann", "delete": keys }),
            ] {
                room.send("POST", "/state", body).await;
            }
        }
        let path = in_server(&room.channel, "w");
        let worker = Worker::create(&room.api, &path, json!({ "from": "start" })).await;
        let mut snapshots = 0;
        while worker.ok("GET", "", Value::Null).await["channels_behind"] != 0 || snapshots == 0 {
            let batches = worker.try_pull(json!({ "events_max": 1 })).await;
            let events = batches
                .iter()
                .flat_map(|it| it["events"].as_array().unwrap());
            snapshots += events.filter(|it| it["snapshot"] == true).count();
            worker.ack(&batches).await;
        }
        assert_eq!(snapshots, 1);
    });
}

#[test]
fn bad_requests_name_their_cause_and_change_nothing() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        let worker = Worker::create(&room.api, &in_server(&room.channel, "0"), json!({})).await;
        let before = worker.wait_behind(0).await;
        for (body, status, cause) in [
            (json!({ "types": ["mesage"] }), 400, "mesage"),
            (json!({ "types": [] }), 400, "types"),
            (json!({ "types": "message" }), 400, "types"),
            (json!({ "from": "yesterday" }), 400, "from"),
            (
                json!({ "from": "start", "direct": true }),
                409,
                "subscription-exists",
            ),
            (json!({ "endpoint": "nowhere" }), 400, "unknown-endpoint"),
            (json!({ "url": "http://127.0.0.1:1/" }), 400, "url"),
            (json!({ "channel": room.channel.channel }), 400, "channel"),
            (json!({ "server": NOBODY }), 400, "server"),
            (json!({ "scope": "cluster" }), 400, "scope"),
            (json!({ "type": ["message"] }), 400, "types"),
        ] {
            worker.refused(("PUT", ""), body, status, cause).await;
        }
        for (field, value) in [("wait_ms", 60_001), ("lease_ms", 99), ("events_max", 0)] {
            worker
                .refused(("POST", "/pull"), json!({ field: value }), 400, field)
                .await;
        }
        for action in ["/ack", "/nack", "/extend", "/isolate", "/skip"] {
            worker
                .refused(
                    ("POST", action),
                    json!({ "receipts": ["é"] }),
                    400,
                    "unknown-receipt",
                )
                .await;
            worker
                .refused(("POST", action), json!({}), 400, "receipts")
                .await;
        }
        for method in ["PUT", "DELETE"] {
            (worker.refused((method, "X"), Value::Null, 400, "lower-case")).await;
        }
        (worker.refused(("PUT", "?from=start"), json!({}), 400, "body")).await;
        // A client can send back what it has read.
        worker.ok("PUT", "", before.clone()).await;
        assert_eq!(worker.wait_behind(0).await, before);

        for number in 1..16 {
            worker.ok("PUT", &number.to_string(), json!({})).await;
        }
        worker
            .refused(("PUT", "16"), json!({}), 409, "too-many-subscriptions")
            .await;
        let list = format!("/api/servers/{}/subscriptions", room.channel.server);
        let listed = room.api.send("GET", &list, &[], "").await.unwrap();
        assert_eq!(listed.json::<Vec<Value>>().unwrap().len(), 16);
        let unknown = format!("/api/servers/{NOBODY}/subscriptions/w");
        assert_problem(&room.api.send("PUT", &unknown, &[], "").await.unwrap(), 404);
    });
}
