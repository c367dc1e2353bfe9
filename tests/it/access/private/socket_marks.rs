//! Read marks, readiness and heartbeats on the multiplexed socket.

use accord_jepsen::ClusterOptions;

use super::*;
use crate::multiplex::{ask, join};
use crate::support::{options, run};

async fn socket_of(api: &Api) -> Socket {
    let mut socket = api.connect_raw("/api/connect", &[RICH]).await.unwrap();
    let hello = next_frame(&mut socket).await;
    assert_eq!(hello["features"], json!(["read", "readiness", "parts"]));
    socket
}

async fn send_mark(socket: &mut Socket, channel: &ChannelRef, mut fields: Value) {
    fields["type"] = json!("read");
    fields["channel"] = json!(channel.channel);
    socket.send_json(&fields).await.unwrap();
}

/// Returns the next frame of one of these types.
async fn next_of(socket: &mut Socket, types: &[&str]) -> Value {
    let is_wanted = |raw: &Value| types.iter().any(|kind| raw["type"] == *kind);
    let found = socket.find(|frame| is_wanted(&frame.raw).then(|| frame.raw.clone()));
    found.await.unwrap()
}

/// Sends a mark, and returns its response.
async fn response_to(socket: &mut Socket, channel: &ChannelRef, mut fields: Value) -> Value {
    fields["nonce"] = json!("n");
    send_mark(socket, channel, fields).await;
    let response = next_of(socket, &["read", "error"]).await;
    assert_eq!(response["nonce"], "n", "{response}");
    assert_eq!(response["channel"], *channel.channel);
    response
}

async fn wait_for_mark(socket: &mut Socket, seq: u64) {
    loop {
        let frame = next_of(socket, &["read", "error"]).await;
        assert_eq!(frame["type"], "read", "{frame}");
        if frame["seq"] == seq {
            return;
        }
    }
}

/// Waits until the node has handled all earlier frames, and returns whether it is ready.
async fn is_ready(socket: &mut Socket) -> bool {
    let ping = json!({ "type": "ping", "readiness": true });
    socket.send_json(&ping).await.unwrap();
    next_of(socket, &["pong"]).await["ready"].as_bool().unwrap()
}

/// Creates a private channel with `count` messages, and joins a socket of each member to it through node 1.
async fn audience(it: &Guarded, users: &[&str], count: u64) -> (ChannelRef, Vec<Socket>) {
    let channel = create_private(&it.admin, &it.channel.server, users).await;
    for _ in 0..count {
        assert_eq!(post(&it.admin, &channel).await, 201);
    }
    let mut sockets = Vec::new();
    for user in users {
        let mut socket = socket_of(&it.user(1, user)).await;
        join(&mut socket, &channel).await;
        sockets.push(socket);
    }
    (channel, sockets)
}

#[test]
fn marks_are_merged_into_few_commits() {
    run(240, async {
        let it = open_team(3).await;
        let users: Vec<_> = (0..20).map(|number| format!("user{number}")).collect();
        let users: Vec<_> = users.iter().map(String::as_str).collect();
        let (channel, mut sockets) = audience(&it, &users, 50).await;
        let mut other_device = me_socket(&it.user(3, "user0")).await;
        let bystander = it.cluster.api(2).with_token(Some(&it.key));
        let fsyncs = async || bystander.metric("accord_storage_fsyncs_total").await;
        let before = fsyncs().await.unwrap();
        for seq in 1..=50 {
            for socket in &mut sockets {
                send_mark(socket, &channel, json!({ "seq": seq })).await;
            }
        }
        for socket in sockets.iter_mut().chain([&mut other_device]) {
            wait_for_mark(socket, 50).await;
        }
        let metric = async |name| it.admin.metric(name).await.unwrap();
        assert!(metric("accord_marks_in_total").await >= 1_000.0);
        assert!(metric("accord_marks_committed_total").await <= 200.0);
        assert!(metric("accord_mark_commands_total").await <= 10.0);
        assert!(fsyncs().await.unwrap() - before <= 50.0);
        let listed = counts(&it.user(2, "user19"), &channel).await;
        assert_eq!(listed, Some([50, 50, 0]));
    });
}

#[test]
fn a_mark_needs_no_join_or_replica_and_its_socket_gets_one_frame() {
    run(180, async {
        let options = ClusterOptions {
            replication: 1,
            ..options(3)
        };
        let it = Guarded::start_as(options, &team_settings()).await;
        let (channel, _) = audience(&it, &["ada"], 5).await;
        for (node, seq, expected) in [(1, 1, 1), (2, 2, 2), (3, 3, 3), (3, u64::MAX, 5), (3, 4, 5)]
        {
            let ada = it.user(node, "ada");
            counts(&ada, &channel).await.unwrap();
            let mut socket = me_socket(&ada).await;
            let response = response_to(&mut socket, &channel, json!({ "seq": seq })).await;
            assert_eq!(response["seq"], expected, "{response}");
            let later = create_private(&ada, &it.channel.server, &[]).await;
            let next = next_of(&mut socket, &["read", "channel_added"]).await;
            assert_eq!(next["id"], *later.channel, "{next}");
        }
        let mut outsider = socket_of(&it.user(2, "eve")).await;
        let response = response_to(&mut outsider, &it.channel, json!({ "seq": 1 })).await;
        assert_eq!(response["seq"], 0, "a user who is not a member has no mark");
    });
}

#[test]
fn a_mark_needs_the_rights_of_a_request_and_its_era() {
    run(180, async {
        let it = open_team(1).await;
        let (channel, mut sockets) = audience(&it, &["ada", "bea", "cy"], 2).await;
        let mut unjoined = socket_of(&it.user(1, "ada")).await;
        for (fields, status) in [
            (json!({}), 400),
            (json!({ "seq": -1 }), 400),
            (json!({ "seq": 1, "username": "bea" }), 400),
            (json!({ "seq": 1, "dry_run": true }), 400),
            (json!({ "seq": 1, "era": "1-1" }), 410),
        ] {
            for socket in [&mut sockets[0], &mut unjoined] {
                let response = response_to(socket, &channel, fields.clone()).await;
                assert_eq!(response["status"], status, "{fields}: {response}");
            }
        }
        let unknown = ChannelRef {
            channel: channel.server.clone(),
            ..channel.clone()
        };
        let missing = response_to(&mut unjoined, &unknown, json!({ "seq": 1 })).await;
        assert_eq!(missing["status"], 404);

        it.rule("PUT", &format!("{}/bans/bea", channel.path()), &[])
            .await;
        let removed = status(&it.admin, "DELETE", &member(&channel, "cy")).await;
        assert_eq!(removed, 204);
        for (socket, status) in sockets[1..].iter_mut().zip([403, 404]) {
            next_of(socket, &["left"]).await;
            let response = response_to(socket, &channel, json!({ "seq": 1 })).await;
            assert_eq!(response["status"], status);
        }
        it.audited(&format!("read {}", channel.path())).await;

        let ban = format!("/api/servers/{}/bans/eve", channel.server);
        it.rule("PUT", &ban, &[]).await;
        for outsider in ["dan", "eve"] {
            let mut socket = socket_of(&it.user(1, outsider)).await;
            let mut hidden = response_to(&mut socket, &channel, json!({ "seq": 1 })).await;
            hidden["channel"] = missing["channel"].clone();
            assert_eq!(hidden, missing);
        }
        assert_eq!(counts(&it.user(1, "ada"), &channel).await, Some([2, 0, 2]));
        let current = json!({ "seq": 1, "era": "0-0", "username": "ada" });
        let response = response_to(&mut sockets[0], &channel, current).await;
        assert_eq!(response["seq"], 1);
    });
}

#[test]
fn a_stopping_node_commits_its_marks_and_confirmed_ones_survive_a_crash() {
    run(240, async {
        let it = open_team(3).await;
        let users = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        let (channel, mut sockets) = audience(&it, &users, 2).await;
        for socket in &mut sockets {
            send_mark(socket, &channel, json!({ "seq": 1 })).await;
        }
        for socket in &mut sockets {
            wait_for_mark(socket, 1).await;
        }
        // The merger now pauses for seconds.
        send_mark(&mut sockets[0], &channel, json!({ "seq": 2 })).await;
        is_ready(&mut sockets[0]).await;
        it.cluster.stop(1, SOON).await.unwrap();
        it.cluster.kill_all().unwrap();
        crate::access::start(&it.cluster).await;
        wait_for_counts(&it.user(2, "a"), &channel, [2, 2, 0]).await;
        wait_for_counts(&it.user(2, "l"), &channel, [2, 1, 1]).await;
    });
}

#[test]
fn a_node_without_a_quorum_is_not_ready_and_confirms_no_mark() {
    run(240, async {
        let it = open_team(3).await;
        let (channel, ada) = (&it.channel, it.user(1, "ada"));
        assert_eq!(status(&ada, "PUT", &member(channel, "ada")).await, 204);
        post(&it.admin, channel).await;
        let mut socket = socket_of(&ada).await;
        join(&mut socket, channel).await;
        while !is_ready(&mut socket).await {}
        ask(&mut socket, "ping", channel, json!({})).await;
        let pong = next_of(&mut socket, &["pong"]).await;
        assert_eq!(pong, json!({ "type": "pong" }));

        for node in [2, 3] {
            it.cluster.kill(node).unwrap();
        }
        let response = response_to(&mut socket, channel, json!({ "seq": 1 })).await;
        assert_eq!(response["status"], 503, "{response}");
        assert!(!is_ready(&mut socket).await);

        it.cluster.start_node(2).unwrap();
        for node in [2, 1] {
            it.cluster.wait_ready(node).await.unwrap();
        }
        let response = response_to(&mut socket, channel, json!({ "seq": 1 })).await;
        assert_eq!(response["seq"], 1, "{response}");
        while !is_ready(&mut socket).await {}
    });
}

#[test]
fn a_socket_with_heartbeats_needs_no_ping() {
    run(240, async {
        let it = open_team(3).await;
        let ada = it.user(1, "ada");
        let mut quiet = socket_of(&ada).await;
        let socket = ada.connect_raw("/api/connect?heartbeats=true", &[RICH]);
        let mut socket = socket.await.unwrap();
        for _ in 0..2 {
            assert_eq!(next_of(&mut socket, &["pong"]).await["type"], "pong");
        }
        // This would return a heartbeat, which has no `ready`.
        while !is_ready(&mut quiet).await {}

        let mut wait_for_report = async |is_ready: bool| {
            while next_of(&mut socket, &["pong"]).await["ready"] != is_ready {}
        };
        for node in [2, 3] {
            it.cluster.kill(node).unwrap();
        }
        wait_for_report(false).await;
        wait_for_report(false).await;
        it.cluster.start_node(2).unwrap();
        wait_for_report(true).await;
    });
}

#[test]
fn a_socket_can_do_without_the_heads_of_its_joined_channels() {
    run(240, async {
        let it = open_team(3).await;
        let (joined, _) = audience(&it, &["ada"], 0).await;
        let (other, _) = audience(&it, &["ada"], 0).await;
        let ada = it.user(1, "ada");
        let socket = ada.connect_raw("/api/connect?me=true&joined_heads=false", &[RICH]);
        let mut socket = socket.await.unwrap();
        next_of(&mut socket, &["hello"]).await;
        join(&mut socket, &joined).await;
        // A head is sent if the node looks at it before it has delivered the message, which is rare.
        let mut heads = 0;
        for seq in 1..=5 {
            post(&it.admin, &joined).await;
            post(&it.admin, &other).await;
            loop {
                let head = next_of(&mut socket, &["head"]).await;
                heads += u64::from(head["channel"] == *joined.channel);
                if head["channel"] == *other.channel && head["seq"] == seq {
                    break;
                }
            }
        }
        assert!(heads <= 2, "{heads}");

        ask(&mut socket, "leave", &joined, json!({})).await;
        next_of(&mut socket, &["left"]).await;
        post(&it.admin, &joined).await;
        while next_of(&mut socket, &["head"]).await["seq"] != 6 {}
    });
}
