//! Every write applies or refuses each restriction, wherever the request holds it.

use std::collections::BTreeSet;

use accord_jepsen::{Api, ChannelRef, Response, Socket};
use serde_json::{Value, json};

use super::private::{create_private, ok, open_direct, open_team, send, status};
use super::rights::{routes, target};
use super::{JSON, RICH, now, say};
use crate::support::{NOBODY, assert_problem, run};

/// Each write route, its valid body, and the restrictions that it applies: `field`, `?parameter` or `Header:`.
/// `~name` marks a value of [`restrictions`] that describes what the route does anyway, or means nothing to it.
#[rustfmt::skip]
const ROUTES: &[(&str, &str, &str)] = &[
    ("POST /api/cluster/upgrade", "{}", "~username"),
    ("POST /api/cluster/erase", "{}", "~username"),
    ("POST /api/cluster/scrub", "{}", "~username"),
    ("POST /api/cluster/nodes", r#"{"api":"127.0.0.1:0","peer":"127.0.0.1:0"}"#, "?dry_run ~username"),
    ("DELETE /api/cluster/nodes/{node}", "{}", "?dry_run ~username"),
    ("PUT /api/cluster/nodes/{node}/drain", "{}", "?dry_run ~username"),
    ("DELETE /api/cluster/nodes/{node}/drain", "{}", "?dry_run ~username"),
    ("PUT /api/cluster/replication", r#"{"replicas":1}"#, "?dry_run ~username"),
    ("POST /api/cluster/rebalance", "{}", "?dry_run ~username"),
    ("POST /api/cluster/backups/begin", "{}", "~username"),
    ("POST /api/cluster/backups/read", r#"{"groups":[]}"#, "~username"),
    ("POST /api/cluster/backups/finish", r#"{"began":1}"#, "~username"),
    ("POST /api/cluster/resume", "{}", "~username"),
    ("POST /api/dev/nodes", "{}", "~username"),
    ("DELETE /api/dev/nodes/{node}", "{}", "~username"),
    ("POST /api/dev/nodes/{node}/kill", "{}", "~username"),
    ("POST /api/dev/nodes/{node}/start", "{}", "~username"),
    ("PATCH /api/me/channels/{channel}", r#"{"muted":true}"#, ""),
    ("PUT /api/me/blocks/{user}", "{}", ""),
    ("DELETE /api/me/blocks/{user}", "{}", ""),
    ("POST /api/invites/accept", r#"{"code":"new"}"#, ""),
    ("DELETE /api/users/{user}", "{}", ""),
    ("POST /api/servers", r#"{"name":"new"}"#, "members_only ~username"),
    ("PATCH S", r#"{"name":"new"}"#, "retention quota members_only ?dry_run ~username"),
    ("PUT S/members/{user}", "{}", ""),
    ("DELETE S/members/{user}", "{}", ""),
    ("POST S/invites", "{}", "~username"),
    ("DELETE S/invites/{invite}", "{}", "~username"),
    ("DELETE S", "{}", "~username"),
    ("POST S/channels", r#"{"name":"new"}"#, "private members"),
    ("POST S/direct", r#"{"users":["bea"]}"#, "users ~private ~direct"),
    ("PATCH C", r#"{"name":"new"}"#, "retention ?dry_run ~username"),
    ("DELETE C", "{}", "~username"),
    ("PUT C/members/{user}", "{}", ""),
    ("DELETE C/members/{user}", "{}", ""),
    ("PUT C/read", r#"{"seq":1}"#, ""),
    ("POST C/messages", r#"{"message":"new"}"#, "username deliver_at follows supersedes If-Match:"),
    ("PATCH C/messages/{seq}", r#"{"message":"new"}"#, ""),
    ("DELETE C/messages/{seq}", "{}", ""),
    ("PUT C/messages/{seq}/reactions/{key}", "{}", ""),
    ("DELETE C/messages/{seq}/reactions/{key}", "{}", ""),
    ("POST C/messages/{seq}/append", r#"{"index":0,"text":"new"}"#, ""),
    ("POST C/messages/{seq}/stop", "{}", ""),
    ("POST C/state", r#"{"set":{"a":1}}"#, "username if"),
    ("POST C/signal", r#"{"data":1}"#, "username"),
    ("DELETE C/jobs/{job}", "{}", ""),
    ("POST C/jobs/{job}/heartbeat", "{}", "~username"),
    ("POST C/jobs/{job}/release", "{}", "~username"),
    ("POST C/jobs/{job}/append", r#"{"index":0,"text":"new"}"#, "~username"),
    ("POST C/jobs/{job}/wait", r#"{"until":1}"#, "~username"),
    ("POST C/jobs/{job}/complete", "{}", "~username"),
    ("POST C/jobs/{job}/fail", r#"{"error":"new"}"#, "~username"),
    ("PUT S/agents/{name}", r#"{"kind":"worker"}"#, "~username"),
    ("DELETE S/agents/{name}", "{}", "~username"),
    ("POST S/agents/{name}/claim", "{}", "~username"),
    ("POST /api/agents/{name}/claim", "{}", "~username"),
    ("PUT /api/subscriptions/{name}", "{}", "direct ~username"),
    ("DELETE /api/subscriptions/{name}", "{}", "~username"),
    ("POST /api/subscriptions/{name}/pull", "{}", "~username"),
    ("POST /api/subscriptions/{name}/ack", r#"{"receipts":[]}"#, "~username"),
    ("POST /api/subscriptions/{name}/nack", r#"{"receipts":[]}"#, "~username"),
    ("POST /api/subscriptions/{name}/extend", r#"{"receipts":[]}"#, "~username"),
    ("POST /api/subscriptions/{name}/isolate", r#"{"receipts":[]}"#, "~username"),
    ("POST /api/subscriptions/{name}/skip", r#"{"receipts":[]}"#, "~username"),
    ("PUT S/subscriptions/{name}", "{}", "direct ~username"),
    ("DELETE S/subscriptions/{name}", "{}", "~username"),
    ("POST S/subscriptions/{name}/pull", "{}", "~username"),
    ("POST S/subscriptions/{name}/ack", r#"{"receipts":[]}"#, "~username"),
    ("POST S/subscriptions/{name}/nack", r#"{"receipts":[]}"#, "~username"),
    ("POST S/subscriptions/{name}/extend", r#"{"receipts":[]}"#, "~username"),
    ("POST S/subscriptions/{name}/isolate", r#"{"receipts":[]}"#, "~username"),
    ("POST S/subscriptions/{name}/skip", r#"{"receipts":[]}"#, "~username"),
    ("DELETE C/scheduled/{scheduled}", "{}", ""),
    ("PUT /api/grants/{user}", r#"{"allow":["write"]}"#, "allow"),
    ("PUT S/grants/{user}", r#"{"allow":["write"]}"#, "allow"),
    ("PUT C/grants/{user}", r#"{"allow":["write"]}"#, "allow"),
    ("DELETE /api/grants/{user}", "{}", ""),
    ("DELETE S/grants/{user}", "{}", ""),
    ("DELETE C/grants/{user}", "{}", ""),
    ("PUT /api/bans/{user}", "{}", "~banned"),
    ("PUT S/bans/{user}", "{}", "~banned"),
    ("PUT C/bans/{user}", "{}", "~banned"),
    ("DELETE /api/bans/{user}", "{}", ""),
    ("DELETE S/bans/{user}", "{}", ""),
    ("DELETE C/bans/{user}", "{}", ""),
];

/// Each frame that writes, and the restriction that it applies.
const FRAMES: &[(&str, &str)] = &[
    (r#"{"type":"send","message":"new"}"#, "follows"),
    (r#"{"type":"edit","seq":1,"message":"new"}"#, ""),
    (r#"{"type":"delete","seq":1}"#, ""),
    (r#"{"type":"react","seq":1,"key":"up"}"#, ""),
    (r#"{"type":"append","seq":1,"index":0,"text":"new"}"#, ""),
    (r#"{"type":"transact","set":{"a":1}}"#, "if"),
    (r#"{"type":"signal","data":1}"#, ""),
    (r#"{"type":"typing"}"#, ""),
    (r#"{"type":"read","seq":1}"#, ""),
];

/// The other inputs of writes in `docs/openapi.json`. None of them narrows or delays the write that carries it.
const UNRESTRICTING: &str = "Accord-Import Idempotency-Key add allow_import api base began cluster_id data delete end entries groups id index \
    message name peer replicas reply_to seq set streaming text thread timestamp topic zone \
    Accord-Lease agent callers calls_per_user_per_day checkpoint description error kind lease_ms provider reply retry revision state \
    system_prompt triggers until usage wait_ms attempts_max backoff_max_ms detail for_ms key reason retry_after_ms serial steps truncated \
    delay_ms endpoint events_max from receipts types external_id code mentions muted marked_unread skip_unreadable part parts peek restart";
/// The limits that only one route knows. Released programs may send these names to others, which ignore them.
const OWN_LIMITS: [&str; 3] = ["expires_at", "uses_max", "former_users"];

/// Returns each restriction with a value that differs from the current one. Capitalized names are headers.
fn restrictions() -> serde_json::Map<String, Value> {
    let all = json!({
        "private": true, "direct": true, "members": ["cy"], "users": ["cy"], "allow": ["read"], "banned": true,
        "retention": {"max_messages": 7}, "max_messages": 7, "max_age_ms": 7, "username": "cy",
        "deliver_at": (now() + 3_600) * 1_000, "follows": "unknown", "if": {"a": "9.9"}, "era": "another",
        "dry_run": true, "dry-run": true, "if_match": 99, "ifMatch": 99, "server": NOBODY, "channel": NOBODY,
        "dryRun": true, "deliverAt": 7, "deliver-at": 7, "maxAgeMs": 7, "maxMessages": 7,
        "quota": {"channels": 7_000}, "members_only": true, "membersOnly": true, "stored_bytes": 7, "write_bytes_per_second": 7,
        "If-Match": "\"99\"", "If-None-Match": "*", "If-Unmodified-Since": "Sat, 01 Jan 2000 00:00:00 GMT",
        "Accord-Era": "another", "supersedes": 1,
    });
    serde_json::from_value(all).unwrap()
}

fn expand(route: &str) -> (&str, String) {
    let (method, path) = route.split_once(' ').unwrap();
    let path = path.replace('C', "S/channels/{channel}");
    (method, path.replace('S', "/api/servers/{server}"))
}

fn with(object: &str, name: &str, value: &Value) -> Value {
    let mut object: Value = serde_json::from_str(object).unwrap();
    object[name] = value.clone();
    object
}

fn is_scope(name: &str) -> bool {
    ["server", "channel"].contains(&name)
}

/// Sends the restriction in the place that `cell` denotes.
async fn send_cell(
    api: &Api,
    (method, path, body): (&str, &str, &str),
    cell: &str,
    value: &Value,
) -> Response {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let (mut path, mut body, mut headers) = (path.to_owned(), body.to_owned(), vec![JSON]);
    if let Some(name) = cell.strip_prefix('?') {
        let encoded =
            percent_encoding::utf8_percent_encode(&text, percent_encoding::NON_ALPHANUMERIC);
        path += &format!("&{name}={encoded}");
    } else if let Some(name) = cell.strip_suffix(':') {
        headers.push((name, &text));
    } else {
        body = with(&body, cell, value).to_string();
    }
    api.send(method, &path, &headers, body).await.unwrap()
}

/// Asserts that the restriction itself caused the refusal.
#[track_caller]
fn assert_refuses(problem: &Value, name: &str, context: &str) {
    let is_named = problem["detail"]
        .as_str()
        .is_some_and(|it| it.contains(&format!("\"{name}\"")));
    let is_era = ["era", "Accord-Era"].contains(&name) && problem["status"] == 410;
    assert!(
        is_era || is_named && problem["status"] == 400,
        "{context} with {name}: {problem}"
    );
}

/// Returns everything that a write could have changed.
async fn contents(api: &Api, channel: &ChannelRef) -> Vec<Value> {
    let mut found = Vec::new();
    for path in "/api/servers /api/grants /api/bans S/channels S/grants S/bans S/invites C/grants C/bans C/members C/messages C/scheduled C/state".split(' ') {
        let path = target(&expand(&format!("GET {path}")).1, channel).replace("?after=9", "");
        found.push(ok(api, "GET", &path, Value::Null).await);
    }
    found
}

async fn respond(socket: &mut Socket, frame: &Value) -> Value {
    socket.send_json(frame).await.unwrap();
    loop {
        let frame = socket.frame().await.unwrap().raw;
        if ["ack", "error", "joined"]
            .iter()
            .any(|it| frame["type"] == *it)
        {
            return frame;
        }
    }
}

#[test]
fn the_tables_list_every_write_and_every_input() {
    let writes = routes().into_iter().filter(|(method, _)| *method != "GET");
    let writes: BTreeSet<_> = writes
        .map(|(method, path)| (method, path.to_owned()))
        .collect();
    assert_eq!(writes, ROUTES.iter().map(|route| expand(route.0)).collect());

    let document: Value = serde_json::from_str(include_str!("../../../docs/openapi.json")).unwrap();
    let resolve = |node: &Value| {
        let found = node["$ref"]
            .as_str()
            .and_then(|path| document.pointer(&path[1..]));
        found.unwrap_or(node).clone()
    };
    for (method, path) in writes {
        let item = &document["paths"][&path];
        let operation = &item[method.to_lowercase()];
        let lists = [item, operation]
            .into_iter()
            .filter_map(|it| it["parameters"].as_array());
        let parameters = lists.flatten().map(resolve).filter(|it| it["in"] != "path");
        let body =
            resolve(&resolve(&operation["requestBody"])["content"]["application/json"]["schema"]);
        let fields = body["properties"]
            .as_object()
            .into_iter()
            .flat_map(|it| it.keys().cloned());
        for name in fields.chain(parameters.map(|it| it["name"].as_str().unwrap().to_owned())) {
            let is_listed = restrictions().contains_key(&name)
                || OWN_LIMITS.contains(&&*name)
                || UNRESTRICTING.split(' ').any(|it| it == name);
            assert!(
                is_listed,
                "does {name} of {method} {path} restrict a write?"
            );
        }
    }
}

#[test]
fn every_route_refuses_the_restrictions_that_it_does_not_apply() {
    run(180, async {
        let it = open_team(1).await;
        say(&it.admin, &it.channel, &[]).await;
        let before = contents(&it.admin, &it.channel).await;
        for (route, body, applied) in ROUTES {
            let (method, path) = expand(route);
            let path = target(&path, &it.channel);
            let is_listed =
                |cell: &str| cell == "?username" || applied.split(' ').any(|it| it == cell);
            for (name, value) in restrictions() {
                if is_listed(&format!("~{name}")) || is_scope(&name) && !route.ends_with("{user}") {
                    continue;
                }
                let header = name
                    .starts_with(char::is_uppercase)
                    .then(|| format!("{name}:"));
                let cells = [name.clone(), format!("?{name}")].into_iter().chain(header);
                for cell in cells.filter(|cell| !is_listed(cell)) {
                    let answer = send_cell(&it.admin, (method, &path, body), &cell, &value).await;
                    assert_refuses(
                        &answer.json().unwrap_or_default(),
                        &name,
                        &format!("{route} {cell}"),
                    );
                }
            }
        }
        let path = it.channel.path();
        for (name, value) in restrictions() {
            if !is_scope(&name) && name != "username" {
                let body = json!({"message": with(r#"{"message":"new"}"#, &name, &value)});
                let answer = send(&it.admin, "POST", &format!("{path}/state"), body).await;
                assert_problem(&answer, if name == "follows" { 409 } else { 400 });
            }
        }
        for body in [
            "dry_run=true",
            r#"{"dry_run":true"#,
            r#"{"dry\u005frun":true}"#,
            r#"{"dry_run":true,"dry_run":false}"#,
        ] {
            assert_problem(
                &it.admin.send("DELETE", &path, &[], body).await.unwrap(),
                400,
            );
        }
        assert_eq!(
            status(&it.admin, "DELETE", &format!("{path}?dry%5Frun")).await,
            400
        );
        assert_eq!(contents(&it.admin, &it.channel).await, before);
    });
}

#[test]
fn every_route_applies_the_restrictions_that_it_lists() {
    run(180, async {
        let it = open_team(1).await;
        for (route, body, applied) in ROUTES {
            for cell in applied
                .split_whitespace()
                .filter(|cell| !cell.starts_with('~'))
            {
                let (method, path) = expand(route);
                let path = target(&path, &it.channel) + "&username=ada";
                let value = &restrictions()[cell.trim_matches(['?', ':'])];
                let before = match cell {
                    "?dry_run" => Some(contents(&it.admin, &it.channel).await),
                    _ => None,
                };
                let answer = send_cell(&it.admin, (method, &path, body), cell, value).await;
                let result: Value = answer.json().unwrap_or_default();
                let list = async |path: &str| ok(&it.admin, "GET", path, Value::Null).await;
                let is_applied = match cell {
                    "if" | "If-Match:" => answer.status == 412,
                    "follows" => answer.status == 409,
                    "supersedes" => answer.text().contains("conversation with an agent"),
                    // A single node cannot make most changes.
                    "?dry_run" if answer.status >= 400 => !answer.text().contains("dry_run"),
                    "?dry_run" => {
                        result["dry_run"] == true
                            && before == Some(contents(&it.admin, &it.channel).await)
                    }
                    "users" => result["users"] == json!(["ada", "cy"]),
                    "allow" => list(path.rsplit_once('/').unwrap().0).await[0]["allow"] == *value,
                    "members" => {
                        let (server, id) = (&it.channel.server, result["id"].as_str().unwrap());
                        list(&format!("/api/servers/{server}/channels/{id}/members")).await[0]["username"]
                            == "cy"
                    }
                    // These responses have no author, so check that the name needs `impersonate`.
                    "username" if !route.ends_with("messages") => {
                        send_cell(&it.user(1, "ada"), (method, &path, body), cell, value)
                            .await
                            .status
                            == 403
                    }
                    _ => result[cell] == *value,
                };
                assert!(is_applied, "{route} {cell}: {} {result}", answer.status);
                if (*route, cell) == ("PATCH S", "members_only") {
                    ok(&it.admin, method, &path, json!({ "members_only": false })).await;
                }
            }
        }
    });
}

#[test]
fn every_frame_applies_or_refuses_each_restriction() {
    run(180, async {
        let it = open_team(1).await;
        let (ada, channel) = (it.user(1, "ada"), &it.channel);
        let posted = say(&ada, channel, &[]).await;
        let mut many = ada.connect_many("ada").await.unwrap();
        let join = json!({"type": "join", "server": channel.server, "channel": channel.channel});
        assert_eq!(respond(&mut many, &join).await["type"], "joined");
        // This error lists all types of frame.
        let unknown = respond(&mut many, &json!({"type": "unknown"})).await;
        for kind in unknown["detail"]
            .as_str()
            .unwrap()
            .split('"')
            .skip(3)
            .step_by(2)
        {
            let is_listed = FRAMES
                .iter()
                .any(|frame| frame.0.contains(&format!(r#""type":"{kind}""#)));
            assert!(
                is_listed || ["join", "leave", "ping", "auth"].contains(&kind),
                "{kind}"
            );
        }
        for (mut socket, is_multiplexed) in [(it.socket(&ada).await, false), (many, true)] {
            let before = contents(&it.admin, channel).await;
            for (name, value) in restrictions()
                .into_iter()
                .filter(|(name, _)| !is_scope(name))
            {
                for (frame, applied) in FRAMES {
                    let mut frame = with(frame, &name, &value);
                    if frame["type"] == "read" && !is_multiplexed {
                        continue;
                    }
                    frame["channel"] = json!(channel.channel);
                    let answer = respond(&mut socket, &frame).await;
                    match name == *applied {
                        true => assert_eq!(answer["status"], if name == "if" { 412 } else { 409 }),
                        false => assert_refuses(&answer, &name, &frame.to_string()),
                    }
                }
                let message = with(r#"{"message":"new"}"#, &name, &value);
                let nested =
                    json!({"type": "transact", "channel": channel.channel, "message": message});
                assert_eq!(
                    respond(&mut socket, &nested).await["type"],
                    "error",
                    "{nested}"
                );
            }
            assert_eq!(contents(&it.admin, channel).await, before);
            let current = json!({
                "type": "send", "channel": channel.channel, "message": "new", "username": "ada",
                "era": posted.header("accord-era"), "deliver_at": null, "private": false, "color": "red",
            });
            assert_eq!(respond(&mut socket, &current).await["type"], "ack");
        }
        for path in [
            format!("{}?dry_run=true", channel.connect()),
            "/api/connect?era=another".to_owned(),
        ] {
            assert!(ada.connect_raw(&path, &[RICH]).await.is_err(), "{path}");
        }
    });
}

#[test]
fn a_client_can_send_back_what_it_read() {
    run(120, async {
        let it = open_team(1).await;
        let (admin, ada, server) = (&it.admin, it.user(1, "ada"), &it.channel.server);
        let private = create_private(admin, server, &["ada"]).await;
        let (path, direct) = (private.path(), open_direct(&ada, server, &["bea"]).await);
        let posted = say(&ada, &private, &[]).await;
        ok(
            admin,
            "PATCH",
            &path,
            json!({"retention": {"max_messages": 9}, "members": ["ada"]}),
        )
        .await;
        assert_problem(
            &send(admin, "PATCH", &path, json!({"private": false})).await,
            400,
        );
        let mark = format!(
            "{path}/read?dry_run=false&era={}",
            posted.header("accord-era").unwrap()
        );
        assert_eq!(
            send(&ada, "PUT", &mark, json!({"seq": 1})).await.status,
            204
        );

        let (guest, allow) = (format!("{path}/members/guest"), json!({"allow": ["read"]}));
        assert_problem(&send(admin, "PUT", &guest, allow).await, 400);
        it.rule("PUT", &guest, &["read", "write"]).await;
        it.rule("PUT", &format!("{path}/grants/guest"), &["read"])
            .await;
        let members = ok(admin, "GET", &format!("{path}/members"), Value::Null).await;
        assert_eq!(
            send(admin, "PUT", &guest, members[1].clone()).await.status,
            204
        );
        assert_problem(&say(&it.user(1, "guest"), &private, &[]).await, 403);
        assert_eq!(
            send(admin, "DELETE", &guest, members[1].clone())
                .await
                .status,
            204
        );

        for (api, path) in [
            (&ada, format!("{path}/messages/1")),
            (admin, path),
            (admin, direct.path()),
            (admin, format!("/api/servers/{server}")),
        ] {
            let read = ok(api, "GET", &path, Value::Null).await;
            ok(api, "PATCH", &path, read.clone()).await;
            assert_eq!(send(api, "DELETE", &path, read).await.status, 204, "{path}");
        }
    });
}

#[test]
fn a_response_names_the_ignored_input() {
    run(120, async {
        let it = open_team(1).await;
        let ignored = async |method: &str, rest: &str, body: Value| {
            let answer = send(&it.admin, method, &(it.channel.path() + rest), body).await;
            assert!(answer.status < 300, "{}", answer.text());
            answer.header("accord-ignored").map(str::to_owned)
        };
        let plain = json!({"message": "hi", "data": {"private": true}});
        assert_eq!(ignored("POST", "/messages?username=ada", plain).await, None);
        for (method, rest, body, names) in [
            (
                "POST",
                "/messages?thread=1",
                json!({"message": "hi", "channel": "#news"}),
                "thread, channel",
            ),
            ("PATCH", "", json!({"é,\r\n": 1}), "%C3%A9%2C%0D%0A"),
            (
                "POST",
                "/state",
                json!({"message": {"message": "hi", "color": 1}}),
                "message.color",
            ),
            ("PUT", "/bans/eve", json!({"reason": "spam"}), "reason"),
        ] {
            assert_eq!(ignored(method, rest, body).await.as_deref(), Some(names));
        }
        let many = (0..100).map(|number| (format!("{number}{}", "é".repeat(99)), 1));
        assert!(ignored("PATCH", "", many.collect()).await.unwrap().len() <= 512);
    });
}
