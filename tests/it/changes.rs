//! Messages that change: data, edits, deletions, reactions, threads, streams and search.

use accord_jepsen::{Access, Api, ChannelRef, ClusterOptions, Events, Response, Socket, link_next};
use serde_json::{Value, json};

use crate::multiplex::{ask, next};
use crate::support::{assert_problem, options, run, shared_apis, shared_channel, started};

const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a request for a path below the channel's.
pub async fn call(
    api: &Api,
    channel: &ChannelRef,
    method: &str,
    path: &str,
    body: Value,
) -> Response {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    api.send(method, &format!("{}/{path}", channel.path()), &[JSON], body)
        .await
        .unwrap()
}

/// Like [`call`], but expects success and returns the body.
pub async fn ok(api: &Api, channel: &ChannelRef, method: &str, path: &str, body: Value) -> Value {
    let response = call(api, channel, method, path, body).await;
    assert!(
        (200..300).contains(&response.status),
        "{method} {path}: {}",
        response.text()
    );
    response.json().unwrap_or_default()
}

/// Posts as ada.
pub async fn post(api: &Api, channel: &ChannelRef, mut body: Value) -> Value {
    body["username"] = json!("ada");
    ok(api, channel, "POST", "messages", body).await
}

pub async fn get(api: &Api, channel: &ChannelRef, path: &str) -> Value {
    ok(api, channel, "GET", path, Value::Null).await
}

/// Opens a rich socket, and returns it with its `hello` frame.
pub async fn connect(api: &Api, channel: &ChannelRef, query: &str) -> (Socket, Value) {
    let target = format!("{}?{query}", channel.connect());
    let headers = [("sec-websocket-protocol", "accord.v1")];
    let mut socket = Socket::open(&Access::default(), api.address(), &target, &headers)
        .await
        .unwrap();
    let hello = socket.frame().await.unwrap().raw;
    (socket, hello)
}

/// Returns the frames with a position, up to the one at `last`.
pub async fn until(socket: &mut Socket, last: &str) -> Vec<Value> {
    let mut frames: Vec<Value> = Vec::new();
    while frames.last().is_none_or(|frame| frame["pos"] != last) {
        let frame = socket.frame().await.unwrap().raw;
        if frame["pos"].is_string() && frame["type"] != "ack" {
            frames.push(frame);
        }
    }
    frames
}

pub async fn response_to(socket: &mut Socket, nonce: &str) -> Value {
    let found = socket.find(|frame| (frame.raw["nonce"] == nonce).then(|| frame.raw.clone()));
    found.await.unwrap()
}

pub fn column(items: &[Value], field: &str) -> Value {
    items.iter().map(|item| item[field].clone()).collect()
}

/// Makes one change of each kind through `writer`. The last is at 4.2.
async fn change_everything(writer: &Api, channel: &ChannelRef) {
    post(
        writer,
        channel,
        json!({"message": "first draft", "data": {"v": 1}}),
    )
    .await;
    post(writer, channel, json!({"message": "hunter2"})).await;
    ok(
        writer,
        channel,
        "PATCH",
        "messages/1?username=ada",
        json!({"message": "final"}),
    )
    .await;
    ok(
        writer,
        channel,
        "DELETE",
        "messages/2?username=ada",
        Value::Null,
    )
    .await;
    ok(
        writer,
        channel,
        "PUT",
        "messages/1/reactions/%F0%9F%91%8D?username=bob",
        Value::Null,
    )
    .await;
    post(writer, channel, json!({"message": "a reply", "thread": 1})).await;
    post(writer, channel, json!({"streaming": true})).await;
    ok(
        writer,
        channel,
        "POST",
        "messages/4/append?username=ada",
        json!({"index": 0, "text": "to "}),
    )
    .await;
    ok(
        writer,
        channel,
        "POST",
        "messages/4/append?username=ada",
        json!({"index": 1, "text": "ken", "end": true}),
    )
    .await;
}

#[test]
fn every_node_delivers_and_replays_changes_with_or_without_a_replica() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(2)
        })
        .await;
        let apis = [cluster.api(1), cluster.api(2)];
        let channel = &apis[0].new_channel().await.unwrap();
        let mut sockets = Vec::new();
        for api in &apis {
            let (live, hello) = connect(api, channel, "username=bob&changes=true").await;
            assert_eq!(hello["pos"], "0");
            let (released, hello) = connect(api, channel, "username=old").await;
            assert_eq!(hello.get("pos"), None);
            sockets.push((live, released));
        }
        change_everything(&apis[1], channel).await;

        for (api, (live, released)) in apis.iter().zip(&mut sockets) {
            let frames = until(live, "4.2").await;
            assert_eq!(
                column(&frames, "pos"),
                json!(["1", "2", "2.1", "2.2", "2.3", "3", "4", "4.1", "4.2"])
            );
            let edited_at = &frames[2]["edited_at"];
            let edited = json!({"type": "edited", "pos": "2.1", "seq": 1, "message": "final", "data": {"v": 1}, "edited_at": edited_at});
            assert_eq!(frames[2], edited);
            assert_eq!(
                frames[3],
                json!({"type": "deleted", "pos": "2.2", "seq": 2})
            );
            let reaction = json!({"type": "reaction", "pos": "2.3", "seq": 1, "key": "👍", "username": "bob", "on": true, "count": 1});
            assert_eq!(frames[4], reaction);
            let end = json!({"type": "appended", "pos": "4.2", "seq": 4, "index": 1, "text": "ken", "end": true});
            assert_eq!(frames[8], end);

            for seq in 1..=4 {
                let frame = released
                    .find(|it| (it.raw["type"] != "presence").then(|| it.raw.clone()))
                    .await
                    .unwrap();
                assert_eq!(
                    (&frame["type"], &frame["seq"], frame.get("pos")),
                    (&json!("message"), &json!(seq), None)
                );
            }

            let response = call(
                api,
                channel,
                "GET",
                "messages?after=0&username=bob",
                Value::Null,
            )
            .await;
            assert_eq!(response.header("accord-pos"), Some("4.2"));
            let page: Vec<Value> = response.json().unwrap();
            assert_eq!(
                column(&page, "message"),
                json!(["final", "", "a reply", "to ken"])
            );
            assert_eq!(column(&page, "updated"), json!(["2.3", "2.2", null, "4.2"]));
            assert_eq!(
                page[0]["reactions"],
                json!([{"key": "👍", "count": 1, "me": true}])
            );
            assert_eq!(
                page[0]["replies"],
                json!({"count": 1, "last_seq": 3, "visible": 1})
            );
            assert_eq!(page[1]["deleted"], true);
            assert_eq!(
                get(api, channel, "messages/1").await["reactions"][0]["me"],
                false
            );
            assert_eq!(
                get(api, channel, "messages/1/replies").await,
                json!([page[2]])
            );
            assert_eq!(get(api, channel, "search?q=KEN+to").await, json!([page[3]]));
            assert_eq!(get(api, channel, "search?q=hunter2").await, json!([]));

            // The tail still holds the original texts, but a replay must not.
            let (mut resumed, _) = connect(api, channel, "username=bob&changes=true&after=0").await;
            let mut replayed = until(&mut resumed, "4").await;
            for message in &mut replayed {
                message
                    .as_object_mut()
                    .unwrap()
                    .retain(|field, _| field != "type" && field != "pos");
            }
            assert_eq!(replayed, page);
            assert_eq!(until(&mut resumed, "4.2").await, frames[8..]);
            let (mut resumed, _) = connect(api, channel, "username=old&after=1").await;
            assert_eq!(resumed.message().await.unwrap().message, "");
            let (mut resumed, _) =
                connect(api, channel, "username=bob&changes=true&after=2.1").await;
            assert_eq!(until(&mut resumed, "3").await[..2], frames[3..5]);
            let (mut resumed, _) =
                connect(api, channel, "username=bob&changes=true&after=4.1").await;
            assert_eq!(until(&mut resumed, "4.2").await, frames[8..]);
        }
    });
}

#[test]
fn a_subscriber_inside_a_lagging_feed_s_gap_gets_every_change() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(3)
        })
        .await;
        let channel = &cluster.api(1).new_channel().await.unwrap();
        let holder = cluster
            .api(1)
            .channel_view(&channel.channel)
            .await
            .unwrap()
            .replicas[0];
        let other = holder % 3 + 1;
        let (writer, reader) = (&cluster.api(holder), &cluster.api(other));
        let (mut first, _) = connect(reader, channel, "username=bob&changes=true").await;
        // The feed's pending poll gets message 1. It then misses more batches than the replica caches.
        cluster.pause(other).unwrap();
        post(writer, channel, json!({"message": "one"})).await;
        post(writer, channel, json!({"message": "two"})).await;
        ok(writer, channel, "DELETE", "messages/2", Value::Null).await;
        for _ in 0..70 {
            post(writer, channel, json!({"message": "more"})).await;
        }
        cluster.resume(other).unwrap();
        until(&mut first, "72").await;
        let (mut second, _) = connect(reader, channel, "username=bob&changes=true&after=2").await;
        assert_eq!(until(&mut second, "3").await[0]["type"], "deleted");
    });
}

#[test]
fn event_streams_and_joins_resume_from_a_position() {
    run(60, async {
        let [first, second, _] = shared_apis().await;
        let channel = &first.new_channel().await.unwrap();
        change_everything(&first, channel).await;
        let page = call(&second, channel, "GET", "messages", Value::Null).await;
        let era = page.header("accord-era").unwrap();

        let (access, target) = (
            Access::default(),
            format!("{}/events?changes=true", channel.path()),
        );
        let open = async |id: &str| {
            Events::open_with(&access, second.address(), &target, &[("Last-Event-ID", id)]).await
        };
        let mut events = open(&format!("{era}:2.2")).await.unwrap();
        for pos in ["2.2", "2.3", "3"] {
            assert_eq!(
                events.next().await.unwrap().raw_id,
                Some(format!("{era}:{pos}"))
            );
        }
        for (id, status) in [("another:2.2", 410), ("2.x", 400), ("4.3", 400)] {
            assert_eq!(open(id).await.err().unwrap().0, status, "{id}");
        }

        let mut socket = second.connect_many("ada").await.unwrap();
        ask(&mut socket, "join", channel, json!({"after": "4.1"})).await;
        assert_eq!(next(&mut socket, "error", channel).await["status"], 400);
        ask(
            &mut socket,
            "join",
            channel,
            json!({"after": "4.1", "changes": true}),
        )
        .await;
        assert_eq!(next(&mut socket, "joined", channel).await["pos"], "4.2");
        assert_eq!(next(&mut socket, "appended", channel).await["text"], "ken");
        ask(&mut socket, "delete", channel, json!({"seq": 4})).await;
        assert_eq!(next(&mut socket, "deleted", channel).await["pos"], "4.3");
    });
}

#[test]
fn a_cached_page_is_never_confirmed_after_a_change() {
    run(60, async {
        let (api, channel) = &shared_channel().await;
        post(api, channel, json!({"message": "one"})).await;
        let read = async |query: &str, tag: &str| {
            let target = format!("{}{query}", channel.messages());
            let response = api
                .send("GET", &target, &[("if-none-match", tag)], "")
                .await
                .unwrap();
            (response.status, response.header("etag").unwrap().to_owned())
        };
        assert_eq!(read("", "\"1\"").await.0, 304);
        let (_, before) = read("?changes=true", "\"none\"").await;
        assert_eq!(read("?changes=true", &before).await.0, 304);
        let (status, of_ada) = read("?changes=true&username=ada", &before).await;
        assert_eq!(status, 200);
        assert_eq!(read("?changes=true&username=ada", &of_ada).await.0, 304);
        assert_eq!(read("?changes=true&username=bea", &of_ada).await.0, 200);
        ok(api, channel, "DELETE", "messages/1", Value::Null).await;
        assert_eq!(read("", "\"1\"").await, (200, "\"1\"".to_owned()));
        let (status, after) = read("?changes=true", &before).await;
        assert_eq!((status, read("?changes=true", &after).await.0), (200, 304));
    });
}

#[test]
fn bad_changes_name_their_cause_and_change_nothing() {
    run(60, async {
        let (api, channel) = &shared_channel().await;
        change_everything(api, channel).await;
        post(api, channel, json!({"streaming": true})).await;
        let before = get(api, channel, "messages").await;
        let (text, none) = (json!({"message": "x"}), Value::Null);
        let deep = (0..40).fold(json!({}), |inner, _| json!({ "a": inner }));
        let large = json!({"a": "x".repeat(16_384)});
        let long_key = format!("messages/1/reactions/{}?username=ada", "x".repeat(65));
        let posted =
            |field: &str, value: Value| json!({"username": "ada", "message": "x", field: value});
        for (method, path, body, status, problem) in [
            (
                "PATCH",
                "messages/1?username=bob",
                text.clone(),
                403,
                "not-author",
            ),
            (
                "DELETE",
                "messages/1?username=bob",
                none.clone(),
                403,
                "not-author",
            ),
            (
                "POST",
                "messages/5/stop?username=bob",
                none.clone(),
                403,
                "not-author",
            ),
            ("PATCH", "messages/1", text.clone(), 400, "bad-request"),
            (
                "PATCH",
                "messages/2?username=ada",
                text.clone(),
                409,
                "message-deleted",
            ),
            (
                "PATCH",
                "messages/5?username=ada",
                text.clone(),
                409,
                "still-streaming",
            ),
            (
                "PATCH",
                "messages/9?username=ada",
                text.clone(),
                404,
                "unknown-message",
            ),
            (
                "PATCH",
                "messages/1.1?username=ada",
                text.clone(),
                400,
                "bad-request",
            ),
            (
                "PATCH",
                "messages/1?username=ada",
                json!({}),
                400,
                "bad-request",
            ),
            (
                "PATCH",
                "messages/3?username=ada",
                json!({"message": ""}),
                400,
                "bad-request",
            ),
            (
                "PATCH",
                "messages/1?username=ada",
                json!({"data": large}),
                400,
                "bad-request",
            ),
            ("GET", "messages/0", none.clone(), 404, "unknown-message"),
            (
                "GET",
                "messages/9/replies",
                none.clone(),
                404,
                "unknown-message",
            ),
            ("GET", "search?q=+", none.clone(), 400, "bad-request"),
            (
                "PUT",
                "messages/2/reactions/x?username=ada",
                none.clone(),
                409,
                "message-deleted",
            ),
            ("PUT", &long_key, none.clone(), 400, "bad-request"),
            (
                "POST",
                "messages/4/append?username=ada",
                json!({"index": 2, "text": "x"}),
                409,
                "not-streaming",
            ),
            (
                "POST",
                "messages/5/append?username=ada",
                json!({"index": 1, "text": "x"}),
                409,
                "append-skipped",
            ),
            (
                "POST",
                "messages",
                posted("thread", json!(3)),
                400,
                "bad-request",
            ),
            (
                "POST",
                "messages",
                posted("thread", json!(2)),
                409,
                "message-deleted",
            ),
            ("POST", "messages", posted("data", deep), 400, "bad-request"),
            (
                "POST",
                "messages",
                posted("data", json!([1])),
                400,
                "bad-request",
            ),
            (
                "POST",
                "messages",
                posted("data", large.clone()),
                400,
                "bad-request",
            ),
            (
                "POST",
                "messages",
                posted("timestamp", json!(1)),
                400,
                "bad-request",
            ),
            (
                "POST",
                "messages",
                posted("follows", json!("unknown")),
                409,
                "not-stored",
            ),
        ] {
            let response = call(api, channel, method, path, body).await;
            assert_eq!(
                assert_problem(&response, status).kind,
                format!("/problems/{problem}"),
                "{method} {path}"
            );
        }
        assert_eq!(get(api, channel, "messages").await, before);
    });
}

#[test]
fn a_socket_pipelines_a_stream_that_the_asker_can_stop() {
    run(60, async {
        let [first, second, _] = shared_apis().await;
        let channel = &first.new_channel().await.unwrap();
        let question = post(&first, channel, json!({"message": "why?"})).await;
        let (mut bot, _) = connect(&second, channel, "username=bot&receive=false").await;
        let open =
            json!({"type": "send", "nonce": "open", "streaming": true, "reply_to": question["id"]});
        bot.send_json(&open).await.unwrap();
        assert_eq!(response_to(&mut bot, "open").await["streaming"], true);
        // The second half repeats the first, as a client does after a reconnect.
        for (nonce, index) in (0..300).chain(0..300).enumerate() {
            let append = json!({"type": "append", "nonce": nonce.to_string(), "seq": 2, "index": index, "text": format!("{index} ")});
            bot.send_json(&append).await.unwrap();
        }
        assert_eq!(response_to(&mut bot, "599").await["index"], 299);
        let text: String = (0..300).map(|index| format!("{index} ")).collect();
        assert_eq!(get(&first, channel, "messages/2").await["message"], text);

        let skipped =
            json!({"type": "append", "nonce": "skipped", "seq": 2, "index": 301, "text": "x"});
        bot.send_json(&skipped).await.unwrap();
        assert_eq!(response_to(&mut bot, "skipped").await["expected"], 300);
        let stopped = ok(
            &first,
            channel,
            "POST",
            "messages/2/stop?username=ada",
            Value::Null,
        )
        .await;
        assert_eq!(
            (&stopped["interrupted"], stopped.get("streaming")),
            (&json!(true), None)
        );
        assert_eq!(stopped["message"], text);
    });
}

#[test]
fn keys_make_changes_idempotent_and_order_sends() {
    run(60, async {
        let (api, channel) = &shared_channel().await;
        let (mut socket, _) = connect(api, channel, "username=ada&receive=false").await;
        for frame in [
            json!({"type": "send", "nonce": "a", "message": "one"}),
            json!({"type": "send", "nonce": "b", "message": "two", "follows": "a"}),
            json!({"type": "send", "nonce": "c", "message": " "}),
            json!({"type": "send", "nonce": "d", "message": "lost", "follows": "c"}),
            json!({"type": "edit", "nonce": "e", "seq": 1, "message": "older"}),
            json!({"type": "edit", "nonce": "f", "seq": 1, "message": "newer"}),
            json!({"type": "edit", "nonce": "e", "seq": 1, "message": "older"}),
            json!({"type": "react", "nonce": "g", "seq": 1, "key": "x"}),
            json!({"type": "react", "nonce": "h", "seq": 1, "key": "x", "on": false}),
            json!({"type": "react", "nonce": "g", "seq": 1, "key": "x"}),
        ] {
            socket.send_json(&frame).await.unwrap();
        }
        let mut responses = Vec::new();
        for _ in 0..10 {
            responses.push(socket.frame().await.unwrap().raw);
        }
        assert_eq!(
            column(&responses[..4], "status"),
            json!([null, null, 400, 409])
        );
        assert_eq!(
            column(&responses[4..], "pos"),
            json!(["2.1", "2.2", "2.1", "2.3", "2.4", "2.3"])
        );
        let message = get(api, channel, "messages/1").await;
        assert_eq!(
            (&message["message"], message.get("reactions")),
            (&json!("newer"), None)
        );
    });
}

#[test]
fn data_is_kept_as_written_also_in_a_scheduled_reply() {
    run(60, async {
        let (api, channel) = &shared_channel().await;
        let body = "{\"username\":\"ada\",\"timestamp\":1000,\"data\":{\n \"z\": 1.10,\n \"a\": 12345678901234567890123\n}}";
        let posted = api
            .send("POST", &channel.messages(), &[JSON], body)
            .await
            .unwrap();
        let read = call(api, channel, "GET", "messages/1", Value::Null).await;
        assert_eq!(read.text(), posted.text());
        assert!(
            read.text().contains(r#""timestamp":1000,"#),
            "{}",
            read.text()
        );
        assert!(
            read.text()
                .contains(r#""data":{"z":1.10,"a":12345678901234567890123}"#)
        );

        let (mut socket, _) = connect(api, channel, "username=ada&changes=true").await;
        post(
            api,
            channel,
            json!({"data": {"n": 2}, "thread": 1, "deliver_at": 1_000_000_000_000_u64}),
        )
        .await;
        let delivered = until(&mut socket, "2").await.remove(0);
        assert_eq!(
            (&delivered["data"], &delivered["thread"]),
            (&json!({"n": 2}), &json!(1))
        );
        let edit = json!({"message": "text", "data": null});
        let edited = ok(api, channel, "PATCH", "messages/1?username=ada", edit).await;
        assert_eq!(
            (edited.get("data"), &edited["replies"]["count"]),
            (None, &json!(1))
        );
    });
}

#[test]
fn a_search_and_a_thread_continue_by_link() {
    run(60, async {
        let (api, channel) = &shared_channel().await;
        post(api, channel, json!({"message": "root"})).await;
        for text in ["Größe & a", "other", "GRÖSSE &", "größe &"] {
            post(api, channel, json!({"message": text, "thread": 1})).await;
        }
        for (path, expected) in [
            ("search?limit=2&q=gr%C3%B6%C3%9Fe+%26", json!([5, 4, 2])),
            ("messages/1/replies?limit=3", json!([2, 3, 4, 5])),
        ] {
            let (mut found, mut target) = (Vec::new(), Some(format!("{}/{path}", channel.path())));
            while let Some(next) = target {
                let response = api.get(&next).await.unwrap();
                found.extend(response.json::<Vec<Value>>().unwrap());
                target = link_next(&response);
            }
            assert_eq!(column(&found, "seq"), expected);
        }
    });
}
