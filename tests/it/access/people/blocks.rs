//! Blocks, which belong to a user and hold in all servers.

use super::*;
use crate::access::close_code;
use crate::access::rights::{routes, target};

#[test]
fn nothing_of_a_blocked_user_reaches_the_blocker_s_list() {
    run(180, async {
        let it = open_team(3).await;
        let (id, server) = (&it.channel.server, it.server());
        let (ada, eve) = (it.user(1, "ada"), it.user(2, "eve"));
        let (pair, group) = (
            open_direct(&eve, id, &["ada"]).await,
            open_direct(&eve, id, &["ada", "cy"]).await,
        );
        let own = create_private(&eve, id, &[]).await;
        done(&ada, "PUT", &format!("{}/bans/eve", pair.path())).await;
        done(&ada, "DELETE", &format!("{}/members/ada", group.path())).await;
        done(&it.admin, "DELETE", &pair.path()).await;
        assert_eq!(field(&ada, "/api/me/blocks", "username").await, ["eve"]);

        assert_eq!(post(&eve, &group).await, 201);
        let elsewhere = it.admin.new_channel().await.unwrap().server;
        let with_ada = json!({ "name": "talk", "private": true, "members": ["ada"] });
        for (method, path, body) in [
            (
                "POST",
                format!("{server}/direct"),
                json!({ "users": ["ada"] }),
            ),
            (
                "POST",
                format!("/api/servers/{elsewhere}/direct"),
                json!({ "users": ["ada", "cy"] }),
            ),
            ("POST", format!("{server}/channels"), with_ada.clone()),
            ("PUT", format!("{}/members/ada", own.path()), json!({})),
            (
                "PUT",
                format!("{}/members/ada?username=cy", own.path()),
                json!({}),
            ),
            (
                "PUT",
                format!("{}/grants/ada", own.path()),
                json!({ "allow": ["read"] }),
            ),
        ] {
            assert_kind(&send(&eve, method, &path, body).await, 403, "banned");
        }
        assert_eq!(
            ok(&ada, "GET", "/api/me/channels", Value::Null).await,
            json!([])
        );

        let (boss, direct) = (it.user(3, "eve --allow manage"), format!("{server}/direct"));
        let import = [("accord-import", "true")];
        let opened = boss
            .post_json(&direct, &json!({ "users": ["ada"] }), &import)
            .await;
        assert_kind(&opened.unwrap(), 403, "banned");
        ok(&boss, "POST", &format!("{server}/channels"), with_ada).await;
        done(&ada, "DELETE", "/api/me/blocks/eve").await;
        assert!(
            field(&ada, "/api/me/channels", "id")
                .await
                .contains(&group.channel)
        );
        assert_eq!(
            post(&eve, &open_direct(&eve, id, &["ada"]).await).await,
            201
        );
    });
}

#[test]
fn a_block_closes_every_route_of_the_conversations_of_two_until_either_form_is_lifted() {
    run(120, async {
        let it = open_team(1).await;
        let (ada, eve) = (it.user(1, "ada"), it.user(1, "eve"));
        let elsewhere = it.admin.new_channel().await.unwrap().server;
        let pairs = [
            open_direct(&eve, &it.channel.server, &["ada"]).await,
            open_direct(&eve, &elsewhere, &["ada"]).await,
        ];
        let socket = eve.connect(&pairs[1], "eve").await.unwrap();
        let (block, ban) = (
            "/api/me/blocks/eve",
            format!("{}/bans/eve", pairs[0].path()),
        );
        done(&ada, "PUT", block).await;
        assert_eq!(close_code(socket).await, 4403);
        for (method, path) in routes()
            .into_iter()
            .filter(|it| it.1.contains("{server}/channels/"))
        {
            // The blocked user may block in turn, and the actions of a job need only its lease.
            if !["/bans", "/grants", "/jobs/{job}/"]
                .iter()
                .any(|it| path.contains(it))
            {
                let answer = send(&eve, method, &target(path, &pairs[1]), Value::Null).await;
                assert_kind(&answer, 403, "banned");
            }
        }
        let for_eve = it.admin.post(&pairs[1], "eve", "no").await;
        assert_eq!(for_eve.unwrap_err().status(), Some(403));
        assert_eq!(post(&ada, &pairs[1]).await, 201);
        for (set, lifted) in [(block, &*ban), (&*ban, block)] {
            for (method, path, expected) in [("PUT", set, 403), ("DELETE", lifted, 201)] {
                done(&ada, method, path).await;
                for pair in &pairs {
                    assert_eq!(post(&eve, pair).await, expected, "{method} {path}");
                }
            }
        }

        assert_eq!(status(&ada, "PUT", "/api/me/blocks/ada").await, 400);
        assert_eq!(
            status(&eve, "PUT", "/api/me/blocks/cy?username=ada").await,
            403
        );
        assert_eq!(
            status(&eve, "GET", "/api/me/blocks?username=ada").await,
            403
        );
        for user in ["cy", "bea"] {
            done(
                &it.admin,
                "PUT",
                &format!("/api/me/blocks/{user}?username=ada"),
            )
            .await;
        }
        // A backend of one server changes no block in the others.
        let tenant = format!(
            "app --allow read,write,impersonate --server {}",
            it.channel.server
        );
        done(&it.user(1, &tenant), "PUT", &format!("{ban}?username=ada")).await;
        assert_eq!(
            [post(&eve, &pairs[0]).await, post(&eve, &pairs[1]).await],
            [403, 201]
        );
        let blocked = field(&it.admin, "/api/me/blocks?username=ada", "username").await;
        assert_eq!(blocked, ["bea", "cy"]);
    });
}
