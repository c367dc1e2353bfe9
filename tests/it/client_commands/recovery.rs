//! Exports and imports under bans, blocks, retention and concurrent writes.

use std::cell::Cell;
use std::process::Output;

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::export::{lines, named};
use super::{Room, accord, assert_ends, finish, sample, spawn, stdout};
use crate::support::{SOON, options, run, shared};

const ADMIN: &str = "acc_admin";
const BACKEND: &str = "acc_backend";
const IMPORT: (&str, &str) = ("accord-import", "true");
const DAY_MS: u64 = 86_400_000;

async fn with_keys() -> (Cluster, Api) {
    with_keys_and("").await
}

/// `auth` holds the lines of `[auth]`.
pub async fn with_keys_and(auth: &str) -> (Cluster, Api) {
    let key = |key: &str, right: &str| {
        let sha256 = HEXLOWER.encode(&Sha256::digest(key));
        format!(
            "[[api_key]]\nname = '{right}'\nsha256 = '{sha256}'\nallow = ['read', '{right}', 'impersonate']\n"
        )
    };
    let extra = key(ADMIN, "manage")
        + &key(BACKEND, "write")
        + &format!("[auth]\n{auth}\n[rates]\nenabled = false\n");
    let cluster = Cluster::prepare(ClusterOptions {
        extra,
        ..options(1)
    })
    .unwrap();
    cluster.start_node(1).unwrap();
    cluster.wait_all_ready().await.unwrap();
    let api = cluster.api(1).with_token(Some(ADMIN));
    (cluster, api)
}

pub async fn as_admin(cluster: &Cluster, line: &str, input: &str) -> Output {
    let words: Vec<_> = line.split(' ').collect();
    finish(accord(cluster, &words).env("ACCORD_TOKEN", ADMIN), input).await
}

async fn call(api: &Api, method: &str, path: &str, body: Value) -> Value {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let headers = [("content-type", "application/json"), IMPORT];
    let answer = api.send(method, path, &headers, body).await.unwrap();
    assert!(answer.status < 300, "{method} {path}: {}", answer.text());
    answer.json().unwrap_or_default()
}

async fn post_status(api: &Api, channel: &ChannelRef, user: &str, headers: &[(&str, &str)]) -> u16 {
    let post = json!({ "username": user, "message": "again" });
    api.post_json(&channel.messages(), &post, headers)
        .await
        .unwrap()
        .status
}

/// Returns the lines of an export without ids, positions and the order of reactions.
fn comparable(export: &str) -> Vec<Value> {
    let mut all = lines(export);
    for line in &mut all {
        let fields = line.as_object_mut().unwrap();
        fields.retain(|name, _| !["id", "server_id", "pos", "updated"].contains(&name.as_str()));
    }
    all.sort_by_key(|line| line["type"] == "reaction");
    all
}

#[test]
fn a_deleted_server_returns_with_all_its_restrictions() {
    run(180, async {
        let (cluster, api) = with_keys().await;
        let server = format!(
            "/api/servers/{}",
            api.create_server("Team").await.unwrap().id
        );
        let mut paths = Vec::new();
        for (route, body) in [
            ("channels", json!({ "name": "open" })),
            (
                "channels",
                json!({ "name": "board", "private": true, "members": ["ada", "eve"] }),
            ),
            ("direct?username=ada", json!({ "users": ["eve"] })),
            ("direct?username=ada", json!({ "users": ["eve", "zoe"] })),
        ] {
            let created = call(&api, "POST", &format!("{server}/{route}"), body).await;
            let path = format!("{server}/channels/{}", created["id"].as_str().unwrap());
            for (method, rest, body) in [
                ("POST", "", json!({ "username": "ada", "message": "hello" })),
                ("POST", "", json!({ "username": "eve", "message": "spam" })),
                (
                    "POST",
                    "",
                    json!({ "username": "eve", "message": "half", "streaming": true }),
                ),
                ("POST", "/3/stop", json!({})),
                ("PUT", "/1/reactions/x?username=eve", Value::Null),
                ("DELETE", "/2", Value::Null),
            ] {
                call(&api, method, &format!("{path}/messages{rest}"), body).await;
            }
            paths.push(path);
        }
        let (open, board, pair) = (&paths[0], &paths[1], &paths[2]);
        for user in ["troll", "outlaw"] {
            let post = json!({ "username": user, "message": "once" });
            call(&api, "POST", &format!("{open}/messages"), post).await;
        }
        for (path, user) in [
            ("/api", "outlaw"),
            (&server, "troll"),
            (open, "eve"),
            (board, "eve"),
            (board, "stranger"),
            (pair, "eve?username=ada"),
            (pair, "ada?username=eve"),
        ] {
            call(&api, "PUT", &format!("{path}/bans/{user}"), Value::Null).await;
        }
        for (path, right) in [
            (&server, "manage"),
            (open, "write"),
            (board, "read"),
            (board, "manage"),
        ] {
            call(
                &api,
                "PUT",
                &format!("{path}/grants/may-{right}"),
                json!({ "allow": [right] }),
            )
            .await;
        }
        for (path, policy) in [
            (&server, json!({ "max_age_ms": DAY_MS })),
            (board, json!({})),
            (pair, json!({ "max_messages": 9 })),
        ] {
            call(&api, "PATCH", path, json!({ "retention": policy })).await;
        }
        let file = stdout(as_admin(&cluster, "export Team", "").await);
        for expected in ["stranger", "may-write", r#""bans":[{"username":"troll"}]"#] {
            assert!(file.contains(expected), "{file}");
        }
        call(&api, "DELETE", &server, Value::Null).await;
        let import = async || as_admin(&cluster, "import Team - --keep-times --json", &file).await;
        for _ in 0..2 {
            assert_eq!(lines(&stdout(import().await))[0]["remarks"], Value::Null);
            let copy = stdout(as_admin(&cluster, "export Team", "").await);
            assert_eq!(comparable(&copy), comparable(&file));
        }

        let server = api.servers().await.unwrap().remove(0).id;
        let open = named(&api, &server, "open").await.remove(0);
        for user in ["eve", "troll", "outlaw"] {
            assert_eq!(post_status(&api, &open, user, &[]).await, 403);
            assert_eq!(
                post_status(&api.with_token(Some(BACKEND)), &open, user, &[IMPORT]).await,
                403
            );
        }
        assert_eq!(post_status(&api, &open, "eve", &[IMPORT]).await, 403);

        // A repeat undoes no later decision.
        let board = named(&api, &server, "board").await.remove(0).path();
        call(
            &api,
            "DELETE",
            &format!("{board}/bans/stranger"),
            Value::Null,
        )
        .await;
        call(
            &api,
            "PUT",
            &format!("{board}/grants/ada"),
            json!({ "allow": ["read"] }),
        )
        .await;
        call(
            &api,
            "DELETE",
            &format!("/api/servers/{server}/grants/may-manage"),
            Value::Null,
        )
        .await;
        let changed = stdout(as_admin(&cluster, "export Team", "").await);
        assert_eq!(
            lines(&stdout(import().await))[0]["remarks"],
            json!({ "bans": 1, "grants": 1 })
        );
        assert_eq!(stdout(as_admin(&cluster, "export Team", "").await), changed);
    });
}

#[test]
fn a_recovered_channel_gets_its_retention_and_a_copy_does_not() {
    run(180, async {
        let (cluster, api) = with_keys().await;
        let channel = api.new_channel().await.unwrap();
        let policy = json!({ "max_messages": 9 });
        call(
            &api,
            "PATCH",
            &channel.path(),
            json!({ "retention": policy }),
        )
        .await;
        let export = format!("export {} {}", channel.server, channel.channel);
        let file = stdout(as_admin(&cluster, &export, "").await);
        let imported = async |server: &str, name: &str, flags: &str| {
            stdout(as_admin(&cluster, &format!("import {server} {name} -{flags}"), &file).await);
            let path = named(&api, server, name).await.remove(0).path();
            call(&api, "GET", &path, Value::Null).await["retention"].clone()
        };
        assert_eq!(imported(&channel.server, "copy", "").await, Value::Null);
        call(&api, "DELETE", &channel.path(), Value::Null).await;
        let archive = api.create_server("Archive").await.unwrap().id;
        assert_eq!(imported(&archive, "copy", "").await, Value::Null);
        assert_eq!(
            imported(&channel.server, "whole", " --skip-retention").await,
            Value::Null
        );
        assert_eq!(imported(&channel.server, "back", "").await, policy);
    });
}

#[test]
fn an_anonymous_dry_run_reports_the_bans_that_it_would_drop() {
    run(180, async {
        let (cluster, api) = with_keys_and("anonymous = 'write'").await;
        let channel = api.new_channel().await.unwrap();
        let ban = format!("{}/bans/eve", channel.path());
        call(&api, "PUT", &ban, Value::Null).await;
        let export = format!("export {} {}", channel.server, channel.channel);
        let file = stdout(as_admin(&cluster, &export, "").await);
        let import = ["import", &channel.server, "copy", "-", "--dry-run"];
        let output = finish(&mut accord(&cluster, &import), &file).await;
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            printed.contains("a ban or block is not imported"),
            "{printed}"
        );
    });
}

#[test]
fn a_killed_import_keeps_its_bans_and_is_completed_by_the_next() {
    run(180, async {
        let (cluster, api) = with_keys().await;
        let server = api.create_server("Team").await.unwrap().id;
        let channel = json!({ "type": "channel", "id": server, "name": "board", "private": true });
        let mut all = vec![json!({ "type": "export", "format": 1 }), channel];
        all.push(json!({ "type": "member", "username": "eve", "banned": true }));
        all.extend((0..100).map(
            |it| json!({ "type": "member", "username": format!("u{it}"), "allow": ["read"] }),
        ));
        all.extend((1..=200).map(|seq| {
            json!({ "type": "message", "id": format!("m{seq}"), "seq": seq, "timestamp": 1, "username": "eve", "message": "x" })
        }));
        all.push(json!({ "type": "end" }));
        let file: String = all.iter().map(|line| format!("{line}\n")).collect();
        let count = async |list: &str| match named(&api, &server, "board").await.pop() {
            Some(board) => {
                let items = call(
                    &api,
                    "GET",
                    &format!("{}/{list}?limit=1000", board.path()),
                    Value::Null,
                )
                .await;
                items.as_array().unwrap().len()
            }
            None => 0,
        };
        for list in ["messages", "members"] {
            let mut command = accord(&cluster, &["import", "Team", "-"]);
            let mut import = spawn(command.env("ACCORD_TOKEN", ADMIN), &file).await;
            while count(list).await < 2 {}
            import.kill().await.unwrap();
            let board = named(&api, &server, "board").await.remove(0);
            assert_eq!(post_status(&api, &board, "eve", &[]).await, 403);
        }
        stdout(as_admin(&cluster, "import Team -", &file).await);
        assert_eq!(
            [
                count("messages").await,
                count("members").await,
                count("bans").await
            ],
            [200, 101, 1]
        );
    });
}

async fn wait_for_oldest(room: &Room<'_>, seq: u64) {
    let trimmed = wait_until("a trim", SOON, || async {
        let path = format!("{}/{}", room.channel.messages(), seq - 1);
        let answer = room.api.get(&path).await.unwrap();
        (answer.status == 410).then_some(()).ok_or(answer.text())
    });
    trimmed.await.unwrap();
}

#[test]
fn an_import_resumes_after_retention_has_removed_its_first_messages() {
    run(180, async {
        let cluster = shared().await;
        let now = call(&cluster.api(1), "GET", "/api/cluster", Value::Null).await;
        let start_ms = now["timestamp"].as_u64().unwrap() - 60 * DAY_MS - DAY_MS / 2;
        // One message a day. The texts repeat, and the threads outlive their roots.
        let file = |count: u64| -> String {
            let line = |seq| {
                json!({
                    "seq": seq, "username": "ada", "message": format!("m{}", seq % 2), "timestamp": start_ms + seq * DAY_MS,
                    "thread": if seq > 41 { Some(41) } else { (seq % 10 == 0).then(|| seq - 9) },
                })
            };
            (1..=count).map(|seq| format!("{}\n", line(seq))).collect()
        };
        let check = async |policy: &str, import: &str, oldest, head: u64| {
            let room = Room::new(cluster).await;
            stdout(room.run(&format!("settings {policy}"), "").await);
            stdout(room.run(import, file(48)).await);
            if oldest > 1 {
                wait_for_oldest(&room, oldest).await;
            }
            assert_ends(&room.run(import, file(60)).await, 0, "does not keep it");
            assert!(stdout(room.run(import, file(60)).await).starts_with("Imported 0 "));
            let newest = &lines(&stdout(room.run("tail -n 1 --no-follow --json", "").await))[0];
            assert_eq!(newest["seq"], head, "{policy}");
            // With other writers, the seq of a trimmed root is unknown.
            let root = (!import.contains("--after")).then_some(head - 19);
            assert_eq!(newest["thread"].as_u64(), root, "{policy}");
        };
        tokio::join!(
            check("--max-age 25d", "import - --keep-times", 1, 25),
            check("--max-messages 4", "import -", 45, 60),
            check("--max-messages 4", "import - --after 0", 45, 60),
            check(
                "--max-age 25d --max-messages 4",
                "import - --keep-times",
                10,
                25
            ),
        );
    });
}

#[test]
fn an_export_of_a_busy_channel_is_one_moment() {
    /// More than one page.
    const OLD: u64 = 1_100;
    run(240, async {
        let room = Room::new(shared().await).await;
        let (api, path) = (&room.api, room.channel.path());
        stdout(room.run("import -", sample(OLD as usize).0).await);
        let open = json!({ "username": "ada", "streaming": true });
        call(api, "POST", &room.channel.messages(), open).await;
        let is_done = Cell::new(false);
        let write = async {
            for round in (1..OLD - 1).take_while(|_| !is_done.get()) {
                let reply = json!({ "message": "order", "thread": 1 });
                for (method, rest, body) in [
                    (
                        "POST",
                        "state?username=ada".to_owned(),
                        json!({ "add": { "orders": 1 }, "message": reply }),
                    ),
                    (
                        "PATCH",
                        "messages/1?username=user0".to_owned(),
                        json!({ "message": round.to_string() }),
                    ),
                    (
                        "PUT",
                        format!("messages/1/reactions/x?username=u{round}"),
                        Value::Null,
                    ),
                    ("DELETE", format!("messages/{}", round + 1), Value::Null),
                    (
                        "POST",
                        format!("messages/{}/append?username=ada", OLD + 1),
                        json!({ "index": round - 1, "text": "x" }),
                    ),
                ] {
                    call(api, method, &format!("{path}/{rest}"), body).await;
                }
            }
        };
        let export = async {
            room.wait_for_seq(OLD + 3).await;
            for _ in 0..8 {
                let all = lines(&stdout(room.run("export", "").await));
                let count =
                    |name: &str, value: Value| all.iter().filter(|it| it[name] == value).count();
                let first =
                    |name: &str, value: Value| all.iter().find(|it| it[name] == value).unwrap();
                let text = |seq: u64| first("seq", json!(seq))["message"].as_str().unwrap();
                let rounds = [
                    count("thread", json!(1)),
                    text(1).parse().unwrap(),
                    count("type", json!("reaction")),
                    count("deleted", json!(true)),
                    text(OLD + 1).len(),
                ];
                assert!(
                    rounds.iter().rev().is_sorted() && rounds[0] <= rounds[4] + 1,
                    "{rounds:?}"
                );
                assert_eq!(first("type", json!("state"))["value"], rounds[0]);
                assert_eq!(first("seq", json!(1))["replies"]["count"], rounds[0]);
                assert_eq!(first("seq", json!(1))["reactions"][0]["count"], rounds[2]);
            }
            is_done.set(true);
        };
        tokio::join!(write, export);
    });
}
