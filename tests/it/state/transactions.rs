//! Transactions over REST and sockets.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use accord_jepsen::{ClusterOptions, wait_until};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{next_of, transact, transact_keyed, values};
use crate::changes::{call, connect, get};
use crate::logical_hash::agreed_hashes;
use crate::multiplex::{ask, join, next};
use crate::support::{
    SOON, assert_problem, options, own_cluster, run, shared_apis, shared_channel, started,
};

#[test]
fn a_transaction_applies_whole_or_not_at_all_and_any_node_repeats_its_answer() {
    run(120, async {
        let (apis, (api, channel)) = (shared_apis().await, shared_channel().await);
        assert_eq!(
            get(&api, &channel, "state").await,
            json!({"pos": "0", "values": {}})
        );
        let body = json!({
            "if": {"game/turn": null},
            "set": {"game/turn": "x", "__proto__": null, "a\n\"": [1]},
            "add": {"moves": 2},
            "message": {"username": "ada", "message": "hello", "data": {"n": 1}},
        });
        let first = transact_keyed(&apis[0], &channel, "k", &body).await;
        let answer: Value = first.json().unwrap();
        assert_eq!(
            (&answer["pos"], &answer["sums"]),
            (&json!("1.1"), &json!({"moves": 2}))
        );
        assert_eq!(
            answer["message"],
            get(&apis[1], &channel, "messages/1").await
        );
        let expected =
            json!({"pos": "1.1", "values": {"game/turn": {"value": "x", "version": "1.1"}}});
        assert_eq!(
            get(&apis[2], &channel, "state?prefix=game%2F").await,
            expected
        );

        transact(
            &api,
            &channel,
            json!({"add": {"moves": i64::MAX - 2}, "delete": ["a\n\""]}),
        )
        .await;
        let before = json!({"__proto__": null, "game/turn": "x", "moves": i64::MAX});
        for api in &apis {
            assert_eq!(
                transact_keyed(api, &channel, "k", &body).await.text(),
                first.text()
            );
        }
        let other = json!({"username": "ada", "set": {"moves": 0}});
        assert_problem(&transact_keyed(&api, &channel, "k", &other).await, 422);
        let stale =
            json!({"if": {"moves": "1.1", "game/turn": "1.1", "none": null}, "set": {"z": 1}});
        let rejected = transact_keyed(&api, &channel, "stale", &stale).await;
        assert_problem(&rejected, 412);
        let versions = json!({"moves": "1.2", "game/turn": "1.1", "none": null});
        assert_eq!(rejected.json::<Value>().unwrap()["versions"], versions);
        for (body, status) in [
            (json!({"set": {"z": 1}, "add": {"moves": 1}}), 409),
            (json!({"set": {"z": 1}, "add": {"game/turn": 1}}), 409),
            (json!({"set": {"z": 1, "k".repeat(257): 1}}), 400),
            (
                json!({"set": {"z": 1}, "message": {"message": "no author"}}),
                400,
            ),
            (
                json!({"set": {"z": 1}, "message": {"username": "a", "message": "a", "thread": 9}}),
                404,
            ),
            (json!({"set": {"z": "x".repeat(70_000)}}), 413),
            (json!({}), 400),
        ] {
            assert_problem(&call(&api, &channel, "POST", "state", body).await, status);
        }
        let outdated = call(
            &api,
            &channel,
            "POST",
            "state?era=other",
            json!({"set": {"z": 1}}),
        )
        .await;
        assert_problem(&outdated, 410);
        assert_eq!(values(&api, &channel).await, before);
        let check = transact(
            &api,
            &channel,
            json!({"if": {"moves": "1.2"}, "delete": ["none"]}),
        )
        .await;
        assert_eq!(check, json!({"pos": "1.2", "sums": {}}));
    });
}

#[test]
fn sockets_answer_transactions_in_order_with_their_sends() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        let (mut socket, _) = connect(&api, &channel, "username=ada&receive=false").await;
        for frame in [
            json!({"type": "transact", "nonce": "a", "add": {"n": 1}}),
            json!({"type": "send", "nonce": "b", "message": "between"}),
            json!({"type": "transact", "nonce": "c", "if": {"n": null}, "set": {"n": 0}}),
            json!({"type": "transact", "nonce": "d", "set": []}),
            json!({"type": "transact", "nonce": "e", "add": {"n": 1}, "message": {"data": {}}}),
        ] {
            socket.send_json(&frame).await.unwrap();
        }
        let mut answers = Vec::new();
        for _ in 0..5 {
            let it = socket.frame().await.unwrap().raw;
            answers.push(json!([
                it["nonce"],
                it["pos"],
                it["status"],
                it["sums"],
                it["versions"]
            ]));
        }
        let expected = json!([
            ["a", "0.1", null, {"n": 1}, null],
            ["b", null, null, null, null],
            ["c", null, 412, null, {"n": "0.1"}],
            ["d", null, 400, null, null],
            ["e", "2.1", null, {"n": 2}, null],
        ]);
        assert_eq!(Value::from(answers), expected);

        let mut many = api.connect_many("ada").await.unwrap();
        join(&mut many, &channel).await;
        ask(
            &mut many,
            "transact",
            &channel,
            json!({"nonce": "a", "add": {"n": 1}}),
        )
        .await;
        assert_eq!(
            next(&mut many, "ack", &channel).await["sums"],
            json!({"n": 1})
        );
    });
}

#[test]
fn each_addition_applies_once_while_leaders_die() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let done = AtomicU64::new(0);
        let add = async |writer: u64| {
            let mut sums = Vec::new();
            for number in 0..60 {
                let (key, turn) = (format!("{writer}/{number}"), AtomicU64::new(writer));
                let added = wait_until("an addition", SOON * 3, || async {
                    let api = cluster.api(turn.fetch_add(1, Ordering::SeqCst) % 3 + 1);
                    let (target, body) = (
                        format!("{}/state", channel.path()),
                        json!({"add": {"n": 1}}),
                    );
                    let response = api
                        .post_json(&target, &body, &[("idempotency-key", &key)])
                        .await;
                    let body: Value = response.map_err(|error| error.to_string())?.json().unwrap();
                    body["sums"]["n"].as_u64().ok_or(body.to_string())
                });
                sums.push(added.await.unwrap());
                done.fetch_add(1, Ordering::SeqCst);
            }
            sums
        };
        let kill = async {
            for after in [50, 200] {
                let progress = wait_until("progress", SOON * 3, || async {
                    (done.load(Ordering::SeqCst) >= after)
                        .then_some(())
                        .ok_or(String::new())
                });
                progress.await.unwrap();
                let leader = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
                cluster.restart(leader).await.unwrap();
            }
        };
        let (sums, ()) = tokio::join!(join_all((0..8).map(add)), kill);
        let sums: BTreeSet<u64> = sums.into_iter().flatten().collect();
        assert_eq!(sums, (1..=480).collect());
        assert_eq!(values(&cluster.api(2), &channel).await, json!({"n": 480}));
        agreed_hashes(&cluster, &channel, 0).await;
    });
}

#[test]
fn a_full_state_reaches_a_node_without_a_replica() {
    run(180, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(2)
        })
        .await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let mut left = 8 << 20;
        for first in (0..10_000).step_by(50) {
            let entry = |number: usize| {
                let bytes = left / (10_000 - number);
                left -= bytes;
                (format!("{number:0200}"), "x".repeat(bytes - 202))
            };
            let set: Value = (first..first + 50).map(entry).collect();
            transact(&apis[0], &channel, json!({ "set": set })).await;
        }
        let one_more = call(
            &apis[1],
            &channel,
            "POST",
            "state",
            json!({"set": {"a": 1}}),
        )
        .await;
        assert!(assert_problem(&one_more, 413).detail.contains("10000 keys"));
        for api in &apis {
            let read = values(api, &channel).await;
            assert_eq!(read.as_object().unwrap().len(), 10_000);
            let (mut socket, _) = connect(api, &channel, "username=ada&state=true").await;
            assert!(next_of(&mut socket, "state").await["set"] == read);
        }
    });
}
