//! Read marks, unread counts and the frames of `me=true`.

use accord_jepsen::{ClusterOptions, RaftOptions};

use super::*;
use crate::hibernation::{asleep, wakes_of};
use crate::support::{assert_problem, options, run};

/// Starts a cluster whose channels fall asleep quickly.
pub async fn sleepy_team(replication: u64) -> Guarded {
    let raft = RaftOptions {
        idle_ms: Some(300),
        ..RaftOptions::default()
    };
    Guarded::start_as(
        ClusterOptions {
            raft,
            replication,
            ..options(3)
        },
        &team_settings(),
    )
    .await
}

#[test]
fn a_mark_only_advances_and_neither_it_nor_a_list_wakes_a_channel() {
    run(180, async {
        let it = sleepy_team(3).await;
        let (channel, ada) = (&it.channel, [1, 2, 3].map(|node| it.user(node, "ada")));
        let admins = [1, 2, 3].map(|node| it.cluster.api(node).with_token(Some(&it.key)));
        post(&it.admin, channel).await;
        mark(&ada[0], channel, 1).await;
        assert_eq!(
            counts(&ada[0], channel).await,
            None,
            "a mark is no membership"
        );
        assert_eq!(status(&ada[1], "PUT", &member(channel, "ada")).await, 204);
        assert_eq!(counts(&ada[2], channel).await, Some([1, 1, 0]));
        for _ in 0..4 {
            post(&it.admin, channel).await;
        }
        asleep(&admins).await;
        let wakes = wakes_of(&admins).await;
        let _socket = me_socket(&ada[0]).await;
        assert_eq!(counts(&ada[0], channel).await, Some([5, 1, 4]));
        for (api, seq, expected) in [(&ada[0], 3, 3), (&ada[1], 2, 3), (&ada[2], u64::MAX, 5)] {
            mark(api, channel, seq).await;
            assert_eq!(
                counts(&ada[1], channel).await,
                Some([5, expected, 5 - expected])
            );
        }
        assert_eq!(
            status(&it.user(2, "bea"), "PUT", &member(channel, "bea")).await,
            204
        );
        assert_eq!(wakes_of(&admins).await, wakes);
        for bad in [json!({}), json!({ "seq": -1 }), json!({ "seq": "1" })] {
            assert_problem(
                &send(&ada[0], "PUT", &format!("{}/read", channel.path()), bad).await,
                400,
            );
        }
    });
}

#[test]
fn every_device_follows_marks_heads_and_invitations_without_a_replica() {
    run(180, async {
        let it = sleepy_team(1).await;
        let (ada, bea) = (
            it.user(1, "ada"),
            [1, 2, 3].map(|node| it.user(node, "bea")),
        );
        let mut sockets = Vec::new();
        for api in &bea {
            sockets.push(me_socket(api).await);
        }
        let mut outsider = me_socket(&it.user(2, "eve")).await;
        let private = create_private(&ada, &it.channel.server, &[]).await;
        let mut expect = async |expected: Value| {
            for socket in &mut sockets {
                assert_eq!(next_frame(socket).await, expected);
            }
        };
        post(&ada, &private).await;
        assert_eq!(status(&ada, "PUT", &member(&private, "bea")).await, 204);
        let id = &private.channel;
        expect(json!({
            "type": "channel_added", "id": id, "server_id": private.server, "name": "secret plans", "private": true,
            "head": 1, "read_seq": 1, "unread": 0,
        }))
        .await;
        post(&ada, &private).await;
        expect(json!({ "type": "head", "channel": id, "seq": 2 })).await;
        let presence = ok(
            &ada,
            "GET",
            &format!("{}/presence", private.path()),
            Value::Null,
        )
        .await;
        assert_eq!(presence["count"], 0);
        mark(&bea[2], &private, 2).await;
        expect(json!({ "type": "read", "channel": id, "seq": 2 })).await;
        assert_eq!(status(&ada, "DELETE", &private.path()).await, 204);
        expect(json!({ "type": "channel_removed", "channel": id })).await;

        it.rule(
            "PUT",
            &format!("{}/grants/eve", it.channel.path()),
            &["read"],
        )
        .await;
        assert_eq!(
            next_frame(&mut outsider).await["id"],
            *it.channel.channel,
            "its first frame"
        );
        it.rule(
            "PUT",
            &format!("/api/servers/{}/bans/eve", it.channel.server),
            &[],
        )
        .await;
        assert_eq!(next_frame(&mut outsider).await["type"], "channel_removed");
    });
}

#[test]
fn messages_from_just_before_a_crash_of_all_nodes_are_unread() {
    run(180, async {
        let it = open_team(3).await;
        let (channel, ada) = (&it.channel, it.user(2, "ada"));
        assert_eq!(status(&ada, "PUT", &member(channel, "ada")).await, 204);
        for head in 1..=2 {
            let admin = it.cluster.api(1).with_token(Some(&it.key));
            assert_eq!(post(&admin, channel).await, 201);
            it.cluster.kill_all().unwrap();
            crate::access::start(&it.cluster).await;
            wait_for_counts(&it.user(2, "ada"), channel, [head, 0, head]).await;
        }
    });
}

#[test]
fn trimmed_messages_are_not_unread() {
    run(120, async {
        let it = open_team(1).await;
        let (channel, ada) = (&it.channel, it.user(1, "ada"));
        assert_eq!(status(&ada, "PUT", &member(channel, "ada")).await, 204);
        for _ in 0..5 {
            post(&it.admin, channel).await;
        }
        ok(
            &it.admin,
            "PATCH",
            &channel.path(),
            json!({ "retention": { "max_messages": 2 } }),
        )
        .await;
        wait_for_counts(&ada, channel, [5, 0, 2]).await;
    });
}

#[test]
fn a_long_list_of_memberships_is_streamed_or_paged() {
    run(180, async {
        let it = open_team(1).await;
        let (ada, server) = (it.user(1, "ada"), &it.channel.server);
        let mut created = Vec::new();
        for _ in 0..21 {
            let batch = (0..50).map(|_| create_private(&ada, server, &[]));
            created.extend(
                futures_util::future::join_all(batch)
                    .await
                    .into_iter()
                    .map(|it| it.channel),
            );
        }
        created.sort();
        for path in [
            "/api/me/channels",
            "/api/me/channels?limit=400",
            &format!("/api/servers/{server}/channels"),
        ] {
            let items: Vec<Value> = ada.all_pages(path).await.unwrap();
            let private = items.iter().filter(|item| item["private"] == true);
            let mut ids: Vec<_> = private.map(|item| reference(item).channel).collect();
            ids.sort();
            assert!(ids == created, "{path}");
        }
        assert_eq!(status(&ada, "GET", "/api/me/channels?cursor=1").await, 400);
    });
}
