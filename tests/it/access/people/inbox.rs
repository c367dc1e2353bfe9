//! The inbox, mentions, preferences, and the timeline without replies.

use accord_jepsen::Socket;
use futures_util::future::join_all;

use super::*;
use crate::access::private::unread::sleepy_team;
use crate::access::private::{me_socket, next_frame};
use crate::client_commands::{accord, finish, stdout};
use crate::hibernation::{asleep, wakes_of};

const INBOX: &str = "/api/me/channels?order=recent";

async fn next_of(socket: &mut Socket, kind: &str) -> Value {
    loop {
        let frame = next_frame(socket).await;
        if frame["type"] == kind {
            return frame;
        }
    }
}

async fn first(api: &Api) -> Value {
    ok(api, "GET", INBOX, Value::Null).await[0].take()
}

#[test]
fn an_inbox_follows_the_last_messages_from_any_node_and_wakes_no_channel() {
    run(240, async {
        let it = sleepy_team(1).await;
        let (ada, bea) = (it.user(1, "ada"), it.user(2, "bea"));
        let create = |_| create_private(&bea, &it.channel.server, &["ada"]);
        let channels = join_all((0..40).map(create)).await;
        let empty = open_direct(&bea, &it.channel.server, &["ada"]).await;
        // The channels' clocks have the opposite order of these timestamps.
        for (channel, age) in channels.iter().zip(0_u64..) {
            let text = "é".repeat(if age == 0 { 600 } else { 1 });
            let post = json!({ "message": text, "username": "bea", "timestamp": 1_700_000_000_000 - age, "mentions": ["ada"] });
            write(&it.admin, channel, post).await;
        }
        create_private(&bea, &it.channel.server, &[]).await;
        let admins = it.admins();
        asleep(&admins).await;
        let wakes = wakes_of(&admins).await;

        let expected: Vec<_> = channels
            .iter()
            .chain([&empty])
            .map(|it| &*it.channel)
            .collect();
        for (node, limit) in [(1, 3), (2, 40), (3, 41)] {
            let path = format!("{INBOX}&limit={limit}&username=ada");
            let items: Vec<Value> = admins[node - 1].all_pages(&path).await.unwrap();
            let ids: Vec<_> = items.iter().map(|it| it["id"].as_str().unwrap()).collect();
            assert_eq!(ids, expected);
            let counts = ["unread", "mentions"].map(|name| [&items[1][name], &items[40][name]]);
            assert_eq!(json!(counts), json!([[1, 0], [1, 0]]));
            assert_eq!(
                (
                    &items[1]["last_message"]["message"],
                    items[40].get("last_message")
                ),
                (&json!("é"), None)
            );
        }
        let last = &first(&ada).await["last_message"];
        assert_eq!(
            (&last["message"], &last["shortened"]),
            (&json!("é".repeat(512)), &json!(true))
        );
        assert_eq!(wakes_of(&admins).await, wakes);

        write(&bea, &empty, json!({ "message": "Lunch?" })).await;
        let mut command = accord(&it.cluster, &["inbox", "-n", "1"]);
        let printed = stdout(finish(command.env("ACCORD_TOKEN", it.token("ada")), "").await);
        assert!(
            printed.contains("@ada, @bea") && printed.ends_with("Lunch?\n"),
            "{printed}"
        );
        for bad in [
            "?order=name",
            "?order=recent&cursor=7",
            "?order=recent&limit=0",
        ] {
            assert_eq!(
                status(&ada, "GET", &format!("/api/me/channels{bad}")).await,
                400,
                "{bad}"
            );
        }
    });
}

#[test]
fn a_mention_counts_until_it_is_read_deleted_or_blocked_and_an_export_keeps_it() {
    run(120, async {
        let it = open_team(1).await;
        let [ada, bea, eve] = ["ada", "bea", "eve"].map(|user| it.user(1, user));
        let (channel, messages) = (&it.channel, it.channel.messages());
        done(&ada, "PUT", &format!("{}/members/ada", channel.path())).await;
        let post = json!({ "message": "look", "mentions": ["ada", "cy", "ada"] });
        for author in [&bea, &bea, &eve, &ada] {
            assert_eq!(
                write(author, channel, post.clone()).await["mentions"],
                json!(["ada", "cy"])
            );
        }
        let mut socket = it.socket(&bea).await;
        let frame = json!({ "type": "send", "nonce": "n", "message": "there", "thread": 1, "mentions": ["ada"] });
        socket.send_json(&frame).await.unwrap();
        assert_eq!(
            next_of(&mut socket, "ack").await["mentions"],
            json!(["ada"])
        );
        let transaction = json!({ "set": { "a": 1 }, "message": post });
        ok(
            &bea,
            "POST",
            &format!("{}/state", channel.path()),
            transaction,
        )
        .await;
        let edited = ok(
            &bea,
            "PATCH",
            &format!("{messages}/2"),
            json!({ "message": "see" }),
        )
        .await;
        assert_eq!(edited["mentions"], json!(["ada", "cy"]));
        assert_eq!(first(&ada).await["mentions"], 5);

        send(
            &ada,
            "PUT",
            &format!("{}/read", channel.path()),
            json!({ "seq": 1 }),
        )
        .await;
        assert_eq!(first(&ada).await["mentions"], 4);
        done(&ada, "PUT", "/api/me/blocks/eve").await;
        assert_eq!(first(&ada).await["mentions"], 3);
        done(&bea, "DELETE", &format!("{messages}/6")).await;
        let item = first(&ada).await;
        assert_eq!(
            (&item["mentions"], &item["last_message"]["deleted"]),
            (&json!(2), &json!(true))
        );

        let later =
            json!({ "message": "no", "mentions": ["ada"], "deliver_at": 1_000_000_000_000_u64 });
        let with = |mentions| json!({ "message": "no", "mentions": mentions });
        for bad in [
            later,
            with(json!(vec!["ada"; 51])),
            with(json!([""])),
            with(json!("ada")),
        ] {
            assert_problem(&send(&bea, "POST", &messages, bad).await, 400);
        }
        let command = async |words: &[&str], input: &str| {
            stdout(
                finish(
                    accord(&it.cluster, words).env("ACCORD_TOKEN", &it.key),
                    input,
                )
                .await,
            )
        };
        let export = command(&["export", &channel.server], "").await;
        command(&["import", "Copy", "-"], &export).await;
        let lists = |export: &str| export.matches(r#""mentions":["ada""#).count();
        assert_eq!(
            [
                lists(&export),
                lists(&command(&["export", "Copy"], "").await)
            ],
            [5, 5]
        );
    });
}

#[test]
fn preferences_reach_other_devices_move_no_mark_and_end_with_the_membership() {
    run(120, async {
        let it = open_team(1).await;
        let (ada, bea) = (it.user(1, "ada"), it.user(1, "bea"));
        let (channel, hidden) = (
            &it.channel,
            create_private(&bea, &it.channel.server, &[]).await,
        );
        let patch = async |id: &str, body| {
            send(&ada, "PATCH", &format!("/api/me/channels/{id}"), body).await
        };
        for id in [&channel.channel, &hidden.channel, &channel.server] {
            assert_kind(
                &patch(id, json!({ "muted": true })).await,
                404,
                "unknown-channel",
            );
        }
        write(&bea, channel, json!({ "message": "read" })).await;
        let membership = format!("{}/members/ada", channel.path());
        done(&ada, "PUT", &membership).await;
        let shown = async || {
            let item = first(&ada).await;
            json!([item["muted"], item["marked_unread"], item["read_seq"]])
        };
        let mut socket = me_socket(&ada).await;
        for (change, expected) in [
            (json!({ "muted": true }), json!([true, false, 1])),
            (json!({ "marked_unread": true }), json!([true, true, 1])),
            (json!({ "muted": false }), json!([false, true, 1])),
        ] {
            assert_eq!(patch(&channel.channel, change).await.status, 204);
            assert_eq!(shown().await, expected);
            let frame = next_of(&mut socket, "channel_added").await;
            assert_eq!(
                json!([frame["muted"] == true, frame["marked_unread"] == true, 1]),
                expected
            );
        }
        assert_problem(
            &patch(&channel.channel, json!({ "muted": "yes" })).await,
            400,
        );
        it.cluster.restart(1).await.unwrap();
        assert_eq!(shown().await, json!([false, true, 1]));
        for method in ["DELETE", "PUT"] {
            done(&ada, method, &membership).await;
        }
        assert_eq!(shown().await, json!([false, false, 1]));
    });
}

#[test]
fn a_timeline_fills_its_page_across_thousands_of_replies() {
    run(180, async {
        let it = open_team(1).await;
        let (channel, ada) = (&it.channel, it.user(1, "ada"));
        for text in ["one", "two"] {
            write(&ada, channel, json!({ "message": text })).await;
        }
        let mut socket = it.socket(&ada).await;
        let reply = json!({ "type": "send", "message": "reply", "thread": 1 });
        for _ in 0..21 {
            for _ in 0..100 {
                socket.send_json(&reply).await.unwrap();
            }
            for _ in 0..100 {
                next_of(&mut socket, "ack").await;
            }
        }
        write(&ada, channel, json!({ "message": "three" })).await;
        let path = format!("{}?replies=false", channel.messages());
        let answer = ada.get(&path).await.unwrap();
        let page: Vec<Value> = answer.json().unwrap();
        assert_eq!((page.len(), answer.header("link")), (3, None));
        assert_eq!(page[2]["replies"]["count"], 2_100);
        assert_eq!(field(&ada, &path, "message").await, ["three", "two", "one"]);
        assert_eq!(
            field(&ada, &format!("{path}&after=1"), "message").await,
            ["two", "three"]
        );
    });
}
