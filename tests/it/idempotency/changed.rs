//! A repeated key or index never confirms a text that was not stored.

use accord_jepsen::{Api, ChannelRef, ClusterOptions, Response, Socket, wait_until};
use serde_json::{Value, json};

use crate::changes::{call, column, connect, get, ok, post, response_to};
use crate::erasure::{request_erasure, wait_erased};
use crate::support::{SOON, assert_problem, options, run, shared_channel, started};

const FIRST: &str = "messages/1?username=ada";

async fn keyed(
    api: &Api,
    channel: &ChannelRef,
    route: &str,
    key: &str,
    mut body: Value,
) -> Response {
    body["username"] = json!("ada");
    let target = format!("{}/{route}", channel.path());
    api.post_json(&target, &body, &[("idempotency-key", key)])
        .await
        .unwrap()
}

async fn exchange(socket: &mut Socket, frame: Value) -> Value {
    socket.send_json(&frame).await.unwrap();
    response_to(socket, frame["nonce"].as_str().unwrap()).await
}

async fn wait_for_first(api: &Api, channel: &ChannelRef, status: u16) {
    let found = wait_until("the first message", SOON, || async {
        let response = call(api, channel, "GET", FIRST, Value::Null).await;
        (response.status == status)
            .then_some(())
            .ok_or(response.text())
    });
    found.await.unwrap();
}

#[test]
fn a_repeated_key_shows_the_stored_message_or_is_rejected() {
    run(120, async {
        let (api, channel) = &shared_channel().await;
        let (socket, _) = &mut connect(api, channel, "username=ada").await;
        let send = |key, text| keyed(api, channel, "messages", key, json!({"message": text}));
        let transact = |text| {
            keyed(
                api,
                channel,
                "state",
                "k",
                json!({"add": {"n": 1}, "message": {"message": text}}),
            )
        };
        let edit = |nonce, text| json!({"type": "edit", "nonce": nonce, "seq": 1, "message": text});
        assert_eq!(transact("draft").await.status, 200);
        exchange(socket, edit("e", "second")).await;
        assert_eq!(exchange(socket, edit("e", "other")).await["status"], 422);
        for (method, body, stored) in [
            ("PATCH", json!({"message": "third"}), "third"),
            ("DELETE", Value::Null, ""),
        ] {
            ok(api, channel, method, FIRST, body).await;
            let message = get(api, channel, FIRST).await;
            assert_eq!(send("k", "other").await.json::<Value>().unwrap(), message);
            assert_eq!(
                transact("other").await.json::<Value>().unwrap()["message"],
                message
            );
            for frame in [
                json!({"type": "send", "nonce": "k", "message": "other"}),
                edit("e", "other"),
            ] {
                let ack = exchange(socket, frame).await;
                assert_eq!(
                    (&ack["message"], &ack["deleted"]),
                    (&json!(stored), &message["deleted"])
                );
            }
        }

        let unchanged = send("u", "unchanged").await.text();
        send("l", "last").await;
        let (policy, headers) = (
            r#"{"retention":{"max_messages":1}}"#,
            [("content-type", "application/json")],
        );
        api.send("PATCH", &channel.path(), &headers, policy)
            .await
            .unwrap();
        wait_for_first(api, channel, 410).await;
        assert_eq!(send("u", "unchanged").await.text(), unchanged);
        for response in [
            send("u", "other").await,
            send("k", "other").await,
            transact("other").await,
        ] {
            assert_problem(&response, 422);
        }
        assert_eq!(exchange(socket, edit("e", "other")).await["status"], 410);
    });
}

#[test]
fn a_retry_with_other_words_is_not_joined_to_the_first_attempt() {
    run(120, async {
        let (api, channel) = &shared_channel().await;
        post(api, channel, json!({"streaming": true})).await;
        for (words, statuses) in [
            (&["It ", "is "][..], json!([null, null])),
            (
                &["It ", "was ", "not ", "safe"],
                json!([null, 422, 409, 409]),
            ),
            (&["It ", "is ", "safe"], json!([null, null, null])),
        ] {
            let (socket, _) = &mut connect(api, channel, "username=ada").await;
            for (index, text) in words.iter().enumerate() {
                let append = json!({"type": "append", "nonce": text, "seq": 1, "index": index, "text": text});
                socket.send_json(&append).await.unwrap();
            }
            let mut responses = Vec::new();
            for text in words {
                responses.push(response_to(socket, text).await);
            }
            assert_eq!(column(&responses, "status"), statuses);
        }
        assert_eq!(get(api, channel, FIRST).await["message"], "It is safe");
    });
}

#[test]
fn the_key_of_a_delivered_and_deleted_message_schedules_nothing() {
    run(120, async {
        let (api, channel) = &shared_channel().await;
        let schedule = |text| {
            keyed(
                api,
                channel,
                "messages",
                "k",
                json!({"message": text, "deliver_at": 1_u64 << 40}),
            )
        };
        let first = schedule("soon").await.text();
        wait_for_first(api, channel, 200).await;
        assert_eq!(schedule("soon").await.text(), first);
        ok(api, channel, "DELETE", FIRST, Value::Null).await;
        assert_problem(&schedule("other").await, 422);
    });
}

#[test]
fn every_node_compares_repeats_after_an_erasure_and_a_failover() {
    run(240, async {
        let cluster = started(ClusterOptions {
            replication: 3,
            ..options(4)
        })
        .await;
        let api = &cluster.api(1);
        let channel = &api.new_channel().await.unwrap();
        keyed(api, channel, "messages", "k", json!({"message": "secret"})).await;
        ok(api, channel, "DELETE", FIRST, Value::Null).await;
        post(api, channel, json!({"streaming": true})).await;
        let (route, texts) = ("messages/2/append?username=ada", ["one ", "", "two"]);
        let append = |index: usize, text: usize| json!({"index": index, "text": texts[text % 3], "end": index == 2});
        for index in 0..3 {
            ok(api, channel, "POST", route, append(index, index)).await;
        }
        request_erasure(api).await;
        wait_erased(api, 4).await;
        let leader = api.leader_of(channel, SOON).await.unwrap();
        cluster.kill(leader).unwrap();
        for api in &cluster.apis(&cluster.others(leader)) {
            wait_for_first(api, channel, 200).await;
            for index in 0..3 {
                ok(api, channel, "POST", route, append(index, index)).await;
                assert_problem(
                    &call(api, channel, "POST", route, append(index, index + 1)).await,
                    422,
                );
            }
            let repeat = keyed(api, channel, "messages", "k", json!({"message": "other"})).await;
            assert_eq!(repeat.json::<Value>().unwrap()["deleted"], true);
            assert_eq!(get(api, channel, "messages/2").await["message"], "one two");
        }
    });
}
