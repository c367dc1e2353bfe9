//! `accord export`, and `accord import` of its output.

use std::path::Path;
use std::process::Output;

use accord_jepsen::{Api, ChannelRef, Cluster, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::{Room, accord, assert_ends, finish, sample, spawn, stdout};
use crate::backup::Backups;
use crate::changes;
use crate::state::{set_and_delete, transact, values};
use crate::support::{NOBODY, SOON, own_cluster, run, shared};

const DATA: &str = r#"{"z":12345678901234567890123,"a":1.10}"#;

async fn typed(cluster: &Cluster, line: &str, input: &str) -> Output {
    let words: Vec<_> = line.split(' ').collect();
    finish(&mut accord(cluster, &words), input).await
}

pub fn lines(export: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap();
    export.lines().map(parse).collect()
}

pub async fn named(api: &Api, server: &str, name: &str) -> Vec<ChannelRef> {
    let channels = api.channels(server).await.unwrap().into_iter();
    let found = channels.filter(|channel| channel.name == name);
    let of = |channel: accord_jepsen::Channel| ChannelRef {
        server: server.to_owned(),
        channel: channel.id,
    };
    found.map(of).collect()
}

/// Returns the messages as each of three users reads them, without the fields that a copy does not keep.
async fn views(api: &Api, channel: &ChannelRef) -> Vec<Vec<Value>> {
    let mut views = Vec::new();
    for user in ["ada", "bea", "c%20%26%C3%A9"] {
        let target = format!("{}?after=0&limit=1000&username={user}", channel.messages());
        let mut messages: Vec<Value> = api.get(&target).await.unwrap().json().unwrap();
        let ids: Vec<_> = messages.iter().map(|it| it["id"].clone()).collect();
        for message in &mut messages {
            message["reply_to"] = json!(ids.iter().position(|id| *id == message["reply_to"]));
            let fields = message.as_object_mut().unwrap();
            fields.retain(|name, _| !["id", "updated", "edited_at"].contains(&name.as_str()));
        }
        views.push(messages);
    }
    views
}

/// Fills a channel with every kind of message, and with reactions near and far from their messages.
async fn fill(room: &Room<'_>) {
    let first = stdout(room.run("send root --json", "").await);
    let first = lines(&first)[0]["id"].as_str().unwrap().to_owned();
    let all = async |lines: &[&str]| {
        for line in lines {
            stdout(room.run(line, "").await);
        }
    };
    all(&[
        "react 1 gone",
        &format!("send  --thread 1 --user bea --data {DATA}"),
        "react 2 b/?",
        &format!("send typo --reply-to {first}"),
        "send secret --user bea",
        "send /shrug --thread 4",
        "react 4 x",
        "delete 4",
        "edit 3 fixed",
        "settings --topic news",
    ])
    .await;
    stdout(room.run("send --stream", "é\u{1b}\n".repeat(9_000)).await);
    assert_ends(
        &room.run("send --stream", b"caf\xc3").await,
        2,
        "incomplete",
    );
    stdout(room.run("import - --after 7", sample(200).0).await);
    all(&[
        "react 1 👍 --user bea",
        "react 1 👍",
        "react 1 gone --remove",
        "react 200 z",
    ])
    .await;
    stdout(finish(room.command("react 2 a").args(["--user", "c &é"]), "").await);
}

/// Returns an `accord export` that reads `backups`, with `scratch` as its temporary folder.
fn from_backup(cluster: &Cluster, backups: &Backups, scratch: &Path, line: &str) -> Command {
    let words: Vec<_> = line.split(' ').collect();
    let mut command = accord(cluster, &words);
    command.arg("--from").arg(backups.0.path());
    command
        .env("TMPDIR", scratch)
        .env("ACCORD_DATA_DIR", scratch.join("other"));
    command
}

#[test]
fn a_deleted_channel_is_recovered_from_a_backup() {
    run(300, async {
        let cluster = own_cluster(3).await;
        let (room, backups) = (Room::new(&cluster).await, Backups::new());
        let (api, server) = (&room.api, room.channel.server.as_str());
        room.run("settings --name general", "").await;
        backups.json(&cluster, "create").await;
        fill(&room).await;
        let original = views(api, &room.channel).await;
        let live = stdout(room.run("export", "").await);
        let now = async || {
            api.get("/api/cluster")
                .await
                .unwrap()
                .json::<Value>()
                .unwrap()["timestamp"]
                .as_u64()
        };
        let time_ms = now().await.unwrap() + 50;
        let passed = wait_until("some time", SOON, || async {
            (now().await > Some(time_ms + 50))
                .then_some(())
                .ok_or(String::new())
        });
        passed.await.unwrap();
        stdout(room.run("send late", "").await);
        backups.json(&cluster, "create").await;
        stdout(
            typed(
                &cluster,
                &format!("channels {server} --delete general --yes"),
                "",
            )
            .await,
        );
        backups.json(&cluster, "create").await;

        let scratch = TempDir::new().unwrap();
        let export = async |flags: &str| {
            let line = format!("export {server} general{flags}");
            let output = finish(
                &mut from_backup(&cluster, &backups, scratch.path(), &line),
                "",
            )
            .await;
            assert_eq!(scratch.path().read_dir().unwrap().count(), 0, "{output:?}");
            output
        };
        assert_ends(&export("").await, 5, "--at or --backup");
        assert!(stdout(export(" --backup 2").await).contains("\"late\""));
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(time_ms);
        let file =
            stdout(export(&format!(" --at {}", humantime::format_rfc3339_millis(time))).await);
        assert_eq!(file, live);
        assert!(file.contains(DATA) && !file.contains("secret") && !file.contains("typo"));

        let (import, path) = (
            format!("import {server} --keep-times --json"),
            scratch.path().join("export"),
        );
        std::fs::write(&path, &file).unwrap();
        for (imported, present) in [(207, 0), (0, 207)] {
            let summary =
                stdout(typed(&cluster, &format!("{import} {}", path.display()), "").await);
            let expected = json!({
                "imported": imported, "already_present": present, "without_text": 0, "dry_run": false,
                "remarks": { "edited": 1 },
            });
            assert_eq!(lines(&summary), [expected]);
        }
        let [recovered] = &named(api, server, "general").await[..] else {
            panic!("expected one channel");
        };
        assert_eq!(views(api, recovered).await, original);
        let page = api
            .get(&format!("{}/2", recovered.messages()))
            .await
            .unwrap();
        assert!(page.text().contains(DATA));
        assert!(
            api.get(&recovered.path())
                .await
                .unwrap()
                .text()
                .contains("news")
        );

        // The export fills the pipe, so the signal arrives while the temporary node runs.
        std::fs::remove_file(path).unwrap();
        let line = format!("export {server} --backup 2");
        let mut export = spawn(
            &mut from_backup(&cluster, &backups, scratch.path(), &line),
            "",
        )
        .await;
        export.stdout.as_mut().unwrap().read_u8().await.unwrap();
        let pid = Pid::from_raw(export.id().unwrap().try_into().unwrap());
        kill_process(pid.unwrap(), Signal::TERM).unwrap();
        assert_eq!(export.wait().await.unwrap().code(), Some(1));
        assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
    });
}

#[test]
fn an_import_completes_what_an_interrupted_run_began() {
    run(180, async {
        let cluster = shared().await;
        let (from, to) = (Room::new(cluster).await, Room::new(cluster).await);
        fill(&from).await;
        let file = stdout(from.run("export", "").await);
        // These are the writes of a run that ends in the middle of the long message.
        let messages = lines(&file)
            .into_iter()
            .filter(|line| line["type"] == "message");
        let mut ids = Vec::new();
        for mut message in messages.take(6) {
            match message["seq"].as_u64().unwrap() {
                3 => message["reply_to"] = Value::clone(&ids[0]),
                4 => message["message"] = "(a deleted message, being imported)".into(),
                6 => (message["message"], message["streaming"]) = ("".into(), true.into()),
                _ => {}
            }
            let posted = to
                .api
                .post_json(&to.channel.messages(), &message, &[])
                .await;
            ids.push(posted.unwrap().json::<Value>().unwrap()["id"].clone());
        }
        let append = json!({ "index": 0, "text": "é\u{1b}\n".repeat(1_024) });
        let target = format!("{}/6/append?username=ada", to.channel.messages());
        assert_eq!(
            to.api
                .post_json(&target, &append, &[])
                .await
                .unwrap()
                .status,
            200
        );
        stdout(to.run("react 1 👍", "").await);

        let summary = stdout(to.run("import - --keep-times", &file).await);
        assert_eq!(
            summary,
            "Imported 201 messages; 6 already in the channel.\n"
        );
        assert_eq!(
            views(&to.api, &to.channel).await,
            views(&from.api, &from.channel).await
        );
    });
}

#[test]
fn a_server_is_copied_with_all_its_channels_across_a_failover() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let room = Room::new(&cluster).await;
        let (api, server) = (&room.api, room.channel.server.as_str());
        let twin = api.create_channel(server, "twin").await.unwrap().id;
        api.create_channel(server, "empty").await.unwrap();
        stdout(
            room.run("settings --name twin --max-messages 9999", "")
                .await,
        );
        stdout(typed(&cluster, &format!("settings {server} --topic all"), "").await);
        stdout(typed(&cluster, &format!("send {server} {twin} other"), "").await);
        let (file, transcript) = sample(1_500);
        stdout(room.run("import -", file).await);
        stdout(room.run("react 1400 late", "").await);

        // The full pipe holds the export until its node is dead.
        let mut export = spawn(&mut accord(&cluster, &["export", server]), "").await;
        let first = export.stdout.as_mut().unwrap().read_u8().await.unwrap();
        cluster.kill(1).unwrap();
        let file = format!(
            "{}{}",
            char::from(first),
            stdout(export.wait_with_output().await.unwrap())
        );

        let cut = file.strip_suffix("{\"type\":\"end\"}\n").unwrap();
        assert_ends(
            &typed(&cluster, "import Copy -", cut).await,
            2,
            "incomplete",
        );
        let damaged = file.replace("\"message\":\"other\"", "\"message\":[]");
        assert_ends(
            &typed(&cluster, "import Copy -", &damaged).await,
            2,
            "expected a string",
        );
        let planned = stdout(typed(&cluster, "import Copy - --dry-run", &file).await);
        assert_eq!(planned, "Would import 1501 messages into 3 channels.\n");
        assert_eq!(api.servers().await.unwrap().len(), 1);
        for _ in 0..2 {
            assert_ends(
                &typed(&cluster, "import Copy -", &file).await,
                0,
                "retention policy is not applied",
            );
        }
        let copy = &lines(&stdout(typed(&cluster, "settings Copy --json", "").await))[0];
        assert_eq!(copy["topic"], "all");
        let copy = copy["id"].as_str().unwrap();
        assert_eq!(api.channels(copy).await.unwrap().len(), 3);
        let mut transcripts = Vec::new();
        for channel in named(api, copy, "twin").await {
            let api = api.clone();
            transcripts.push(
                Room {
                    cluster: &cluster,
                    api,
                    channel,
                }
                .transcript()
                .await,
            );
        }
        assert_eq!(transcripts, [transcript, vec!["ada: other".to_owned()]]);
        assert_ends(
            &typed(&cluster, "import Copy twin -", &file).await,
            2,
            "use an id",
        );
        let one = stdout(typed(&cluster, &format!("import Copy {twin} -"), &file).await);
        assert_eq!(one, "Imported 0 messages; 1 already in the channel.\n");
    });
}

#[test]
fn a_private_channel_never_becomes_a_public_one() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let (cluster, server) = (room.cluster, room.channel.server.as_str());
        let file_of = |mut channel: Value, author: &str| {
            (channel["type"], channel["id"]) = ("channel".into(), NOBODY.into());
            let lines = [
                json!({ "type": "export", "format": 1 }),
                channel,
                json!({ "type": "member", "username": "bea" }),
                json!({ "type": "message", "id": "a", "seq": 1, "timestamp": 1, "username": author, "message": "x" }),
                json!({ "type": "end" }),
            ];
            lines.map(|line| format!("{line}\n")).concat()
        };
        let private = file_of(json!({ "name": "board", "private": true }), "former");
        let direct =
            json!({ "name": "b", "private": true, "direct": true, "users": ["ada", "bea"] });
        for file in [private, file_of(direct, "ada")] {
            assert_ends(&room.run("import -", &file).await, 2, "is public");
            stdout(typed(cluster, &format!("import {server} -"), &file).await);
        }
        assert!(room.transcript().await.is_empty());
        let copy = lines(&stdout(
            typed(cluster, &format!("export {server}"), "").await,
        ));
        let summary = copy.iter().filter_map(|line| match line["type"].as_str()? {
            "channel" if line["direct"] == true => Some("direct"),
            "channel" if line["private"] == true => Some("private"),
            "channel" => Some("public"),
            "member" => line["username"].as_str(),
            "message" => line["message"].as_str(),
            _ => None,
        });
        let expected = "public private bea x direct ada bea x";
        assert_eq!(summary.collect::<Vec<_>>().join(" "), expected);
    });
}

/// Builds an export from channels, each with its members and its authors.
fn export_of(channels: &[(Value, &[&str], &[&str])]) -> String {
    let mut lines = vec![json!({ "type": "export", "format": 1 })];
    for (index, (channel, members, authors)) in channels.iter().enumerate() {
        let mut channel = channel.clone();
        channel["type"] = "channel".into();
        channel["id"] = format!("01900000-0000-7000-8000-{index:012}").into();
        lines.push(channel);
        lines.extend(
            members
                .iter()
                .map(|user| json!({ "type": "member", "username": user })),
        );
        for (seq, author) in (1..).zip(*authors) {
            let id = format!("m{seq}");
            lines.push(json!({ "type": "message", "id": id, "seq": seq, "timestamp": 1, "username": author, "message": "x" }));
        }
    }
    lines.push(json!({ "type": "end" }));
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[test]
fn an_import_admits_only_the_exported_members_and_only_once() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let (api, server) = (&room.api, room.channel.server.as_str());
        let board = json!({ "name": "board", "private": true, "members": ["owner"] });
        let channels = format!("/api/servers/{server}/channels");
        api.post_json(&channels, &board, &[]).await.unwrap();
        let path = format!("{}/members", named(api, server, "board").await[0].path());
        let members = async || {
            let all: Vec<Value> = api.get(&path).await.unwrap().json().unwrap();
            let names: Vec<_> = all
                .iter()
                .filter_map(|it| it["username"].as_str())
                .collect();
            names.join(" ")
        };
        let import = async |flags: &str, file: &str| {
            typed(
                room.cluster,
                &format!("import {server} board -{flags}"),
                file,
            )
            .await
        };
        let file = export_of(&[(board.clone(), &["bea"], &["former", "owner"])]);
        stdout(import(" --dry-run", &file).await);
        assert_eq!(members().await, "owner");

        let invalid = "g".repeat(300);
        let refused = export_of(&[(board, &[], &["former", &invalid, "zoe"])]);
        assert!(!import("", &refused).await.status.success());
        assert_eq!(members().await, "owner");

        stdout(import("", &file).await);
        assert_eq!(members().await, "bea owner");
        let removal = api
            .send("DELETE", &format!("{path}/bea"), &[], "")
            .await
            .unwrap();
        assert_eq!(removal.status, 204);
        assert_ends(&import("", &file).await, 0, "members are not added");
        assert_eq!(members().await, "owner");
    });
}

#[test]
fn an_import_of_several_channels_reports_what_it_leaves_out() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let import = format!("import {} - --json", room.channel.server);
        let direct = json!({ "name": "d", "direct": true, "users": ["ada", "bea"] });
        let newer = export_of(&[(direct.clone(), &[], &["bea"])]);
        stdout(typed(room.cluster, &import, &newer).await);
        let file = export_of(&[
            (direct, &[], &["ada"]),
            (json!({ "name": "later" }), &["boss"], &["ada"]),
        ])
        .replace(r#""end""#, &format!(r#""end","skipped":["{NOBODY}"]"#))
        .replace(r#""boss""#, r#""boss","allow":["manage"]"#);
        for flags in [" --dry-run", ""] {
            let summary = &lines(&stdout(
                typed(room.cluster, &format!("{import}{flags}"), &file).await,
            ))[0];
            let remarks = json!({ "manager": 1, "direct_in_use": 1, "not_exported": 1 });
            assert_eq!(summary["remarks"], remarks);
            assert_eq!([&summary["imported"], &summary["channels"]], [1, 1]);
        }
    });
}

#[test]
fn slack_namesakes_stay_apart_and_links_keep_their_targets() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let file = r#"{"ts":"1.000001","user":"U1","user_profile":{"name":"al"},"text":"<@U2>"}
            {"ts":"2.000001","user":"U2","user_profile":{"name":"al"},"text":"<https://a.example/b|b>"}"#;
        assert_ends(&room.run("import -", file).await, 0, "their id appended");
        assert_eq!(
            room.transcript().await,
            ["al-U1: @al-U2", "al-U2: b (https://a.example/b)"]
        );
    });
}

#[test]
fn an_import_reports_what_it_skips_and_refuses_what_it_would_garble() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let rounded =
            "id,user,text,reply_to\n1700000000000000001,ada,a,\n1700000000000000002,bo,b,1.7e+18";
        assert_ends(
            &room.run("import -", rounded).await,
            2,
            "line 3: the reply's id \"1.7e+18\" has lost digits",
        );
        assert!(room.transcript().await.is_empty());
        let file = "id,user,text,reply_to,time\n13,bo,b,12.0,2024-06-01\n12,ada,a,9.0,2024-05-31\n11,ada,,,";
        let output = room.run("import -", file).await;
        for said in [
            "line 2: the file lists the newest",
            "line 3: the reply becomes",
            "line 4: skipped",
        ] {
            assert_ends(&output, 0, said);
        }
        assert_eq!(room.transcript().await, ["ada: a", "bo: b"]);
        assert_eq!(views(&room.api, &room.channel).await[0][1]["reply_to"], 0);
    });
}

#[test]
fn an_export_carries_the_state_and_an_import_keeps_newer_values() {
    run(180, async {
        let cluster = shared().await;
        let (api, room) = (cluster.api(1), Room::new(cluster).await);
        stdout(room.run("send hello", "").await);
        let set: Value = (0..128)
            .map(|key| (format!("{key}"), "x".repeat(400)))
            .collect();
        for set in [
            set,
            json!({"large": "x".repeat(65_000)}),
            json!({"_a\n\u{9b}": [null], "null": null}),
        ] {
            transact(&api, &room.channel, json!({ "set": set })).await;
        }
        set_and_delete(&api, &room.channel, "gone", 2_048).await;
        let export = stdout(room.run("export", "").await);
        let import = format!("import {} copy -", room.channel.server);
        stdout(typed(cluster, &import, &export).await);
        let copy = named(&api, &room.channel.server, "copy").await.remove(0);
        assert!(values(&api, &copy).await == values(&api, &room.channel).await);
        assert!(
            !String::from_utf8_lossy(&typed(cluster, &import, &export).await.stderr)
                .contains("state")
        );
        transact(&api, &copy, json!({"delete": ["0"]})).await;
        assert_ends(
            &typed(cluster, &import, &export).await,
            0,
            "the state is not imported",
        );
        assert!(values(&api, &copy).await.get("0").is_none());
    });
}

#[test]
fn a_missing_agent_fails_an_import_before_its_first_write() {
    run(60, async {
        let cluster = shared().await;
        let room = Room::new(cluster).await;
        let file = stdout(room.run("export", "").await).replace(
            r#""type":"channel""#,
            r#""type":"channel","direct":true,"users":["ada"],"agent":"gone""#,
        );
        for flags in [" --dry-run", ""] {
            let command = format!("import {} copy -{flags}", room.channel.server);
            assert_ends(&typed(cluster, &command, &file).await, 2, "lacks (gone)");
        }
    });
}

#[test]
fn parts_keep_their_places_in_a_copy() {
    run(60, async {
        let cluster = shared().await;
        let (from, to) = (Room::new(cluster).await, Room::new(cluster).await);
        changes::post(&from.api, &from.channel, json!({ "streaming": true })).await;
        // The export escapes this character, which doubles its size.
        let (long, value) = ("🦀".repeat(2_000), "\u{2028}".repeat(20_000) + "\\u2028\n");
        for (index, text) in ["", "", &long, "é"].into_iter().enumerate() {
            let part = json!({ "id": index.to_string(), "type": "t", "value": value });
            let body = json!({ "index": index, "text": text, "part": part, "end": index == 3 });
            changes::ok(
                &from.api,
                &from.channel,
                "POST",
                "messages/1/append?username=ada",
                body,
            )
            .await;
        }
        let file = stdout(from.run("export", "").await);
        let split = file.replace(r#""text_offset":4000"#, r#""text_offset":3999"#);
        assert_ends(&to.run("import -", split).await, 2, "text_offset");
        stdout(to.run("import - --keep-times", &file).await);
        assert!(views(&to.api, &to.channel).await == views(&from.api, &from.channel).await);
    });
}
