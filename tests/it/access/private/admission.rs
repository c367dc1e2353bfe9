//! Who may see a private channel, and what the others learn.

use accord_jepsen::{ConnectError, Events, Kind};

use super::*;
use crate::access::rights::{routes, target};
use crate::access::{close_code, node_with, now};
use crate::multiplex::{ask, join, next};
use crate::support::{NOBODY, assert_problem, run};

#[test]
fn every_route_and_frame_treats_a_hidden_channel_like_an_unknown_one() {
    run(180, async {
        let it = Guarded::start(1, &format!("anonymous = 'read'\n{NO_RATES}")).await;
        let (server, ada) = (&it.channel.server, it.user(1, "ada --allow write,create"));
        let private = create_private(&ada, server, &["former"]).await;
        let direct = open_direct(&ada, server, &["bea"]).await;
        let unknown = ChannelRef {
            channel: NOBODY.to_owned(),
            ..private.clone()
        };
        for channel in [&private, &direct] {
            assert_eq!(post(&ada, channel).await, 201);
        }
        assert_eq!(
            status(&ada, "DELETE", &member(&private, "former")).await,
            204
        );
        let named = format!(
            "eve --allow manage --server {server} --channel {}",
            direct.channel
        );
        let outsiders = [
            ("eve", it.user(1, "eve"), &private),
            ("eve", it.user(1, "eve --allow read,write,create"), &private),
            ("former", it.user(1, "former --allow write"), &private),
            ("eve", it.user(1, "eve --allow read,write"), &direct),
            ("eve", it.user(1, &named), &direct),
            ("boss", it.user(1, "boss --allow manage"), &direct),
            ("", it.cluster.api(1), &private),
            ("", it.cluster.api(1), &direct),
        ];
        for (name, api, hidden) in &outsiders {
            for (method, path) in routes()
                .into_iter()
                .filter(|(_, path)| path.contains("{server}/channels/"))
            {
                if *name == "boss" && method == "DELETE" && path.ends_with("{channel}") {
                    continue;
                }
                let body = if method.starts_with('P') {
                    json!({ "message": "a", "seq": 1, "allow": [] })
                } else {
                    Value::Null
                };
                let seen = send(api, method, &target(path, hidden), body.clone()).await;
                let expected = send(api, method, &target(path, &unknown), body).await;
                let route = format!("{method} {path} as {name:?}");
                assert_eq!(seen.text(), expected.text(), "{route}");
                let needs_token = name.is_empty()
                    && (method != "GET" || path.contains("/grants") || path.contains("/bans"));
                assert!(
                    seen.status == 404
                        || path.contains("/jobs/{job}/") && seen.status == 400
                        || needs_token && seen.status == 401,
                    "{route}: {}",
                    seen.text()
                );
            }
            assert!(
                !listed(api, server).await.contains(&hidden.channel),
                "{name}"
            );
            let name = if name.is_empty() { "ada" } else { name };
            assert!(matches!(
                api.connect(hidden, name).await,
                Err(ConnectError::Refused { status: 404, .. })
            ));
            let mut socket = api.connect_many(name).await.unwrap();
            ask(&mut socket, "join", hidden, json!({})).await;
            assert_eq!(next(&mut socket, "error", hidden).await["status"], 404);
            for kind in ["send", "typing", "edit", "delete", "react", "append"] {
                let fields = json!({ "message": "a", "seq": 1, "key": "k", "on": true, "index": 0, "text": "a" });
                ask(&mut socket, kind, hidden, fields).await;
                assert_eq!(
                    next(&mut socket, "error", hidden).await["status"],
                    409,
                    "{kind}"
                );
            }
        }
        for channel in [&private, &direct] {
            assert_eq!(
                ok(&ada, "GET", &channel.messages(), Value::Null)
                    .await
                    .as_array()
                    .unwrap()
                    .len(),
                1
            );
        }
    });
}

#[test]
fn members_named_tokens_and_managers_are_admitted() {
    run(120, async {
        let it = open_team(1).await;
        let (server, [ada, bea, cy]) = (
            &it.channel.server,
            ["ada", "bea", "cy"].map(|user| it.user(1, user)),
        );
        let private = create_private(&ada, server, &["bea"]).await;
        let later = it.admin.create_channel(server, "later").await.unwrap().id;
        let named = it.user(
            1,
            &format!(
                "dan --allow read --server {server} --channel {}",
                private.channel
            ),
        );
        let boss = it.user(1, &format!("boss --allow manage --server {server}"));
        for (api, posted) in [(&ada, 201), (&bea, 201), (&boss, 201), (&named, 403)] {
            assert_eq!(
                listed(api, server).await,
                [&it.channel.channel, &private.channel, &later].map(String::clone)
            );
            assert_eq!(post(api, &private).await, posted);
        }
        assert_eq!(
            listed(&cy, server).await,
            [it.channel.channel.clone(), later]
        );

        assert_eq!(status(&bea, "PUT", &member(&private, "cy")).await, 403);
        assert_eq!(status(&bea, "DELETE", &member(&private, "ada")).await, 403);
        assert_eq!(status(&named, "PUT", &member(&private, "dan")).await, 403);
        assert_eq!(status(&ada, "PUT", &member(&private, "cy")).await, 204);
        it.rule(
            "PUT",
            &format!("{}/grants/reader", private.path()),
            &["read"],
        )
        .await;
        assert_eq!(members(&cy, &private).await, ["ada", "bea", "cy", "reader"]);
        let reader = it.user(1, "reader");
        assert_eq!(
            status(&reader, "PUT", &member(&private, "reader")).await,
            204
        );
        assert_eq!(
            post(&reader, &private).await,
            403,
            "joining again adds no rights"
        );
        assert_eq!(status(&cy, "DELETE", &member(&private, "cy")).await, 204);
        assert_eq!(status(&cy, "PUT", &member(&private, "cy")).await, 404);
        it.rule("DELETE", &format!("{}/grants/reader", private.path()), &[])
            .await;
        assert_eq!(members(&bea, &private).await, ["ada", "bea"]);
        assert_eq!(
            it.audited(r#"/members/cy","status":204"#).await["user"],
            "ada"
        );

        assert_eq!(status(&bea, "DELETE", &private.path()).await, 403);
        assert_eq!(status(&ada, "DELETE", &private.path()).await, 204);
        assert_eq!(counts(&bea, &private).await, None);
    });
}

#[test]
fn a_creation_s_key_belongs_to_its_caller_and_a_repeat_adds_no_rights() {
    run(120, async {
        let it = Guarded::start(1, &format!("authenticated = 'write'\n{NO_RATES}")).await;
        let path = format!("/api/servers/{}/channels", it.channel.server);
        let create = async |api: &Api, body: Value| {
            api.post_json(&path, &body, &[("idempotency-key", "k")])
                .await
                .unwrap()
        };
        let [ada, eve] = ["ada", "eve"].map(|user| it.user(1, &format!("{user} --allow create")));
        let request = json!({ "name": "plans", "private": true, "members": ["bea"] });
        assert_problem(&create(&it.user(1, "bea"), request.clone()).await, 403);
        let first = reference(&create(&ada, request.clone()).await.json().unwrap());
        assert_ne!(
            reference(&create(&eve, request.clone()).await.json().unwrap()),
            first
        );
        assert_eq!(status(&ada, "DELETE", &member(&first, "bea")).await, 204);
        assert_eq!(
            reference(&create(&ada, request).await.json().unwrap()),
            first
        );
        assert_eq!(members(&ada, &first).await, ["ada"]);
        assert_problem(&create(&ada, json!({ "name": "plans" })).await, 422);

        let own = reference(&ok(&ada, "POST", &path, json!({ "name": "public" })).await);
        assert_eq!(status(&eve, "DELETE", &own.path()).await, 403);
        assert_eq!(status(&ada, "DELETE", &it.channel.path()).await, 403);
        assert_eq!(status(&ada, "DELETE", &own.path()).await, 204);
        let crowd: Vec<_> = (0..201).map(|number| number.to_string()).collect();
        for members in [
            json!(crowd),
            json!([""]),
            json!("bea"),
            json!(["x".repeat(256)]),
        ] {
            assert_problem(
                &send(
                    &ada,
                    "POST",
                    &path,
                    json!({ "name": "bad", "members": members }),
                )
                .await,
                400,
            );
        }
    });
}

#[test]
fn a_removed_member_loses_sockets_and_scheduled_messages_on_every_node() {
    run(180, async {
        let it = open_team(3).await;
        let ada = it.user(1, "ada");
        let private = create_private(&ada, &it.channel.server, &["bea"]).await;
        let bea = [1, 2, 3].map(|node| it.user(node, "bea"));
        let single = bea[1].connect(&private, "bea").await.unwrap();
        let mut many = bea[2].connect_many("bea").await.unwrap();
        join(&mut many, &private).await;
        let stream = format!("{}/events?token={}", private.path(), it.token("bea"));
        let mut events = Events::open_at(it.cluster.api_addr(3), &stream, None)
            .await
            .unwrap();
        for api in [&ada, &bea[0]] {
            let later = json!({ "message": "later", "deliver_at": (now() + 3_600) * 1_000 });
            assert_eq!(
                send(api, "POST", &private.messages(), later).await.status,
                202
            );
        }

        assert_eq!(status(&ada, "DELETE", &member(&private, "bea")).await, 204);
        for api in &bea {
            assert_eq!(status(api, "GET", &private.messages()).await, 404);
        }
        assert_eq!(close_code(single).await, 4404);
        assert_eq!(next(&mut many, "left", &private).await["status"], 404);
        while !matches!(events.next().await.unwrap().frame.kind, Kind::Error { .. }) {}
        let scheduled = ok(
            &it.admin,
            "GET",
            &format!("{}/scheduled", private.path()),
            Value::Null,
        )
        .await;
        assert_eq!(
            crate::changes::column(scheduled.as_array().unwrap(), "username"),
            json!(["ada"])
        );
    });
}

#[test]
fn a_scheduled_message_is_dropped_if_its_grant_has_ended() {
    run(120, async {
        let it = Guarded::start(1, NO_RATES).await;
        let server = format!("/api/servers/{}", it.channel.server);
        let grants = [
            format!("{server}/grants/ada"),
            format!("{}/grants/bea", it.channel.path()),
            format!("{server}/grants/cy"),
        ];
        for grant in &grants {
            it.rule("PUT", grant, &["read", "write"]).await;
        }
        let authors = ["ada", "bea", "cy", "dan --allow write"].map(|user| it.user(1, user));
        let (mut socket, at_ms) = (it.socket(&it.admin).await, (now() + 8) * 1_000);
        for (offset, api) in (0..).zip(&authors) {
            let later = json!({ "message": "later", "deliver_at": at_ms + offset });
            assert_eq!(
                send(api, "POST", &it.channel.messages(), later)
                    .await
                    .status,
                202
            );
        }
        let for_another = json!({ "username": "eve", "message": "later", "deliver_at": at_ms + 9 });
        let backend = it.user(1, "cy --allow impersonate");
        assert_eq!(
            send(&backend, "POST", &it.channel.messages(), for_another)
                .await
                .status,
            202
        );
        it.rule("DELETE", &grants[0], &[]).await;
        it.rule("PUT", &grants[1], &["read"]).await;
        let delivered = socket.messages(3).await.unwrap();
        let authors: Vec<_> = delivered.iter().map(|message| &message.username).collect();
        assert_eq!(authors, ["cy", "dan", "eve"]);
    });
}

#[test]
fn a_node_without_the_directory_s_leader_stops_serving_private_channels() {
    run(180, async {
        let it = open_team(3).await;
        let ada = it.user(1, "ada");
        let private = create_private(&ada, &it.channel.server, &[]).await;
        let stale = |channel: &ChannelRef| format!("{}?consistency=stale", channel.messages());
        let single = ada.connect(&private, "ada").await.unwrap();
        let mut many = ada.connect_many("ada").await.unwrap();
        for channel in [&private, &it.channel] {
            assert_eq!(post(&ada, channel).await, 201);
            join(&mut many, channel).await;
        }
        assert_eq!(status(&ada, "PUT", &member(&it.channel, "ada")).await, 204);
        for node in [2, 3] {
            it.cluster.kill(node).unwrap();
        }
        assert_eq!(close_code(single).await, 1013);
        assert_eq!(next(&mut many, "left", &private).await["status"], 503);
        assert_eq!(status(&ada, "GET", &stale(&private)).await, 503);
        assert_eq!(status(&ada, "GET", &stale(&it.channel)).await, 200);
        // This node cannot know that the head is still 1, so it must not lower the mark to it.
        let beyond = send(
            &ada,
            "PUT",
            &format!("{}/read", it.channel.path()),
            json!({ "seq": 2 }),
        )
        .await;
        assert_problem(&beyond, 503);
        let list = format!("/api/servers/{}/channels?consistency=stale", private.server);
        assert!(
            !ok(&ada, "GET", &list, Value::Null)
                .await
                .to_string()
                .contains(&private.channel)
        );

        it.cluster.start_node(2).unwrap();
        it.cluster.wait_ready(1).await.unwrap();
        assert_eq!(status(&ada, "GET", &stale(&private)).await, 200);
    });
}

#[test]
fn lists_are_empty_without_rights_and_omit_bans() {
    run(120, async {
        let it = Guarded::start(1, NO_RATES).await;
        let (ada, server) = (
            it.user(1, "ada"),
            format!("/api/servers/{}", it.channel.server),
        );
        let unknown = format!("/api/servers/{NOBODY}/channels");
        for path in [
            "/api/servers",
            "/api/agents",
            "/api/me/channels",
            &format!("{server}/channels"),
            &unknown,
        ] {
            assert_eq!(
                ok(&ada, "GET", path, Value::Null).await,
                json!([]),
                "{path}"
            );
        }
        let private = create_private(&it.admin, &it.channel.server, &["ada"]).await;
        assert_eq!(ada.servers().await.unwrap().len(), 1);
        assert_eq!(status(&ada, "GET", &server).await, 200);
        assert_eq!(listed(&ada, &private.server).await, [&*private.channel]);

        it.rule("PUT", "/api/grants/ada", &["read"]).await;
        let other = it.admin.new_channel().await.unwrap();
        for channel in [&it.channel, &private] {
            it.rule("PUT", &format!("{}/bans/ada", channel.path()), &[])
                .await;
        }
        assert!(listed(&ada, &private.server).await.is_empty());
        assert_eq!(counts(&ada, &private).await, None);
        it.rule("PUT", &format!("{server}/bans/ada"), &[]).await;
        let servers: Vec<Value> = ada.all_pages("/api/servers?limit=1").await.unwrap();
        assert_eq!(
            crate::changes::column(&servers, "id"),
            json!([other.server])
        );
    });
}

#[test]
fn strangers_get_no_private_channels() {
    run(120, async {
        let it = Guarded::start(
            1,
            &format!("anonymous = 'write'\nanonymous_manage = false\n{NO_RATES}"),
        )
        .await;
        let private = create_private(&it.admin, &it.channel.server, &["ada"]).await;
        let stranger = it.cluster.api(1);
        post(&it.admin, &private).await;
        assert!(
            !stranger
                .get("/api/cluster")
                .await
                .unwrap()
                .text()
                .contains(&private.channel)
        );
        assert_eq!(
            status(
                &stranger,
                "GET",
                &format!("{}?username=ada", private.messages())
            )
            .await,
            404
        );
        assert_eq!(
            status(
                &stranger,
                "GET",
                &format!("/api/cluster/channels/{}", private.channel)
            )
            .await,
            404
        );
        assert_eq!(
            status(&stranger, "GET", "/api/me/channels?username=ada").await,
            401
        );
        let socket = stranger
            .connect_raw("/api/connect?me=true&username=ada", &[RICH])
            .await
            .unwrap();
        assert_eq!(close_code(socket).await, 4401);

        let open = node_with("").await;
        let channel = open.api(1).new_channel().await.unwrap();
        let (path, request) = (
            format!("/api/servers/{}/channels", channel.server),
            json!({ "name": "mine", "private": true }),
        );
        assert_problem(&send(&open.api(1), "POST", &path, request).await, 401);
    });
}
