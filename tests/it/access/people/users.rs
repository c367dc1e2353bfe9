//! The export and the deletion of one user's data.

use std::collections::BTreeMap;
use std::fs;

use accord_jepsen::{ClusterOptions, RaftOptions, wait_until};

use super::*;
use crate::access::private::team_settings;
use crate::access::private::unread::sleepy_team;
use crate::access::provider::Provider;
use crate::access::{close_code, now, start};
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::erasure::files::Files;
use crate::erasure::text;
use crate::hibernation::{asleep, wakes_of};
use crate::support::{SOON, options};

const CY: &str = "/api/users/cy";
/// The names of cy's texts in [`write_everything`].
const TEXTS: [&str; 12] = [
    "plain",
    "data",
    "reply",
    "unedited",
    "edited",
    "stream",
    "append",
    "imported",
    "private",
    "direct",
    "scheduled",
    "command",
];

/// Waits until the deletion of cy has these fields, and returns it.
async fn reaches(api: &Api, fields: Value) -> Value {
    let reached = wait_until("the deletion", SOON * 6, || async {
        let response = api.get(&format!("{CY}/deletion")).await;
        let found: Value = response.map_err(|it| it.to_string())?.json().unwrap();
        let mut expected = fields.as_object().unwrap().iter();
        let is_reached = expected.all(|(name, value)| found[name] == *value);
        is_reached.then(|| found.clone()).ok_or(found.to_string())
    });
    reached.await.unwrap()
}

async fn export(api: &Api, user: &str) -> Vec<Value> {
    let path = format!("/api/users/{user}/export");
    let items = wait_until("an export", SOON * 2, || async {
        api.all_pages(&path).await.map_err(|it| it.to_string())
    });
    items.await.unwrap()
}

/// Counts the items of each type.
fn census(items: &[Value]) -> Value {
    let mut counts = BTreeMap::<&str, u64>::new();
    for item in items {
        *counts.entry(item["type"].as_str().unwrap()).or_default() += 1;
    }
    json!(counts)
}

async fn typed(it: &Guarded, line: &str) -> std::process::Output {
    let words: Vec<_> = line.split(' ').collect();
    finish(accord(&it.cluster, &words).env("ACCORD_TOKEN", &it.key), "").await
}

/// Stores every kind of data as cy, who manages the server, beside some of ada's. Returns their conversation.
async fn write_everything(it: &Guarded, cy: &Api, ada: &Api) -> ChannelRef {
    let (channel, server) = (&it.channel, it.server());
    let said = |name| json!({ "message": text(name) });
    let message = |seq: u64, rest: &str| format!("{}/{seq}{rest}", channel.messages());
    let imported = json!({ "message": text("imported"), "username": "cy", "timestamp": 1_700_000_000_000_u64 });
    write(&it.admin, channel, imported).await;
    write(
        ada,
        channel,
        json!({ "message": text("kept"), "mentions": ["cy"] }),
    )
    .await;
    write(cy, channel, said("unedited")).await;
    ok(cy, "PATCH", &message(3, ""), said("edited")).await;
    write(
        cy,
        channel,
        json!({ "message": text("stream"), "streaming": true }),
    )
    .await;
    let append = json!({ "index": 0, "text": text("append") });
    ok(cy, "POST", &message(4, "/append"), append).await;
    write(
        cy,
        channel,
        json!({ "message": text("reply"), "thread": 2 }),
    )
    .await;
    let with_data = json!({ "message": text("plain"), "data": { "it": text("data") } });
    write(cy, channel, with_data).await;
    for (api, seq) in [(cy, 2), (ada, 2), (cy, 3)] {
        done(api, "PUT", &message(seq, "/reactions/up")).await;
    }
    for (api, name) in [(cy, "scheduled"), (ada, "kept")] {
        let later = json!({ "message": text(name), "deliver_at": (now() + 3_600) * 1_000 });
        assert_eq!(
            send(api, "POST", &channel.messages(), later).await.status,
            202
        );
    }
    ok(
        &it.admin,
        "PUT",
        &format!("{server}/agents/bot"),
        json!({ "kind": "worker" }),
    )
    .await;
    write(
        cy,
        channel,
        json!({ "message": format!("/bot {}", text("command")) }),
    )
    .await;
    it.rule("PUT", &format!("{server}/grants/cy"), &["manage"])
        .await;
    let private = create_private(cy, &channel.server, &["ada"]).await;
    write(cy, &private, said("private")).await;
    let muted = json!({ "muted": true });
    let preferences = format!("/api/me/channels/{}", private.channel);
    assert_eq!(send(cy, "PATCH", &preferences, muted).await.status, 204);
    let direct = open_direct(cy, &channel.server, &["ada"]).await;
    write(cy, &direct, said("direct")).await;
    assert_eq!(status(cy, "POST", &format!("{server}/invites")).await, 201);
    done(cy, "PUT", "/api/me/blocks/eve").await;
    direct
}

#[test]
fn a_deletion_outlasts_its_leader_and_leaves_no_text_in_any_file_of_six_nodes() {
    run(300, async {
        let provider = Provider::start().await;
        let settings = format!("{}name_claim = 'name'\n{NO_RATES}", provider.settings());
        let it = Guarded::start_as(options(6), &settings).await;
        provider.wait_trusted(it.cluster.api(1)).await;
        let shown = "Quixotic Wyvernjuggler";
        let [cy, ada] = [("cy", shown), ("ada", "Ada")].map(|(user, name)| {
            let token = provider.token(user, json!({ "name": name, "iat": now() - 60 }));
            it.cluster.api(1).with_token(Some(&token))
        });
        let direct = write_everything(&it, &cy, &ada).await;
        let admin = |node| it.cluster.api(node).with_token(Some(&it.key));

        let items = export(&it.admin, "cy").await;
        let expected = json!({
            "user": 1, "grant": 2, "membership": 2, "block": 1, "invite": 1, "scheduled": 1, "message": 8, "reaction": 2,
        });
        assert_eq!(census(&items), expected);
        assert_eq!(items[0]["display_name"], shown);
        let exported = json!(items).to_string();
        for name in TEXTS.into_iter().chain(["kept"]) {
            let is_own = !["unedited", "kept"].contains(&name);
            assert_eq!(exported.contains(&text(name)), is_own, "{name}");
        }
        for node in 2..=6 {
            assert_eq!(export(&admin(node), "cy").await, items);
        }
        let stored = |secret: &str| {
            let has = |node: &u64| {
                !Files::read(it.cluster.data_dir(*node))
                    .with(secret)
                    .is_empty()
            };
            it.cluster.ids().into_iter().filter(has).count()
        };
        assert!(stored(shown) > 0 && stored(&text("direct")) > 0);

        let socket = it.socket(&cy).await;
        assert_eq!(status(&it.admin, "DELETE", CY).await, 202);
        assert_eq!(close_code(socket).await, 4403);
        let leader = it.admin.cluster().await.unwrap().directory.leader.unwrap();
        it.cluster.kill(leader).unwrap();
        let other = admin(it.cluster.others(leader)[0]);
        reaches(
            &other,
            json!({ "state": "erasing", "nodes_down": [leader] }),
        )
        .await;
        it.cluster.restart(leader).await.unwrap();
        let finished = reaches(&other, json!({ "state": "done" })).await;
        let counts = ["messages", "reactions", "scheduled", "jobs"].map(|it| finished[it].clone());
        assert_eq!(counts, [8, 2, 1, 1]);
        let mut kept = 0;
        for node in it.cluster.ids() {
            let files = Files::read(it.cluster.data_dir(node));
            for secret in TEXTS
                .map(|name| format!("[{name}]"))
                .iter()
                .map(String::as_str)
                .chain([shown])
            {
                let found = files.with(secret);
                assert!(found.is_empty(), "{secret} is in {found:?}");
            }
            kept += usize::from(!files.with(&text("kept")).is_empty());
        }
        assert_eq!(kept, 3);

        // The token still works, but it is too old to bring the display name back.
        provider.wait_trusted(it.cluster.api(1)).await;
        let own = ok(&cy, "GET", "/api/me/channels", Value::Null).await;
        assert_eq!(own, json!([]));
        assert_eq!(
            export(&other, "cy").await,
            [json!({ "type": "user", "username": "cy" })]
        );
        let of_ada = json!({ "user": 1, "grant": 1, "membership": 2, "scheduled": 1, "message": 1, "reaction": 1 });
        assert_eq!(census(&export(&other, "ada").await), of_ada);
        let conversation = ok(&ada, "GET", &direct.path(), Value::Null).await;
        assert_eq!(conversation["former_users"], json!(["cy"]));
        let jobs = format!("{}/jobs", it.channel.path());
        assert_eq!(field(&other, &jobs, "state").await, ["cancelled"]);
    });
}

#[test]
fn an_export_and_a_deletion_wait_for_a_channel_and_continue_after_restarts() {
    run(300, async {
        let it = sleepy_team(1).await;
        let (cy, mut channels) = (it.user(1, "cy"), vec![it.channel.clone()]);
        channels.extend(it.admin.new_channels("more", 3).await.unwrap());
        let mut holders = Vec::new();
        for channel in &channels {
            assert_eq!(post(&cy, channel).await, 201);
            holders.push(
                it.admin
                    .channel_view(&channel.channel)
                    .await
                    .unwrap()
                    .replicas[0],
            );
        }
        let blocked = holders
            .iter()
            .position(|it| ![1, holders[0]].contains(it))
            .unwrap();
        let whole = stdout(typed(&it, "user export cy").await);
        assert_eq!(whole.lines().count(), 6, "{whole}");
        let holder = holders[blocked];
        let readable = holders.iter().filter(|it| **it != holder).count();

        it.cluster.kill(holder).unwrap();
        export_starts(&it).await;
        let file = it.cluster.directory().join("cy.jsonl");
        let to_file = format!("user export cy --output {}", file.display());
        let stopped = typed(&it, &format!("{to_file} --timeout 1s")).await;
        assert_ends(&stopped, 3, &channels[blocked].channel);
        let partial = fs::read_to_string(&file).unwrap();
        assert_eq!(partial.lines().count(), 1 + readable);
        fs::write(&file, partial + r#"{"type":"mess"#).unwrap();
        let for_ada = to_file.replace("export cy", "export ada");
        assert_ends(&typed(&it, &for_ada).await, 2, "another export");
        it.cluster.restart(holder).await.unwrap();
        assert_ends(&typed(&it, &to_file).await, 0, "continuing after");
        let continued = fs::read_to_string(&file).unwrap();
        assert_eq!(continued.len(), whole.len());
        assert!(whole.lines().all(|line| continued.contains(line)));
        assert_ends(&typed(&it, &to_file).await, 2, "the file exists");

        it.cluster.kill(holder).unwrap();
        stdout(typed(&it, "user delete cy --yes").await);
        let stuck = json!({ "state": "deleting", "channel": channels[blocked].channel, "messages": readable });
        let stuck = reaches(&it.admin, stuck).await;
        let repeated = send(&it.admin, "DELETE", CY, Value::Null).await;
        assert_eq!(repeated.status, 202);
        assert_eq!(
            repeated.json::<Value>().unwrap()["requested_at"],
            stuck["requested_at"]
        );
        let mut unreadable = Vec::new();
        for (channel, _) in channels.iter().zip(&holders).filter(|it| *it.1 == holder) {
            let listed = ok(&it.admin, "GET", &channel.path(), Value::Null).await;
            let (id, server, name) = (&channel.channel, &channel.server, &listed["name"]);
            unreadable.push(json!({ "id": id, "server_id": server, "name": name }));
        }
        // One of these nodes does not lead the directory.
        for node in it.cluster.others(holder) {
            let api = it.cluster.api(node).with_token(Some(&it.key));
            let skipped =
                json!({ "channels_scanned": readable, "unreadable_channels": unreadable });
            reaches(&api, skipped).await;
        }
        let queued = stdout(typed(&it, "user delete eve --yes").await);
        assert_eq!(queued, "Queued behind 1 other deletion.\n");
        it.rule("DELETE", "/api/bans/cy", &[]).await;
        it.rule("PUT", "/api/bans/eve", &[]).await;
        assert_eq!(field(&it.admin, "/api/bans", "username").await, ["eve"]);
        assert_kind(
            &crate::access::say(&cy, &channels[0], &[]).await,
            403,
            "banned",
        );
        let for_cy = it.admin.post(&channels[0], "cy", "hello").await;
        assert_eq!(for_cy.unwrap_err().status(), Some(403));

        it.cluster.kill_all().unwrap();
        start(&it.cluster).await;
        let finished = stdout(typed(&it, "user delete cy --status --wait").await);
        assert!(
            finished.starts_with("Deleted and erased 4 messages"),
            "{finished}"
        );
        stdout(typed(&it, "user delete eve --status --wait").await);
        assert_eq!(export(&it.admin, "cy").await.len(), 1);
        assert_eq!(post(&cy, &channels[0]).await, 201);
        assert_eq!(post(&it.user(1, "eve"), &channels[0]).await, 403);
    });
}

#[test]
fn a_deletion_does_not_silence_an_agent_of_the_same_name() {
    run(120, async {
        let it = Guarded::start_as(options(1), &team_settings()).await;
        let agent = format!("{}/agents/cy", it.server());
        ok(&it.admin, "PUT", &agent, json!({ "kind": "worker" })).await;
        assert_eq!(status(&it.admin, "DELETE", CY).await, 202);
        let command = json!({ "message": "/cy hello" });
        write(&it.user(1, "ada"), &it.channel, command).await;
        reaches(&it.admin, json!({ "state": "done" })).await;
        let states = field(&it.admin, &format!("{}/jobs", it.channel.path()), "state").await;
        assert!(states.len() == 1 && states[0] != "cancelled", "{states:?}");
    });
}

#[test]
fn the_next_holder_of_a_name_starts_a_new_conversation_with_an_agent() {
    run(120, async {
        let it = Guarded::start_as(options(1), &team_settings()).await;
        let (cy, server) = (it.user(1, "cy"), &it.channel.server);
        let agent = format!("{}/agents/bot", it.server());
        ok(&it.admin, "PUT", &agent, json!({ "kind": "worker" })).await;
        let old = open_direct(&cy, server, &["bot"]).await;
        write(&cy, &old, json!({ "message": text("command") })).await;
        assert_eq!(status(&it.admin, "DELETE", CY).await, 202);
        reaches(&it.admin, json!({ "state": "done" })).await;
        let files = Files::read(it.cluster.data_dir(1));
        assert!(files.with(&text("command")).is_empty());

        let new = open_direct(&cy, server, &["bot"]).await;
        assert_ne!(new.channel, old.channel);
        let messages = ok(&cy, "GET", &new.messages(), Value::Null).await;
        assert_eq!(messages, json!([]));
        assert_eq!(status(&cy, "GET", &old.messages()).await, 404);
    });
}

/// Waits until the directory has a leader again.
async fn export_starts(it: &Guarded) {
    let started = wait_until("a leader", SOON, || async {
        let status = status(&it.admin, "GET", &format!("{CY}/export")).await;
        (status == 200).then_some(()).ok_or(status.to_string())
    });
    started.await.unwrap();
}

#[test]
fn a_long_history_takes_many_pages_and_only_channels_with_the_users_data_wake() {
    run(180, async {
        let raft = RaftOptions {
            idle_ms: Some(300),
            ..RaftOptions::default()
        };
        let it = Guarded::start_as(ClusterOptions { raft, ..options(1) }, &team_settings()).await;
        // More channels than one page covers.
        let others = it.admin.new_channels("others", 260).await.unwrap();
        for channel in &others[239..259] {
            it.admin.post(channel, "ada", "hello").await.unwrap();
        }
        let mut socket = it.user(1, "cy").connect(&others[259], "cy").await.unwrap();
        for _ in 0..11 {
            socket.send_copies("hello", 50).await.unwrap();
            for _ in 0..50 {
                socket.ack().await.unwrap();
            }
        }
        drop(socket);
        let admins = std::slice::from_ref(&it.admin);
        asleep(admins).await;
        let wakes = wakes_of(admins).await;
        let items = export(&it.admin, "cy").await;
        assert!(
            items[1..]
                .iter()
                .map(|it| it["seq"].as_u64().unwrap())
                .eq(1..=550)
        );
        assert_eq!(wakes_of(admins).await, wakes);
        it.audited(r#""GET /api/users/cy/export","status":200"#)
            .await;

        assert_ends(&typed(&it, "user delete cy").await, 2, "pass --yes");
        assert_ends(
            &typed(&it, "user delete cy --status").await,
            5,
            "Nobody has asked",
        );
        let manager = it.user(1, "cy --allow manage,impersonate");
        assert_eq!(status(&manager, "DELETE", CY).await, 400);
        assert_eq!(
            status(&manager, "GET", &format!("{CY}/export?cursor=7")).await,
            400
        );
        let printed = stdout(typed(&it, "user delete cy --yes --wait --json").await);
        let finished: Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(
            (&finished["state"], &finished["messages"]),
            (&json!("done"), &json!(550))
        );
        // The one channel may go to sleep between the steps. Waking ada's would add 20.
        assert!(wakes_of(admins).await <= wakes + 10.0);
        it.audited(r#""DELETE /api/users/cy","status":202"#).await;
        assert_eq!(census(&export(&it.admin, "ada").await)["message"], 20);
    });
}
