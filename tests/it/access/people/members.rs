//! Servers for members only, and the removal of a member.

use accord_jepsen::{percent_encode, wait_until};

use super::*;
use crate::access::private::unread::sleepy_team;
use crate::access::private::{me_socket, next_frame};
use crate::access::rights::{routes, target};
use crate::access::{close_code, now};
use crate::erasure::{self, files::Files};
use crate::hibernation::{asleep, wakes_of};
use crate::multiplex::{join, next};
use crate::support::SOON;

#[test]
fn no_route_of_a_server_for_members_only_answers_an_outsider_or_a_former_member() {
    run(180, async {
        let settings = "anonymous = 'write'\nanonymous_manage = false\nauthenticated = 'write'\nwriters_create = true\n";
        let it = Guarded::start(1, &format!("{settings}{NO_RATES}")).await;
        it.admit_only(&["ada", "former"]).await;
        let (id, ada, former) = (&it.channel.server, it.user(1, "ada"), it.user(1, "former"));
        let channels = format!("{}/channels", it.server());
        let owned = reference(&ok(&former, "POST", &channels, json!({ "name": "mine" })).await);
        let private = create_private(&former, id, &["ada"]).await;
        let direct = open_direct(&former, id, &["ada"]).await;
        done(
            &it.admin,
            "DELETE",
            &format!("{}/members/former", it.server()),
        )
        .await;
        let named = format!(
            "eve --allow read,write --server {id} --channel {}",
            private.channel
        );
        for api in [
            former,
            it.user(1, "eve"),
            it.user(1, &named),
            it.cluster.api(1),
        ] {
            for channel in [&owned, &private, &direct] {
                for (method, path) in routes().into_iter().filter(|it| it.1.contains("{server}")) {
                    let body = if method == "GET" {
                        Value::Null
                    } else {
                        json!({})
                    };
                    let answer = send(&api, method, &target(path, channel), body).await;
                    assert!(
                        [401, 403, 404].contains(&answer.status)
                            || path.contains("/jobs/{job}/") && answer.status == 400,
                        "{method} {path}: {}",
                        answer.text()
                    );
                }
            }
            assert_eq!(
                ok(&api, "GET", "/api/servers", Value::Null).await,
                json!([])
            );
        }
        for channel in [&owned, &private, &direct] {
            assert_eq!(post(&ada, channel).await, 201);
        }
        for api in [&ada, &it.admin, &it.user(1, "boss --allow manage")] {
            assert_eq!(field(api, "/api/servers", "id").await, [id.as_str()]);
        }
    });
}

#[test]
fn only_members_enter_channels_and_joining_changes_no_grant_and_no_ban() {
    run(120, async {
        let it = open_team(1).await;
        let (server, ada, zoe) = (it.server(), it.user(1, "ada"), it.user(1, "zoe"));
        let private = create_private(&ada, &it.channel.server, &[]).await;
        let (socket, mut me) = (it.socket(&zoe).await, me_socket(&zoe).await);
        done(&zoe, "PUT", &format!("{}/members/zoe", it.channel.path())).await;
        assert_eq!(next_frame(&mut me).await["type"], "channel_added");
        it.rule("PUT", &format!("{server}/grants/reader"), &["read"])
            .await;
        it.rule("PUT", &format!("{server}/bans/eve"), &[]).await;
        it.admit_only(&["ada", "reader", "eve"]).await;
        assert_eq!(close_code(socket).await, 4403);
        assert_eq!(next_frame(&mut me).await["type"], "channel_removed");
        assert_eq!(
            ok(&ada, "GET", &format!("{server}/members"), Value::Null).await,
            json!([
                { "username": "ada", "allow": ["read", "write"] },
                { "username": "eve", "allow": ["read", "write"], "banned": true },
                { "username": "reader", "allow": ["read"] },
            ])
        );
        let in_private = private.path();
        for (method, path, body) in [
            (
                "POST",
                format!("{server}/direct"),
                json!({ "users": ["zoe"] }),
            ),
            (
                "POST",
                format!("{server}/channels"),
                json!({ "name": "new", "members": ["zoe"] }),
            ),
            ("PUT", format!("{in_private}/members/zoe"), json!({})),
            (
                "PUT",
                format!("{in_private}/grants/zoe"),
                json!({ "allow": ["read"] }),
            ),
        ] {
            assert_kind(&send(&ada, method, &path, body).await, 409, "not-a-member");
        }
        for method in ["PUT", "DELETE"] {
            assert_eq!(
                status(&ada, method, &format!("{server}/members/reader")).await,
                403
            );
        }
        for method in ["DELETE", "PUT"] {
            done(&it.admin, method, &format!("{server}/members/eve")).await;
            assert_eq!(post(&it.user(1, "eve"), &it.channel).await, 403);
        }
        ok(
            &it.admin,
            "PATCH",
            &server,
            json!({ "members_only": false }),
        )
        .await;
        assert_eq!(next_frame(&mut me).await["type"], "channel_added");
        assert_eq!(post(&zoe, &it.channel).await, 201);
    });
}

#[test]
fn a_removal_ends_sockets_schedules_and_jobs_on_every_node_and_joining_revives_nothing() {
    run(180, async {
        let it = open_team(3).await;
        it.admit_only(&["ada", "cy"]).await;
        let (server, id, ada) = (it.server(), &it.channel.server, it.user(1, "ada"));
        let cy = [1, 2, 3].map(|node| it.user(node, "cy"));
        let private = create_private(&ada, id, &["cy"]).await;
        let direct = open_direct(&ada, id, &["cy"]).await;
        let all = [&it.channel, &private, &direct];
        ok(
            &it.admin,
            "PUT",
            &format!("{server}/agents/bot"),
            json!({ "kind": "worker" }),
        )
        .await;
        let later = json!({ "message": "later", "deliver_at": (now() + 3_600) * 1_000 });
        for channel in all {
            for api in [&ada, &cy[0]] {
                assert_eq!(
                    send(api, "POST", &channel.messages(), later.clone())
                        .await
                        .status,
                    202
                );
            }
        }
        let call = json!({ "message": "/bot hello" });
        assert_eq!(
            send(&cy[0], "POST", &private.messages(), call).await.status,
            201
        );
        let (single, mut me) = (it.socket(&cy[1]).await, me_socket(&cy[1]).await);
        let mut many = cy[2].connect_many("cy").await.unwrap();
        join(&mut many, &direct).await;

        for _ in 0..2 {
            done(&cy[0], "DELETE", &format!("{server}/members/cy")).await;
        }
        assert_eq!(close_code(single).await, 4403);
        assert_eq!(next(&mut many, "left", &direct).await["status"], 404);
        let mut listed = vec![&private.channel, &direct.channel];
        while !listed.is_empty() {
            let frame = next_frame(&mut me).await;
            listed.retain(|id| frame != json!({ "type": "channel_removed", "channel": id }));
        }
        let cancelled = wait_until("the cancellations", SOON, || async {
            let mut left = field(&it.admin, &format!("{}/jobs", private.path()), "state").await;
            for channel in all {
                let path = format!("{}/scheduled", channel.path());
                left.extend(field(&it.admin, &path, "username").await);
            }
            (left == ["cancelled", "ada", "ada", "ada"])
                .then_some(())
                .ok_or(format!("{left:?}"))
        });
        cancelled.await.unwrap();
        let shown = ok(&ada, "GET", &direct.path(), Value::Null).await;
        assert_eq!(
            [&shown["users"], &shown["former_users"]],
            [&json!(["ada", "cy"]), &json!(["cy"])]
        );
        assert_eq!(
            field(&ada, &format!("{}/members", direct.path()), "username").await,
            ["ada"]
        );

        done(&it.admin, "PUT", &format!("{server}/members/cy")).await;
        assert_eq!(post(&ada, &direct).await, 201);
        for api in &cy {
            for (channel, expected) in all.into_iter().zip([201, 404, 404]) {
                assert_eq!(post(api, channel).await, expected);
            }
            assert_eq!(
                ok(api, "GET", "/api/me/channels", Value::Null).await,
                json!([])
            );
        }
        let (open, with_ada) = (format!("{server}/direct"), json!({ "users": ["ada"] }));
        for (method, status, kind) in [("PUT", 403, "banned"), ("DELETE", 409, "not-a-member")] {
            done(&ada, method, "/api/me/blocks/cy").await;
            assert_kind(
                &send(&cy[1], "POST", &open, with_ada.clone()).await,
                status,
                kind,
            );
        }
        assert_eq!(post(&cy[2], &direct).await, 404);
        assert_eq!(open_direct(&ada, id, &["cy"]).await, direct);
        assert_eq!(post(&cy[2], &direct).await, 201);
    });
}

#[test]
fn a_removal_reaches_a_channel_that_was_down_even_after_a_crash_and_a_return() {
    run(180, async {
        let it = sleepy_team(1).await;
        let (server, channel) = (it.server(), &it.channel);
        let view = it.admin.channel_view(&channel.channel).await.unwrap();
        let (holder, asker) = (view.replicas[0], view.replicas[0] % 3 + 1);
        let [ada, cy] = ["ada", "cy"].map(|user| it.user(asker, user));
        let (admin, member) = (
            &it.admins()[asker as usize - 1],
            format!("{server}/members/cy"),
        );
        ok(
            admin,
            "PUT",
            &format!("{server}/agents/bot"),
            json!({ "kind": "worker" }),
        )
        .await;
        write(&cy, channel, json!({ "message": "/bot hello" })).await;
        let due = now() + 6;
        for (api, at_ms) in [
            (&cy, due * 1_000),
            (&ada, due * 1_000 + 1),
            (&cy, (due + 3_600) * 1_000),
        ] {
            let later = json!({ "message": "later", "deliver_at": at_ms });
            assert_eq!(
                send(api, "POST", &channel.messages(), later).await.status,
                202
            );
        }
        it.cluster.kill(holder).unwrap();
        for method in ["DELETE", "PUT"] {
            let changed = wait_until(method, SOON * 2, || async {
                let status = status(admin, method, &member).await;
                (status == 204).then_some(()).ok_or(status.to_string())
            });
            changed.await.unwrap();
        }
        it.cluster.kill_all().unwrap();
        let is_due = || async { (now() > due).then_some(()).ok_or(String::new()) };
        wait_until("the due time", SOON, is_due).await.unwrap();
        crate::access::start(&it.cluster).await;

        let read = async |list: &str, name: &str| {
            let items = admin
                .all_pages::<Value>(&format!("{}/{list}", channel.path()))
                .await;
            items.map(|it| crate::changes::column(&it, name)).ok()
        };
        let cancelled = wait_until("the cancellations", SOON * 3, || async {
            let left = json!([
                read("scheduled", "username").await,
                read("jobs", "state").await
            ]);
            (left == json!([[], ["cancelled"]]))
                .then_some(())
                .ok_or(left.to_string())
        });
        cancelled.await.unwrap();
        assert_eq!(
            read("messages", "username").await,
            Some(json!(["ada", "cy"]))
        );
    });
}

#[test]
fn an_unfinished_removal_spares_what_its_user_creates_afterwards() {
    run(180, async {
        let it = sleepy_team(1).await;
        let other = create_private(&it.admin, &it.channel.server, &["ada"]).await;
        let holder = async |id| it.admin.channel_view(id).await.unwrap().replicas[0];
        let (up, down) = (
            holder(&it.channel.channel).await,
            holder(&other.channel).await,
        );
        assert_ne!(up, down);
        let (admin, cy) = (&it.admins()[up as usize - 1], it.user(up, "cy"));
        let [agent, member] =
            ["agents/bot", "members/cy"].map(|path| format!("{}/{path}", it.server()));
        ok(admin, "PUT", &agent, json!({ "kind": "worker" })).await;
        // The channel that is down keeps the removal unfinished.
        it.cluster.kill(down).unwrap();
        for method in ["DELETE", "PUT"] {
            let changed = wait_until(method, SOON * 2, || async {
                let status = status(admin, method, &member).await;
                (status == 204).then_some(()).ok_or(status.to_string())
            });
            changed.await.unwrap();
        }
        write(&cy, &it.channel, json!({ "message": "/bot now" })).await;
        // A pass over the channels runs before this is due.
        let later = json!({ "message": "/bot later", "deliver_at": (now() + 8) * 1_000 });
        assert_eq!(
            send(&cy, "POST", &it.channel.messages(), later)
                .await
                .status,
            202
        );
        for text in ["now", "later"] {
            let held = crate::agents::workers::Held::claim(admin, &agent, 60_000).await;
            assert_eq!(held.job["text"], text);
            held.act(admin, "complete", json!({ "message": "done" }))
                .await;
        }
    });
}

#[test]
fn a_stranger_who_leaves_writes_nothing_and_a_removal_wakes_no_idle_channel() {
    run(120, async {
        let it = sleepy_team(3).await;
        let (ada, eve) = (it.user(1, "ada"), it.user(1, "eve"));
        let later = json!({ "message": "later", "deliver_at": (now() + 3_600) * 1_000 });
        assert_eq!(
            send(&ada, "POST", &it.channel.messages(), later)
                .await
                .status,
            202
        );
        let admins = it.admins();
        asleep(&admins).await;
        let counts = async || {
            let mut steps = 0.0;
            for api in &admins {
                let name = r#"accord_controller_steps_total{controller="cancellations"}"#;
                steps += api.metric(name).await.unwrap();
            }
            (steps, wakes_of(&admins).await)
        };
        let (before, member) = (counts().await, format!("{}/members/eve", it.server()));
        for _ in 0..3 {
            done(&eve, "DELETE", &member).await;
        }
        assert_eq!(counts().await, before);
        done(&it.admin, "PUT", &member).await;
        done(&eve, "DELETE", &member).await;
        let after = counts().await;
        assert!(
            after.0 > before.0 && after.1 == before.1,
            "{before:?} {after:?}"
        );
    });
}

#[test]
fn a_removal_from_more_channels_than_one_command_holds_is_finished_and_erased() {
    run(240, async {
        let it = open_team(1).await;
        let (id, name) = (&it.channel.server, &erasure::text("gone"));
        let members = [name.as_str()];
        let creations = (0..10).map(|_| async {
            for _ in 0..26 {
                create_private(&it.admin, id, &members).await;
            }
        });
        futures_util::future::join_all(creations).await;
        let last = create_private(&it.admin, id, &members).await;
        let user = it.user(1, name);
        erasure::wait_for_files(&it.cluster, 1, &["gone"], true).await;
        let invites = format!("{}/invites", it.server());
        let manager = it.user(1, &format!("{name} --allow manage"));
        assert_eq!(status(&manager, "POST", &invites).await, 201);
        for method in ["PUT", "DELETE"] {
            done(&user, method, "/api/me/blocks/eve").await;
            let member = format!("{}/members/{}", it.server(), percent_encode(name));
            done(&it.admin, method, &member).await;
        }
        assert_eq!(status(&user, "GET", &last.messages()).await, 404);
        assert_eq!(
            ok(&user, "GET", "/api/me/channels", Value::Null).await,
            json!([])
        );
        assert_eq!(ok(&it.admin, "GET", &invites, Value::Null).await, json!([]));
        // Rows that the removal rewrites later need another round.
        let erased = wait_until("the name leaves the files", SOON * 3, || async {
            erasure::request_erasure(&it.admin).await;
            erasure::wait_erased(&it.admin, 1).await;
            let found = Files::read(it.cluster.data_dir(1)).with(name).len();
            (found == 0).then_some(()).ok_or(format!("{found} files"))
        });
        erased.await.unwrap();
    });
}
