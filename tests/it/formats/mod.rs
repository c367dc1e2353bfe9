//! Data that earlier builds stored opens whole. A fixture is never rebuilt: a new format gets a new one.

mod level_12;

use std::process::Command;

use accord_jepsen::{
    Api, ChannelRef, Cluster, ClusterOptions, post_until_acknowledged, wait_until,
};
use serde_json::{Value, json};

use crate::changes::{call, column, connect, get, ok, until};
use crate::copies::{ended, unused_node};
use crate::erasure::files::Files;
use crate::erasure::{request_erasure, wait_erased};
use crate::support::{SOON, assert_problem, options, run};
use crate::writer::read_whole;

/// Three stopped nodes at feature level 4. The second channel was made while node 2 was down.
const FORMAT_5: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/format-5.tar.gz"
);

/// Three killed nodes at feature level 5, after an erasure: a renamed channel with each kind of change, a trimmed
/// channel, and a deleted one.
pub const LEVEL_5: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/level-5.tar.gz"
);

/// A killed node at feature level 8: a public channel that bea has joined, a private one of ada and bea, and
/// their direct conversation, which bea has left. Each has three messages, and bea marked the first.
const LEVEL_8: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/level-8.tar.gz"
);

/// A killed node at feature level 9. Its transactions set and deleted 2,048 keys, were erased, and then left a
/// message, a counter, a tombstone, and the stored results of the keys `added` and `rejected`.
const LEVEL_9: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/level-9.tar.gz"
);

/// The node of [`LEVEL_8`], upgraded to feature level 10 and killed after bea left the public channel.
const LEVEL_10: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/level-10.tar.gz"
);

/// A killed node at feature level 11. Its channel has a trimmed root, and a reply that was streamed as "to " and
/// "ken". An erasure has removed a former member from the change logs.
const LEVEL_11: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/level-11.tar.gz"
);

/// A killed node at feature level 10. Its change logs name the member of a deleted private channel, after an erasure.
const NAMES_10: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/it/formats/names-10.tar.gz"
);

pub async fn start_from(fixture: &str) -> Cluster {
    start_nodes_from(3, fixture).await
}

async fn start_nodes_from(nodes: u64, fixture: &str) -> Cluster {
    start_with(options(nodes), fixture).await
}

async fn start_with(options: ClusterOptions, fixture: &str) -> Cluster {
    let cluster = Cluster::prepare(options).unwrap();
    for node in cluster.ids() {
        std::fs::create_dir_all(cluster.data_dir(node)).unwrap();
        let mut tar = Command::new("tar");
        tar.args([
            "-xzf",
            fixture,
            "--strip-components=1",
            &format!("node-{node}"),
        ]);
        assert!(
            tar.current_dir(cluster.data_dir(node))
                .status()
                .unwrap()
                .success()
        );
        cluster.start_node(node).unwrap();
    }
    cluster.wait_all_ready().await.unwrap();
    cluster
}

#[test]
fn format_5_opens_whole() {
    run(120, async {
        let cluster = start_from(FORMAT_5).await;
        let apis = cluster.apis(&cluster.ids());
        for api in &apis {
            assert_eq!(api.cluster().await.unwrap().feature_level, 4);
            let server = api.servers().await.unwrap().remove(0);
            let channels = api.channels(&server.id).await.unwrap();
            assert_eq!(channels.len(), 2);
            let expected = [("all up", [1, 2, 3]), ("node 2 down", [3, 1, 2])];
            for (channel, (name, replicas)) in channels.into_iter().zip(expected) {
                assert_eq!(
                    api.channel_view(&channel.id).await.unwrap().replicas,
                    replicas
                );
                let channel = ChannelRef {
                    server: server.id.clone(),
                    channel: channel.id,
                };
                let messages = read_whole(api, &channel).await;
                let texts: Vec<_> = messages.iter().map(|it| it.message.clone()).collect();
                assert_eq!(
                    texts[..2],
                    [format!("first in {name}"), format!("second in {name}")]
                );
                let key = format!("through {}", api.node());
                let posted =
                    post_until_acknowledged(&apis, &channel, "bob", "more", &key, SOON).await;
                assert_eq!(posted.unwrap().seq, messages.len() as u64 + 1);
            }
        }
    });
}

#[test]
fn the_data_of_level_10_has_a_usage_after_the_upgrade() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_10).await;
        let api = cluster.api(1);
        let server = format!("/api/servers/{}", api.servers().await.unwrap()[0].id);
        let usage = format!("{server}/usage");
        for (method, rest) in [("DELETE", ""), ("GET", "/deletion"), ("GET", "/export")] {
            let target = format!("/api/users/ada{rest}");
            assert_problem(&api.send(method, &target, &[], "").await.unwrap(), 501);
        }
        assert_problem(&api.get(&usage).await.unwrap(), 501);
        let upgraded = api.send("POST", "/api/cluster/upgrade", &[], "").await;
        assert_eq!(upgraded.unwrap().status, 200);
        let found = wait_until("the usage", SOON, || async {
            let found: Value = api.get(&usage).await.unwrap().json().unwrap();
            let is_whole = found["channels"] == 3 && found["messages"] == 9;
            is_whole.then(|| found.clone()).ok_or(found.to_string())
        });
        let stored_bytes = found.await.unwrap()["stored_bytes"].as_u64().unwrap();
        assert!(stored_bytes > 9 * 32, "{stored_bytes}");
    });
}

#[test]
fn the_nodes_of_level_5_change_only_after_the_upgrade() {
    run(120, async {
        let cluster = start_from(LEVEL_5).await;
        cluster.kill(3).unwrap();
        let config = cluster.config_path(3);
        let before = std::fs::read_to_string(config).unwrap();
        std::fs::write(config, before.clone() + &unused_node(4)).unwrap();
        cluster.start_node(3).unwrap();
        assert_eq!(ended(&cluster, 3).await, Some(1));
        assert!(cluster.log(3).contains("a cluster of the nodes 1, 2, 3"));
        std::fs::write(config, before).unwrap();
        cluster.start_node(3).unwrap();
        cluster.wait_all_ready().await.unwrap();

        let api = cluster.api(1);
        let dry_run = api.send("POST", "/api/cluster/upgrade?dry_run=true", &[], "");
        assert_problem(&dry_run.await.unwrap(), 400);
        let drain = "/api/cluster/nodes/3/drain";
        for target in [drain, "/api/cluster/nodes/3/drain?dry_run=true"] {
            assert_problem(&api.send("PUT", target, &[], "").await.unwrap(), 501);
        }
        assert_eq!(api.get("/api/cluster/moves").await.unwrap().status, 200);
        let finalized = wait_until("the upgrade", SOON, || async {
            let answer = api
                .send("POST", "/api/cluster/upgrade", &[], "")
                .await
                .unwrap();
            (answer.status == 200).then_some(()).ok_or(answer.text())
        });
        finalized.await.unwrap();
        assert_eq!(api.send("PUT", drain, &[], "").await.unwrap().status, 202);
    });
}

#[test]
fn text_in_format_5_is_erased_only_after_the_upgrade() {
    run(120, async {
        let cluster = start_from(FORMAT_5).await;
        let api = cluster.api(1);
        let early = api.send("POST", "/api/cluster/erase", &[], "").await;
        assert_problem(&early.unwrap(), 501);
        let finalized = api.send("POST", "/api/cluster/upgrade", &[], "").await;
        assert_eq!(finalized.unwrap().status, 200);
        let server = api.servers().await.unwrap().remove(0).id;
        let channel = api.channels(&server).await.unwrap().remove(0).id;
        let channel = ChannelRef { server, channel };
        let is_stored = |node, text| !Files::read(cluster.data_dir(node)).with(text).is_empty();
        assert!(is_stored(2, "first in all up"));
        let first = format!("{}/1", channel.messages());
        assert_eq!(
            api.send("DELETE", &first, &[], "").await.unwrap().status,
            204
        );
        request_erasure(&api).await;
        wait_erased(&api, 3).await;
        for node in cluster.ids() {
            assert!(!is_stored(node, "first in all up"));
            let messages = read_whole(&cluster.api(node), &channel).await;
            assert_eq!(messages[1].message, "second in all up");
        }
    });
}

#[test]
fn changes_at_level_5_open_whole() {
    run(120, async {
        let cluster = start_from(LEVEL_5).await;
        for api in &cluster.apis(&cluster.ids()) {
            let server = api.servers().await.unwrap().remove(0).id;
            let channels = api.channels(&server).await.unwrap();
            let names: Vec<_> = channels
                .iter()
                .map(|channel| channel.name.as_str())
                .collect();
            assert_eq!(names, ["renamed", "trimmed"]);
            let [changed, trimmed] = &[0, 1].map(|at| ChannelRef {
                server: server.clone(),
                channel: channels[at].id.clone(),
            });

            let page = get(api, changed, "messages?after=0&username=bob").await;
            let page = page.as_array().unwrap();
            let long = "long ".repeat(400);
            assert_eq!(
                column(page, "message"),
                json!(["final", "", "a reply", "to ken", long])
            );
            assert_eq!(
                column(page, "updated"),
                json!(["2.3", "2.2", null, "4.2", "5.1"])
            );
            assert_eq!(
                (&page[0]["data"], &page[0]["replies"]["count"]),
                (&json!({"v": 1}), &json!(1))
            );
            assert_eq!(page[0]["reactions"][0]["me"], true);
            let (mut socket, _) = connect(api, changed, "username=bob&changes=true&after=4").await;
            assert_eq!(
                column(&until(&mut socket, "4.2").await, "text"),
                json!(["to ", "ken"])
            );

            let page = get(api, trimmed, "messages").await;
            assert_eq!(column(page.as_array().unwrap(), "seq"), json!([5, 4]));
            assert_problem(
                &call(api, trimmed, "GET", "messages/3", Value::Null).await,
                410,
            );
        }
        let api = cluster.api(1);
        let server = api.servers().await.unwrap().remove(0).id;
        let channel = api.channels(&server).await.unwrap().remove(0).id;
        let (channel, edit) = (ChannelRef { server, channel }, json!({"message": "again"}));
        let edited = ok(&api, &channel, "PATCH", "messages/3?username=ada", edit).await;
        assert_eq!(edited["updated"], "5.2");
    });
}

#[test]
fn members_need_a_finalized_upgrade() {
    run(120, async {
        let cluster = start_from(LEVEL_5).await;
        let api = cluster.api(1);
        let server = api.servers().await.unwrap().remove(0).id;
        let channel = api.channels(&server).await.unwrap().remove(0).id;
        let (server, channel) = (
            format!("/api/servers/{server}"),
            format!("/api/servers/{server}/channels/{channel}"),
        );
        for is_finalized in [false, true] {
            for (method, path) in [
                ("POST", format!("{server}/channels")),
                ("POST", format!("{server}/direct")),
                ("PUT", format!("{channel}/members/ada")),
                ("GET", format!("{channel}/members")),
                ("PUT", format!("{channel}/read")),
                ("GET", "/api/me/channels".to_owned()),
                ("DELETE", format!("{channel}/members/ada")),
            ] {
                let (target, headers) = (
                    format!("{path}?username=ada"),
                    [("content-type", "application/json")],
                );
                let body = match (method, path.rsplit('/').next()) {
                    ("POST", Some("channels")) => r#"{"name":"plans","private":true}"#,
                    ("POST", _) => r#"{"users":["bea"]}"#,
                    ("PUT", Some("read")) => r#"{"seq":1}"#,
                    _ => "",
                };
                let answer = api
                    .send(method, &target, &headers, body.to_owned())
                    .await
                    .unwrap();
                let expected: &[u16] = if is_finalized { &[200, 204] } else { &[501] };
                assert!(
                    expected.contains(&answer.status),
                    "{method} {path}: {}",
                    answer.text()
                );
            }
            let finalized = wait_until("the upgrade", SOON, || async {
                let answer = api
                    .send("POST", "/api/cluster/upgrade", &[], "")
                    .await
                    .unwrap();
                (answer.status == 200).then_some(()).ok_or(answer.text())
            });
            finalized.await.unwrap();
        }
    });
}

#[test]
fn members_at_level_8_open_whole() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_8).await;
        for api in &cluster.apis(&cluster.ids()) {
            for (user, expected) in [
                ("ada", json!([["@ada, @bea", true, 3], ["plans", true, 3]])),
                ("bea", json!([["general", false, 2], ["plans", true, 2]])),
            ] {
                let mut mine: Vec<Value> = api
                    .all_pages(&format!("/api/me/channels?username={user}"))
                    .await
                    .unwrap();
                mine.sort_by_key(|item| item["name"].to_string());
                let found = mine
                    .iter()
                    .map(|item| json!([item["name"], item["private"], item["unread"]]));
                assert_eq!(found.collect::<Value>(), expected);
            }
            let server = api.servers().await.unwrap().remove(0).id;
            let path = format!("/api/servers/{server}/channels?username=eve");
            let channels: Vec<Value> = api.all_pages(&path).await.unwrap();
            assert_eq!(column(&channels, "name"), json!(["general"]));
        }
    });
}

#[test]
fn state_at_level_9_opens_whole() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_9).await;
        let api = cluster.api(1);
        let channel = first_channel(&api).await;
        let expected = json!({"pos": "1.1", "values": {
            "kept": {"value": [1], "version": "0.1"}, "n": {"value": 2, "version": "1.1"}}});
        assert_eq!(get(&api, &channel, "state").await, expected);
        for (after, snapshot, deleted) in [
            ("0.33", json!(null), json!(["gone"])),
            ("0.1", json!(true), json!([])),
        ] {
            let (mut socket, _) = connect(
                &api,
                &channel,
                &format!("username=ada&changes=true&after={after}"),
            )
            .await;
            let frames = until(&mut socket, "1.1").await;
            let first = frames
                .iter()
                .find(|frame| frame["type"] == "state")
                .unwrap();
            assert_eq!(
                (&first["snapshot"], &first["deleted"]),
                (&snapshot, &deleted)
            );
            assert!(frames.iter().any(|frame| frame["message"] == "hello"));
        }
        // This decodes the stored result, whether or not its key has expired.
        let (target, body) = (
            format!("{}/state", channel.path()),
            json!({"add": {"n": 1}}),
        );
        let added = api
            .post_json(&target, &body, &[("idempotency-key", "rejected")])
            .await;
        assert_eq!(
            added.unwrap().json::<Value>().unwrap()["sums"],
            json!({"n": 3})
        );
    });
}

#[test]
fn departures_at_level_10_open_whole() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_10).await;
        let api = cluster.api(1);
        let mine = api.all_pages("/api/me/channels?username=bea").await;
        let mine: Vec<Value> = mine.unwrap();
        assert_eq!(column(&mine, "name"), json!(["plans"]));
        let protocol = [("sec-websocket-protocol", "accord.v1")];
        let socket = api.connect_raw("/api/connect?me=true&username=bea", &protocol);
        let mut socket = socket.await.unwrap();
        assert_eq!(socket.frame().await.unwrap().raw["type"], "hello");
        let [server, id] = ["server_id", "id"].map(|field| mine[0][field].as_str().unwrap());
        let leave = format!("/api/servers/{server}/channels/{id}/members/bea?username=bea");
        assert_eq!(
            api.send("DELETE", &leave, &[], "").await.unwrap().status,
            204
        );
        let removed = json!({ "type": "channel_removed", "channel": id });
        assert_eq!(socket.frame().await.unwrap().raw, removed);
    });
}

#[test]
fn appends_and_threads_at_level_11_open_whole() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_11).await;
        let api = cluster.api(1);
        let channel = first_channel(&api).await;
        assert_problem(
            &call(&api, &channel, "GET", "messages/1", Value::Null).await,
            410,
        );
        for (text, status) in [("to ", 200), ("ken", 422)] {
            let (path, append) = (
                "messages/2/append?username=ada",
                json!({"index": 0, "text": text}),
            );
            assert_eq!(
                call(&api, &channel, "POST", path, append).await.status,
                status
            );
        }
        let reply = json!({"username": "ada", "message": "more", "thread": 1});
        ok(&api, &channel, "POST", "messages", reply).await;
        let replies = get(&api, &channel, "messages/1/replies").await;
        assert_eq!(
            column(replies.as_array().unwrap(), "message"),
            json!(["to ken", "more"])
        );
    });
}

#[test]
fn names_in_the_change_logs_of_level_10_are_erased_after_the_upgrade() {
    run(120, async {
        let cluster = start_nodes_from(1, NAMES_10).await;
        let api = cluster.api(1);
        let is_stored = || {
            !Files::read(cluster.data_dir(1))
                .with("former-member")
                .is_empty()
        };
        assert!(is_stored());
        let finalized = api.send("POST", "/api/cluster/upgrade", &[], "").await;
        assert_eq!(finalized.unwrap().status, 200);
        request_erasure(&api).await;
        wait_erased(&api, 1).await;
        assert!(!is_stored());
    });
}

#[test]
fn marks_on_a_socket_wait_for_the_upgrade() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_8).await;
        let api = cluster.api(1);
        let channel = first_channel(&api).await;
        for is_finalized in [false, true] {
            let socket = api.connect_raw("/api/connect?username=ada", &[]).await;
            let mut socket = socket.unwrap();
            let hello = socket.frame().await.unwrap().raw;
            assert_eq!(hello["features"].is_array(), is_finalized);
            crate::multiplex::ask(&mut socket, "read", &channel, json!({"seq": 1})).await;
            let response = socket.frame().await.unwrap().raw;
            match is_finalized {
                true => assert_eq!(response["type"], "read"),
                false => assert_eq!(response["status"], 501),
            }
            let finalized = api.send("POST", "/api/cluster/upgrade", &[], "").await;
            assert_eq!(finalized.unwrap().status, 200);
            // A linearizable read waits until the node has applied the new level.
            api.servers().await.unwrap();
        }
    });
}

#[test]
fn state_and_signals_wait_for_the_upgrade() {
    run(120, async {
        let cluster = start_nodes_from(1, LEVEL_8).await;
        let api = cluster.api(1);
        let channel = first_channel(&api).await;
        let (mut socket, _) = connect(&api, &channel, "username=ada&state=true&after=2").await;
        assert_eq!(
            column(&until(&mut socket, "3").await, "set"),
            json!([{}, null])
        );
        let body = json!({"username": "ada", "set": {"a": 1}, "data": 1});
        for (method, path) in [("POST", "state"), ("POST", "signal"), ("GET", "state")] {
            assert_problem(&call(&api, &channel, method, path, body.clone()).await, 501);
        }
        for kind in ["transact", "signal"] {
            socket
                .send_json(&json!({"type": kind, "set": {"a": 1}, "data": 1}))
                .await
                .unwrap();
            assert_eq!(socket.refusal().await.unwrap().1.status, 501);
        }
        assert_eq!(
            api.send("POST", "/api/cluster/upgrade", &[], "")
                .await
                .unwrap()
                .status,
            200
        );
        ok(&api, &channel, "POST", "state", body).await;
        assert_eq!(
            column(&until(&mut socket, "3.1").await, "set"),
            json!([{"a": 1}])
        );
    });
}

async fn first_channel(api: &Api) -> ChannelRef {
    let server = api.servers().await.unwrap().remove(0).id;
    let channel = api.channels(&server).await.unwrap().remove(0).id;
    ChannelRef { server, channel }
}
