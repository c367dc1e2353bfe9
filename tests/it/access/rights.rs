//! What each route needs, and what grants and bans change.

use accord_jepsen::{Api, ChannelRef, Consistency, Events, Kind, wait_until};
use serde_json::{Value, json};

use super::provider::Provider;
use super::{Guarded, JSON, NO_RATES, close_code, node_with, now, say};
use crate::support::{NOBODY, SOON, assert_problem, run};

const FOR_BROWSERS: [&str; 7] = [
    "/",
    "/docs",
    "/web/{*file}",
    "/openapi.json",
    "/accord.js",
    "/accord.d.ts",
    "/api/web",
];

/// By the contract and the manual, not by the table that is tested.
fn needed(method: &str, path: &str) -> Option<&'static str> {
    let has = |word| path.contains(word);
    Some(match method {
        _ if ["/api", "/livez", "/readyz", "/stoppable"].contains(&path) => return None,
        "GET" if FOR_BROWSERS.contains(&path) => return None,
        _ if has("/grants") || has("/bans") || has("/cluster") || has("/metrics") => "manage",
        _ if has("/subscriptions") => "manage",
        _ if has("/api/users/") => "manage and impersonate",
        _ if has("/jobs/{job}/") => return None,
        _ if path.ends_with("/claim") => "work",
        _ if has("/blocks") || has("/accept") || has("/me/channels/") => "a user",
        _ if has("/invites") || has("{server}/members/") => "manage",
        "GET" if path.ends_with("/usage") || path.ends_with("{name}") => "manage",
        "GET" => "read",
        _ if has("/members/") || path.ends_with("/read") => "read",
        _ if path.ends_with("/direct") => "write",
        _ if path.ends_with("/channels") => "create",
        _ if path.ends_with("{channel}") => "manage",
        _ if has("{channel}") => "write",
        _ => "manage",
    })
}

/// Whether an anonymous writer needs `anonymous_manage` for a route.
fn needs_anonymous_manage(method: &str, path: &str) -> bool {
    let is_object = [
        "{server}",
        "{channel}",
        "{seq}",
        "/members/{user}",
        "/read",
        "/direct",
        "{name}",
        "/claim",
        "/invites",
        "{invite}",
        "/accept",
        "/blocks/{user}",
        "/users/{user}",
    ]
    .iter()
    .any(|last| path.ends_with(last));
    let is_dev_change = ["/api/dev/nodes", "/api/dev/nodes/{node}"].contains(&path);
    method != "GET"
        && (is_object
            || path.contains("/subscriptions/")
            || path.starts_with("/api/cluster/")
            || is_dev_change)
        && path != "/api/cluster/upgrade"
}

/// Returns the method and path of every route.
pub fn routes() -> Vec<(&'static str, &'static str)> {
    let table = include_str!("../../../src/server/routes.rs");
    let routes: Vec<_> = table
        .split(".add(Method::")
        .skip(1)
        .map(|route| {
            (
                route.split(',').next().unwrap(),
                route.split('"').nth(1).unwrap(),
            )
        })
        .collect();
    assert!(routes.len() >= 40);
    routes
}

/// Creates a channel with one message by ada. Each route gets its own, because some routes delete it.
async fn channel_with_message(api: &Api) -> ChannelRef {
    let channel = api.new_channel().await.unwrap();
    api.post(&channel, "ada", "hello").await.unwrap();
    channel
}

/// Fills in a route's parameters. The cursor lies beyond the head, so that a stream ends.
pub fn target(path: &str, channel: &ChannelRef) -> String {
    let filled = path
        .replace("{server}/members/{user}", "{server}/members/bea")
        .replace("{server}", &channel.server)
        .replace("{channel}", &channel.channel)
        .replace("{seq}", "1")
        .replace("{key}", "up")
        .replace("{job}", NOBODY)
        .replace("{name}", "bot")
        .replace("{*file}", "main.js")
        .replace("{node}", "1")
        .replace("{scheduled}", NOBODY)
        .replace("{invite}", NOBODY)
        .replace("members/{user}", "members/ada")
        .replace("users/{user}", "users/departed")
        .replace("{user}", "events");
    assert!(!filled.contains('{'), "{path} has an unknown parameter");
    let words = if path.ends_with("/search") {
        "&q=absent"
    } else {
        ""
    };
    match path {
        // It refuses parameters that it does not know.
        "/stoppable" => filled,
        _ => format!("{filled}?after=9{words}"),
    }
}

#[test]
fn anonymous_writers_edit_and_delete_only_with_anonymous_manage() {
    run(180, async {
        let local = "[auth]\nanonymous = 'write'\nanonymous_from = 'loopback'\n";
        let proxy = "[rates]\nenabled = false\naddress_header = 'X-Real-IP'\ntrusted_proxies = ['127.0.0.1']\n";
        for (sections, manages) in [
            (String::new(), false),
            (format!("{local}{proxy}"), false),
            (format!("{local}anonymous_manage = true\n{proxy}"), true),
        ] {
            let cluster = node_with(&sections).await;
            let api = cluster.api(1);
            for (method, path) in routes() {
                if method == "GET" {
                    continue;
                }
                let target = target(path, &channel_with_message(&api).await) + "&username=ada";
                let body = if path.ends_with("/direct") {
                    r#"{"users":["bea"]}"#
                } else if method.starts_with('P') {
                    r#"{"message":"new","seq":1,"kind":"worker","receipts":[],"code":""}"#
                } else {
                    ""
                };
                if manages {
                    let remote = [JSON, ("x-real-ip", "203.0.113.1")];
                    assert_problem(
                        &api.send(method, &target, &remote, body).await.unwrap(),
                        if needed(method, path).is_some() {
                            401
                        } else {
                            400
                        },
                    );
                }
                let answer = api.send(method, &target, &[JSON], body).await.unwrap();
                let route = format!("{method} {path} with {sections:?}: {}", answer.text());
                if path.contains("/grants") || path.contains("/bans") {
                    assert_eq!(answer.status, 401, "{route}");
                } else if !needs_anonymous_manage(method, path) {
                    assert!(![401, 403].contains(&answer.status), "{route}");
                } else if manages && path.starts_with("/api/cluster/") {
                    // A single node cannot make most changes.
                    assert!(
                        [200, 202, 204, 400, 409].contains(&answer.status),
                        "{route}"
                    );
                } else if manages
                    && ["/api/dev/", "{name}/", "/accept", "/me/channels/"]
                        .iter()
                        .any(|it| path.contains(it))
                {
                    assert_eq!(answer.status, 404, "{route}");
                } else if manages {
                    assert!((200..300).contains(&answer.status), "{route}");
                } else {
                    assert_eq!(answer.status, 401, "{route}");
                    assert!(answer.text().contains("anonymous_manage"), "{route}");
                }
            }
        }
    });
}

#[test]
fn no_route_answers_without_its_right() {
    run(180, async {
        let it = Guarded::start(1, &format!("public_metrics = false\n{NO_RATES}")).await;
        let holders = ["read", "write", "manage", "impersonate", "create", "work"]
            .map(|right| (right, it.user(1, &format!("ada --allow {right}"))));
        let elsewhere = it.user(1, &format!("ada --allow manage --server {NOBODY}"));
        let banned = it.user(1, "eve --allow manage");
        it.rule("PUT", "/api/bans/eve", &[]).await;
        for (method, path) in routes() {
            let target = match method {
                "GET" => target(path, &it.channel),
                _ => target(path, &channel_with_message(&it.admin).await),
            };
            let body = if method.starts_with('P') { "{}" } else { "" };
            let ask = async |api: &Api| api.send(method, &target, &[JSON], body).await.unwrap();
            let anonymous = ask(&it.cluster.api(1)).await;
            let Some(needed) = needed(method, path) else {
                // The actions of a job need only its lease.
                assert_eq!(anonymous.status, if method == "GET" { 200 } else { 400 });
                continue;
            };
            assert_problem(&anonymous, 401);
            assert!(
                anonymous
                    .header("www-authenticate")
                    .unwrap()
                    .starts_with("Bearer")
            );
            assert_problem(&ask(&banned).await, 403);
            // A user without rights gets an empty list.
            let is_list = method == "GET"
                && ["/servers", "/channels", "/agents", "{server}/search"]
                    .iter()
                    .any(|last| path.ends_with(last));
            if !is_list && (path.contains("{server}") || needed == "manage") {
                assert_problem(&ask(&elsewhere).await, 403);
            }
            if needed == "manage and impersonate" {
                let both = it.user(1, "ada --allow manage,impersonate");
                assert!(![401, 403].contains(&ask(&both).await.status), "{path}");
                let in_server = format!(
                    "ada --allow manage,impersonate --server {}",
                    it.channel.server
                );
                assert_problem(&ask(&it.user(1, &in_server)).await, 403);
                for (right, api) in &holders {
                    let missing = if *right == "manage" {
                        "impersonate"
                    } else {
                        "manage"
                    };
                    assert!(
                        assert_problem(&ask(api).await, 403)
                            .detail
                            .contains(missing)
                    );
                }
                continue;
            }
            for (right, api) in &holders {
                let answer = ask(api).await;
                if is_list && !["read", "manage"].contains(right) {
                    assert_eq!(answer.text(), "[]\n", "{path} with {right}");
                    continue;
                }
                // A socket of many channels needs its rights when it joins them.
                match [needed, "manage"].contains(right)
                    || path == "/api/connect"
                    || needed == "a user"
                {
                    true => assert!(
                        ![401, 403].contains(&answer.status),
                        "{method} {path} with {right}"
                    ),
                    false => assert!(assert_problem(&answer, 403).detail.contains(needed)),
                }
            }
        }
    });
}

#[test]
fn names_frames_and_what_is_scheduled_are_ones_own() {
    run(120, async {
        let it = Guarded::start(1, "anonymous = 'read'\n").await;
        let channel = &it.channel;
        let [ada, bea, reader] =
            ["ada --allow write", "bea --allow write", "cy"].map(|user| it.user(1, user));
        assert_eq!(
            say(&ada, channel, &[]).await.json::<Value>().unwrap()["username"],
            "ada"
        );
        assert_eq!(
            ada.post(channel, "bea", "no").await.unwrap_err().status(),
            Some(403)
        );
        assert_eq!(
            close_code(ada.connect(channel, "bea").await.unwrap()).await,
            4403
        );
        assert_eq!(
            it.admin.post(channel, "bea", "yes").await.unwrap().username,
            "bea"
        );
        let mut socket = it.socket(&reader).await;
        for frame in [
            json!({ "type": "send", "message": "no" }),
            json!({ "type": "typing" }),
        ] {
            socket.send_json(&frame).await.unwrap();
            assert_eq!(socket.refusal().await.unwrap().1.status, 403);
        }
        let mut socket = it.cluster.api(1).connect(channel, "ada").await.unwrap();
        socket.send_text("no").await.unwrap();
        assert_eq!(socket.refusal().await.unwrap().1.status, 401);
        let later = json!({ "message": "surprise", "deliver_at": (now() + 3_600) * 1_000 });
        let later = ada
            .post_json(&channel.messages(), &later, &[])
            .await
            .unwrap();
        let later = later.header("location").unwrap();
        for (api, listed, shown, cancelled) in [(&bea, 0, 404, 403), (&ada, 1, 200, 204)] {
            let all: Vec<Value> = api
                .all_pages(&format!("{}/scheduled", channel.path()))
                .await
                .unwrap();
            assert_eq!(
                (all.len(), api.get(later).await.unwrap().status),
                (listed, shown)
            );
            assert_eq!(
                api.send("DELETE", later, &[], "").await.unwrap().status,
                cancelled
            );
        }
    });
}

#[test]
fn a_grant_opens_and_its_end_closes_on_every_node() {
    run(180, async {
        let it = Guarded::start(3, NO_RATES).await;
        let (channel, grants) = (&it.channel, format!("{}/grants", it.channel.path()));
        it.admin.new_channel().await.unwrap();
        it.admin
            .create_channel(&channel.server, "private")
            .await
            .unwrap();
        for user in ["ada", "bea", "b%2F%20%C3%A4"] {
            it.rule("PUT", &format!("{grants}/{user}"), &["read", "write"])
                .await;
        }
        let listed: Vec<Value> = it
            .admin
            .all_pages(&format!("{grants}?limit=1"))
            .await
            .unwrap();
        assert_eq!(
            listed,
            ["ada", "b/ ä", "bea"]
                .map(|name| json!({ "username": name, "allow": ["read", "write"] }))
        );
        let mut sockets = Vec::new();
        for node in it.cluster.ids() {
            let ada = it.user(node, "ada");
            sockets.push(it.socket(&ada).await);
            assert_eq!(ada.servers().await.unwrap().len(), 1);
            assert_eq!(ada.channels(&channel.server).await.unwrap().len(), 1);
        }
        let target = format!("{}/events?token={}", channel.path(), it.token("ada"));
        let mut events = Events::open_at(it.cluster.api_addr(2), &target, None)
            .await
            .unwrap();
        let mut stays = it.socket(&it.user(3, "bea")).await;
        it.rule("DELETE", &format!("{grants}/ada"), &[]).await;
        for socket in sockets {
            assert_eq!(close_code(socket).await, 4403);
        }
        while !matches!(events.next().await.unwrap().frame.kind, Kind::Error { .. }) {}
        assert!(events.next().await.unwrap_err().contains("ended"));
        stays.send_rich("1", "still here").await.unwrap();
        stays.ack().await.unwrap();
        let line = it.audited(&format!("PUT {grants}/ada")).await;
        assert_eq!(
            (&line["api_key"], &line["allow"]),
            (&json!("admin"), &json!(["read", "write"]))
        );
    });
}

#[test]
fn nothing_follows_a_ban_and_it_outlives_all_nodes() {
    run(180, async {
        let it = Guarded::start(3, &format!("authenticated = 'write'\n{NO_RATES}")).await;
        let (channel, ban) = (&it.channel, format!("{}/bans/eve", it.channel.path()));
        let mut socket = it.socket(&it.user(2, "eve")).await;
        socket.send_rich("first", "spam").await.unwrap();
        socket.ack().await.unwrap();
        let spam = json!({ "type": "send", "message": "spam" });
        let flood = async {
            while socket.send_json(&spam).await.is_ok() && socket.answer().await.is_ok() {}
        };
        let count = async |api: &Api| {
            api.read_all(channel, Consistency::Linearizable)
                .await
                .unwrap()
                .len()
        };
        let banning = async {
            it.rule("PUT", &ban, &[]).await;
            count(&it.admin).await
        };
        let ((), at_the_ban) = tokio::join!(flood, banning);
        it.cluster.kill_all().unwrap();
        super::start(&it.cluster).await;
        let admin = it.cluster.api(3).with_token(Some(&it.key));
        assert_eq!(
            crate::writer::read_whole(&admin, channel).await.len(),
            at_the_ban
        );
        it.rule("PUT", "/api/bans/another", &[]).await;
        assert_problem(&say(&it.user(3, "eve"), channel, &[]).await, 403);
        assert_eq!(
            admin.post(channel, "eve", "no").await.unwrap_err().status(),
            Some(403)
        );
        it.rule("DELETE", &ban, &[]).await;
        assert_eq!(say(&it.user(2, "eve"), channel, &[]).await.status, 201);
    });
}

#[test]
fn a_user_s_schedule_is_bounded_and_ends_with_a_ban() {
    run(180, async {
        let more = "authenticated = 'write'\n[rates]\nuser_messages_per_second = 0\n";
        let it = Guarded::start(1, more).await;
        let schedule = async |api: &Api, at: u64| {
            let later = json!({ "message": "later", "deliver_at": at * 1_000 });
            api.post_json(&it.channel.messages(), &later, &[])
                .await
                .unwrap()
                .status
        };
        let (ada, eve) = (it.user(1, "ada"), it.user(1, "eve"));
        for _ in 0..50 {
            assert_eq!(schedule(&ada, now() + 3_600).await, 202);
        }
        assert_eq!(schedule(&ada, now() + 3_600).await, 429);
        let mut socket = it.socket(&ada).await;
        let at = now() + 10;
        assert_eq!(
            (schedule(&eve, at).await, schedule(&it.admin, at + 1).await),
            (202, 202)
        );
        it.rule(
            "PUT",
            &format!("/api/servers/{}/bans/eve", it.channel.server),
            &[],
        )
        .await;
        let own: Vec<Value> = ada
            .all_pages(&format!("{}/scheduled?limit=7", it.channel.path()))
            .await
            .unwrap();
        assert_eq!(own.len(), 50);
        assert_eq!(socket.message().await.unwrap().username, "admin");
    });
}

#[test]
fn a_token_has_only_its_own_rights_under_anonymous_manage() {
    run(120, async {
        let it = Guarded::start(1, "anonymous = 'write'\nanonymous_manage = true\n").await;
        let (anonymous, bea) = (it.cluster.api(1), it.user(1, "bea"));
        it.admin.post(&it.channel, "ada", "hello").await.unwrap();
        let message = format!("{}/1", it.channel.messages());
        let delete =
            async |api: &Api, path: &str| api.send("DELETE", path, &[], "").await.unwrap().status;
        assert_eq!(delete(&bea, &format!("{message}/reactions/up")).await, 204);
        assert_eq!(delete(&bea, &message).await, 403);
        assert_eq!(delete(&anonymous, &message).await, 204);
        it.audited(&format!(r#""DELETE {message}","status":204"#))
            .await;
        assert!(!it.audit().contains("/reactions/"));
    });
}

#[test]
fn a_grant_on_a_channel_reveals_only_that_channel_s_server() {
    run(120, async {
        let provider = Provider::start().await;
        let settings = provider.settings().replace("authenticated = 'write'", "");
        let it = Guarded::start(1, &settings).await;
        let other = it.admin.new_channel().await.unwrap();
        let grant = json!({ "server": "*", "channel": it.channel.channel, "allow": ["read"] });
        let token = provider.token("ada", json!({ "accord": [grant] }));
        let reader = it.cluster.api(1).with_token(Some(&token));
        let status = async |channel: &ChannelRef| {
            let server = format!("/api/servers/{}", channel.server);
            reader.get(&server).await.unwrap().status
        };
        let trusted = wait_until("the provider's keys", SOON * 2, || async {
            let status = status(&it.channel).await;
            (status == 200).then_some(()).ok_or(status.to_string())
        });
        trusted.await.unwrap();
        assert_eq!(status(&other).await, 403);
    });
}

#[test]
fn only_managers_write_keys_that_begin_with_an_underscore() {
    run(120, async {
        let it = Guarded::start(1, &format!("authenticated = 'write'\n{NO_RATES}")).await;
        let (ada, target) = (it.user(1, "ada"), format!("{}/state", it.channel.path()));
        let status =
            async |api: &Api, body: &Value| api.post_json(&target, body, &[]).await.unwrap().status;
        let mut socket = it.socket(&ada).await;
        for mut body in [
            json!({"set": {"_a": 1, "b": 1}}),
            json!({"add": {"_a": 1}}),
            json!({"delete": ["_a"]}),
        ] {
            assert_eq!(
                (status(&ada, &body).await, status(&it.admin, &body).await),
                (403, 200)
            );
            body["type"] = json!("transact");
            socket.send_json(&body).await.unwrap();
            assert_eq!(socket.refusal().await.unwrap().1.status, 403);
        }
        assert_eq!(
            status(&ada, &json!({"if": {"_a": null}, "set": {"a_": 1}})).await,
            200
        );
        assert_eq!(
            status(
                &ada,
                &json!({"message": {"username": "bea", "message": "hi"}})
            )
            .await,
            403
        );
        it.rule("PUT", &format!("{}/bans/ada", it.channel.path()), &[])
            .await;
        assert_eq!(status(&ada, &json!({"set": {"a": 1}})).await, 403);
    });
}
