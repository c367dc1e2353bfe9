//! Below feature level 12, agents and subscriptions store nothing that a node of level 11 cannot read.

use accord_jepsen::ClusterOptions;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{LEVEL_11, first_channel, start_with};
use crate::agents::openai;
use crate::agents::stage::Room;
use crate::agents::workers::Held;
use crate::changes::connect;
use crate::subscriptions::{Worker, in_server};
use crate::support::{options, run};

const HOUR_MS: u64 = 3_600_000;

/// `S` is a server, `C` a conversation with its agent, `J` a leased job and `U` a subscription. Message 2 is a stream.
#[rustfmt::skip]
const REQUESTS: &[(&str, &str)] = &[
    ("PUT S/agents/new", r#"{"kind":"worker","attempts_max":2}"#),
    ("PUT S/agents/new", r#"{"kind":"worker","backoff_max_ms":10}"#),
    ("PUT S/agents/new", r#"{"kind":"worker","serial":true}"#),
    ("PUT S/agents/new", r#"{"kind":"model","provider":"ask","reply":"stream","parts":true}"#),
    ("POST C/messages", r#"{"username":"ann","message":"a","supersedes":1}"#),
    ("POST C/state?username=ann", r#"{"set":{"a":1},"message":{"message":"a","supersedes":1}}"#),
    ("POST C/messages/2/append?username=ann", r#"{"index":0,"part":{"id":"a","type":"b"}}"#),
    ("POST J/append", r#"{"index":0,"part":{"id":"a","type":"b"}}"#),
    ("POST J/append", r#"{"index":0,"text":"a","restart":true}"#),
    ("POST J/heartbeat", r#"{"steps":{"a":1}}"#),
    ("POST J/wait", r#"{"for_ms":1}"#),
    ("POST J/wait", r#"{"message":"a","key":"k"}"#),
    ("POST J/wait", r#"{"message":"a","steps":{"a":1}}"#),
    ("POST J/release", "{}"),
    ("POST J/complete", r#"{"message":"a","truncated":true}"#),
    ("POST J/fail", r#"{"error":"a","retry_after_ms":1}"#),
    ("POST J/fail", r#"{"error":"a","detail":"b"}"#),
    ("POST J/fail", r#"{"error":"a","steps":{"a":1}}"#),
    ("POST J/fail", r#"{"error":"a","steps":{"a":1},"retry":false}"#),
    ("POST J/fail", r#"{"error":"a","reason":"edited"}"#),
    ("POST U/extend", r#"{"receipts":[]}"#),
    ("POST U/isolate", r#"{"receipts":[]}"#),
    ("POST U/skip", r#"{"receipts":[]}"#),
];
const FRAMES: [&str; 3] = [
    r#"{"type":"send","message":"a","supersedes":1}"#,
    r#"{"type":"transact","set":{"a":1},"message":{"message":"a","supersedes":1}}"#,
    r#"{"type":"append","seq":2,"index":0,"part":{"id":"a","type":"b"}}"#,
];

#[test]
fn new_fields_and_routes_wait_for_the_upgrade() {
    run(120, async {
        let model = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1", model.local_addr().unwrap());
        let extra = openai("ask", &url, "shared = true");
        let cluster = start_with(
            ClusterOptions {
                extra,
                ..options(1)
            },
            LEVEL_11,
        )
        .await;
        let api = cluster.api(1);
        let mut channel = first_channel(&api).await;
        let server = format!("/api/servers/{}", channel.server);
        let (agent, is_json) = (
            format!("{server}/agents/bot"),
            ("content-type", "application/json"),
        );
        let definition = r#"{"kind":"worker","reply":"stream","triggers":["direct"]}"#;
        let defined = api.send("PUT", &agent, &[is_json], definition).await;
        assert_eq!(defined.unwrap().status, 200);
        let direct = format!("{server}/direct?username=ann");
        let opened = api.post_json(&direct, &json!({"agent": "bot"}), &[]).await;
        let opened: Value = opened.unwrap().json().unwrap();
        channel.channel = opened["id"].as_str().unwrap().into();
        let definition = json!({"direct": true, "types": ["edited"]});
        let worker = Worker::create(&api, &in_server(&channel, "w"), definition).await;
        let room = Room { api, channel };
        let (api, conversation) = (&room.api, room.channel.path());
        room.post(&["refund"]).await;
        let held = Held::claim(api, &agent, HOUR_MS).await;
        room.post_with(json!({"message": "a", "streaming": true}))
            .await;

        let before = room.get("/messages").await;
        for &(request, body) in REQUESTS {
            let (method, path) = request.split_once(' ').unwrap();
            let base = match &path[..1] {
                "S" => &server,
                "C" => &conversation,
                "J" => &held.path,
                _ => &worker.path,
            };
            let target = format!("{base}{}", &path[1..]);
            let mut headers = vec![is_json];
            headers.extend(
                path.starts_with('J')
                    .then_some(("accord-lease", &*held.lease)),
            );
            let response = api.send(method, &target, &headers, body).await.unwrap();
            assert_eq!(response.status, 501, "{path} {body}: {}", response.text());
        }
        for frame in FRAMES {
            let (mut socket, _) = connect(api, &room.channel, "username=ann").await;
            let frame: Value = serde_json::from_str(frame).unwrap();
            socket.send_json(&frame).await.unwrap();
            assert_eq!(socket.refusal().await.unwrap().1.status, 501, "{frame}");
        }
        assert_eq!(room.get("/messages").await, before);

        // The node adds no field of its own either.
        held.append(api, 0, "a").await;
        let waiting = held.act(api, "wait", json!({"message": "May I?"})).await;
        room.post_with(json!({"message": "yes", "reply_to": waiting["question"]["id"]}))
            .await;
        let mut resumed = Held::claim(api, &agent, HOUR_MS).await;
        while resumed.path != held.path {
            resumed = Held::claim(api, &agent, HOUR_MS).await;
        }
        resumed
            .act(api, "fail", json!({"error": "a", "retry": false}))
            .await;
        let (notice, question) = (room.get("/messages/3").await, room.get("/messages/4").await);
        let edit = &worker.pull(json!({})).await[0]["events"][0];
        for (object, field) in [
            (&resumed.job, "command_revision"),
            (&resumed.job, "question"),
            (&question, "job"),
            (&notice, "failed"),
            (edit, "username"),
        ] {
            assert!(!object.as_object().unwrap().contains_key(field), "{object}");
        }
    });
}
