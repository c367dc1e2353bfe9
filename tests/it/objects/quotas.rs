//! Quotas and usage of servers.

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, RaftOptions, Response, wait_until};
use serde_json::{Value, json};

use super::{JSON, body_of, delete, get, patch, server_path, try_patch};
use crate::backup::Backups;
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::hibernation::{asleep, wakes_of};
use crate::membership::{machines, remove, settled};
use crate::support::{SOON, assert_problem, options, rich, run, shared_channel, started};

/// The stored size of a message of [`try_post`]: its text, the name "ann", and 32 bytes.
const MESSAGE_BYTES: u64 = 1_000;
const TEXT_BYTES: usize = 965;

async fn sleepy(options: ClusterOptions) -> Cluster {
    let raft = RaftOptions {
        idle_ms: Some(300),
        ..RaftOptions::default()
    };
    started(ClusterOptions { raft, ..options }).await
}

/// Sends a write as the user "ann" to a path below the channel.
async fn write(api: &Api, channel: &ChannelRef, route: &str, body: &Value, key: &str) -> Response {
    let (method, path) = route.split_once(' ').unwrap();
    let target = format!("{}/{path}?username=ann", channel.path());
    let headers = [JSON, ("idempotency-key", key)];
    let sent = api.send(method, &target, &headers, body.to_string());
    sent.await.unwrap()
}

async fn try_post(api: &Api, channel: &ChannelRef, key: &str) -> Response {
    let body = json!({"username": "ann", "message": "x".repeat(TEXT_BYTES)});
    write(api, channel, "POST messages", &body, key).await
}

/// Repeats a post until it is stored.
async fn wait_for_post(api: &Api, channel: &ChannelRef, key: &str) {
    let waited = wait_until("a stored post", SOON, || async {
        let response = try_post(api, channel, key).await;
        (response.status == 201)
            .then_some(())
            .ok_or(response.text())
    });
    waited.await.unwrap();
}

/// Waits until a node refuses posts. The probe's condition fails, so it stores nothing before then.
async fn wait_until_full(api: &Api, channel: &ChannelRef) {
    let target = format!("{}/messages", channel.path());
    let body = json!({"username": "ann", "message": "probe"});
    let waited = wait_until("a full server", SOON, || async {
        let response = api.post_json(&target, &body, &[("if-match", "\"99999\"")]);
        let response = response.await.unwrap();
        (response.status == 413)
            .then_some(())
            .ok_or(response.text())
    });
    waited.await.unwrap();
}

async fn wait_for_usage(apis: &[Api], server: &str, [stored_bytes, channels, messages]: [u64; 3]) {
    let expected =
        json!({"stored_bytes": stored_bytes, "channels": channels, "messages": messages});
    for api in apis {
        let waited = wait_until("the usage", SOON, || async {
            let response = api.get(&format!("{server}/usage")).await.unwrap();
            let is_right = response.json::<Value>().is_ok_and(|it| it == expected);
            is_right.then_some(()).ok_or(response.text())
        });
        waited.await.unwrap();
    }
}

#[track_caller]
fn assert_full(response: &Response) {
    let problem = assert_problem(response, 413);
    assert_eq!(problem.kind, "/problems/quota-exceeded");
    assert_eq!(response.header("retry-after"), None);
}

#[test]
fn a_quota_is_validated_replaced_and_removed() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        let server = server_path(&channel);
        assert_eq!(get(&api, &server).await.get("quota"), None);
        for quota in [
            json!(5),
            json!({"bytes": 5}),
            json!({"channels": -1}),
            json!({"stored_bytes": 1.5}),
            json!({"stored_bytes": 1_u64 << 53}),
            json!({"write_bytes_per_second": 0}),
        ] {
            let body = json!({"name": "changed", "quota": quota});
            assert_problem(&try_patch(&api, &server, &body, None).await, 400);
        }
        assert_ne!(get(&api, &server).await["name"], "changed");
        let body = json!({"topic": "t", "quota": {"stored_bytes": 0, "channels": 9}});
        let updated = patch(&api, &server, body.clone()).await;
        assert_eq!(updated["quota"], body["quota"]);
        assert_eq!(updated["topic"], "t");
        assert_full(&try_post(&api, &channel, "a").await);
        let listed: Vec<Value> = api.all_pages("/api/servers").await.unwrap();
        assert!(listed.contains(&updated));

        let other = json!({"quota": {"channels": 3}});
        patch(&api, &format!("{server}?dry_run=true"), other.clone()).await;
        assert_eq!(patch(&api, &server, json!({"topic": "t"})).await, updated);
        let replaced = patch(&api, &server, other.clone()).await;
        assert_eq!(replaced["quota"], other["quota"]);
        wait_for_post(&api, &channel, "a").await;
        let removed = patch(&api, &server, json!({"quota": null})).await;
        assert_eq!(removed.get("quota"), None);
    });
}

#[test]
fn a_full_server_refuses_every_new_write_but_answers_repeats_and_deletions() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        let (server, due_ms) = (server_path(&channel), channel_time(&api).await + 3_600_000);
        let post = |more: Value| {
            let mut body = json!({"username": "ann", "message": "hello"});
            (body.as_object_mut().unwrap()).extend(more.as_object().unwrap().clone());
            body
        };
        let append = |index: u64, text: &str| json!({"index": index, "text": text});
        let writes = [
            ("POST messages", post(json!({}))),
            ("POST messages", post(json!({"streaming": true}))),
            ("POST messages", post(json!({"deliver_at": due_ms}))),
            ("PATCH messages/1", json!({"message": "hello again"})),
            ("PUT messages/1/reactions/up", json!({})),
            ("POST state", json!({"set": {"key": 1}})),
            ("POST messages/2/append", append(0, "!")),
        ];
        let mut results = Vec::new();
        for (key, (route, body)) in writes.iter().enumerate() {
            let response = write(&api, &channel, route, body, &key.to_string()).await;
            assert!(response.status < 300, "{route}: {}", response.text());
            results.push(response);
        }
        let sizes = [35 + 11, 35 + 6, 35 + 5, 32 + 2, 3 + 1];
        let apis = [api.clone()];
        wait_for_usage(&apis, &server, [sizes.iter().sum(), 1, 2]).await;

        patch(&api, &server, json!({"quota": {"stored_bytes": 100}})).await;
        for (key, ((route, body), first)) in writes.iter().zip(&results).enumerate() {
            let repeated = write(&api, &channel, route, body, &key.to_string()).await;
            assert_eq!(repeated.status, first.status, "{route}");
            let new = body.get("index").map_or(body.clone(), |_| append(1, "?"));
            assert_full(&write(&api, &channel, route, &new, "new").await);
        }
        let (mut socket, _) = rich(&api, &channel, "ann").await;
        socket.send_rich("new", "hello").await.unwrap();
        assert_eq!(socket.refusal().await.unwrap().1.status, 413);
        socket.send_rich("0", "hello").await.unwrap();
        assert_eq!(socket.ack().await.unwrap().seq, 1);
        let refused = api.metric("accord_writes_over_quota_total").await.unwrap();
        assert!(refused >= 8.0, "{refused}");
        let neighbor = api.new_channel().await.unwrap();
        wait_for_post(&api, &neighbor, "a").await;

        let scheduled = results[2].json::<Value>().unwrap();
        let unschedule = format!("DELETE scheduled/{}", scheduled["id"].as_str().unwrap());
        for (route, body) in [
            (
                "POST messages/2/append",
                json!({"index": 1, "text": "", "end": true}),
            ),
            ("DELETE messages/1/reactions/up", json!({})),
            ("POST state", json!({"delete": ["key"]})),
            (unschedule.as_str(), json!({})),
            ("DELETE messages/1", json!({})),
        ] {
            let response = write(&api, &channel, route, &body, route).await;
            assert!(response.status < 300, "{route}: {}", response.text());
        }
        wait_for_usage(&apis, &server, [sizes[1], 1, 1]).await;
        wait_for_post(&api, &channel, "new").await;
    });
}

#[test]
fn a_full_server_accepts_only_edits_that_shrink_a_message_with_or_without_a_replica() {
    run(120, async {
        let cluster = started(machines(2, 1, 0)).await;
        let apis = cluster.apis(&[1, 2]);
        let channel = apis[0].new_channel().await.unwrap();
        let server = server_path(&channel);
        let post = json!({"username": "ann", "message": "0123456789", "data": {"a": 1}});
        for key in ["a", "b"] {
            let posted = write(&apis[0], &channel, "POST messages", &post, key).await;
            assert_eq!(posted.status, 201);
        }
        for (api, seq) in apis.iter().zip(1..) {
            patch(api, &server, json!({"quota": {"stored_bytes": 0}})).await;
            let route = format!("PATCH messages/{seq}");
            let edits = [
                (json!({"message": "0123456789a"}), 413),
                (json!({"message": "abcdefghij"}), 413),
                (json!({"message": "0", "data": {"a": 123}}), 413),
                (json!({"message": "01234"}), 200),
                (json!({"message": "012345"}), 413),
                (json!({"data": null}), 200),
            ];
            for (number, (body, status)) in edits.into_iter().enumerate() {
                let key = format!("edit-{seq}-{number}");
                for _first_and_retry in 0..2 {
                    let response = write(api, &channel, &route, &body, &key).await;
                    assert_eq!(response.status, status, "{body}: {}", response.text());
                }
            }
        }
        wait_for_usage(&apis, &server, [2 * (35 + 5), 1, 2]).await;
    });
}

/// Returns the cluster's time, from a post in another server.
async fn channel_time(api: &Api) -> u64 {
    let posted = try_post(api, &api.new_channel().await.unwrap(), "time").await;
    posted.json::<Value>().unwrap()["timestamp"]
        .as_u64()
        .unwrap()
}

#[test]
fn the_reply_to_an_admitted_command_is_stored_and_counted() {
    run(120, async {
        let cluster = crate::agents::cluster(crate::agents::BUILTIN).await;
        let (api, channel) = (cluster.api(1), cluster.api(1).new_channel().await.unwrap());
        let server = server_path(&channel);
        patch(&api, &server, json!({"quota": {"stored_bytes": 1}})).await;
        api.post(&channel, "ann", "/help").await.unwrap();
        let all = crate::agents::with_replies(&api, &channel, 1).await;
        let sizes = all
            .iter()
            .map(|it| it.username.len() + it.message.len() + 32);
        let apis = cluster.apis(&cluster.ids());
        wait_for_usage(&apis, &server, [sizes.sum::<usize>() as u64, 1, 2]).await;
        let refused = api.post(&channel, "ann", "/help").await.unwrap_err();
        assert_eq!(refused.status(), Some(413));
    });
}

#[test]
fn the_quota_of_channels_holds_on_every_node_and_counts_conversations() {
    run(120, async {
        let apis = crate::support::shared_apis().await;
        let first = apis[0].new_channel().await.unwrap();
        let server = server_path(&first);
        patch(&apis[0], &server, json!({"quota": {"channels": 4}})).await;
        let create = async |api: &Api, kind: &str, body: Value, key: &str| {
            let target = format!("{server}/{kind}");
            let created = api
                .post_json(&target, &body, &[("idempotency-key", key)])
                .await;
            created.unwrap()
        };
        let talk = || {
            create(
                &apis[1],
                "direct?username=ann",
                json!({"users": ["bea"]}),
                "talk",
            )
        };
        let conversation = body_of(&talk().await);
        let keys = ["one", "two", "three", "four", "five", "six"];
        let racing = keys.map(|key| create(&apis[0], "channels", json!({"name": key}), key));
        let raced = futures_util::future::join_all(racing).await;
        let created: Vec<_> = (keys.iter().zip(&raced))
            .filter(|it| it.1.status == 200)
            .collect();
        assert_eq!(created.len(), 2);
        for api in &apis {
            wait_for_usage(std::slice::from_ref(api), &server, [0, 4, 0]).await;
            let private = json!({"name": "extra", "private": true, "members": ["ann"]});
            assert_full(&create(api, "channels", private, "g").await);
            assert_full(&create(api, "direct?username=ann", json!({"users": ["cy"]}), "h").await);
            let (key, response) = created[0];
            let repeated = create(api, "channels", json!({"name": key}), key).await;
            assert_eq!(body_of(&repeated), body_of(response));
        }
        assert_eq!(body_of(&talk().await)["id"], conversation["id"]);
        delete(&apis[2], &first.path()).await;
        body_of(&create(&apis[1], "channels", json!({"name": "extra"}), "g").await);
    });
}

#[test]
fn the_rate_is_shared_by_all_nodes() {
    run(120, async {
        let apis = crate::support::shared_apis().await;
        let channel = apis[0].new_channel().await.unwrap();
        let server = server_path(&channel);
        let quota = json!({"quota": {"write_bytes_per_second": 200}});
        for api in &apis {
            patch(api, &server, quota.clone()).await;
        }
        // This takes 80 seconds to pay for. The probes have one byte each, and stay below the rate.
        let long = "x".repeat(16_000);
        apis[0].post(&channel, "ann", &long).await.unwrap();
        let probe = json!({"index": 0, "text": "x"});
        for api in &apis {
            let waited = wait_until("a refusal on every node", SOON, || async {
                let response = write(api, &channel, "POST messages/1/append", &probe, "p").await;
                let text = response.text();
                (response.status == 429).then_some(response).ok_or(text)
            });
            let response = waited.await.unwrap();
            assert_eq!(assert_problem(&response, 429).kind, "/problems/too-fast");
            let wait_s: u64 = response.header("retry-after").unwrap().parse().unwrap();
            assert!(response.text().contains(&format!("must wait {wait_s} s")));
        }
        let deleted = write(&apis[1], &channel, "DELETE messages/1", &json!({}), "d").await;
        assert_eq!(deleted.status, 204);
        patch(&apis[2], &server, json!({"quota": {}})).await;
        wait_for_post(&apis[0], &channel, "third").await;
    });
}

#[test]
fn six_nodes_agree_on_a_full_server_through_hibernation_failover_and_restarts() {
    run(240, async {
        let cluster = sleepy(machines(6, 3, 0)).await;
        let apis = cluster.apis(&cluster.ids());
        let channels = apis[0].new_channels("full", 8).await.unwrap();
        let server = server_path(&channels[0]);
        for (channel, api) in channels.iter().zip(apis.iter().cycle()) {
            wait_for_post(api, channel, "before").await;
        }
        asleep(&apis).await;
        let wakes = wakes_of(&apis).await;
        wait_for_usage(&apis, &server, [8 * MESSAGE_BYTES, 8, 8]).await;
        let quota = json!({"quota": {"stored_bytes": 12 * MESSAGE_BYTES}});
        patch(&apis[0], &server, quota).await;
        assert!(wakes_of(&apis).await <= wakes);

        for key in ["a", "b", "c", "d"] {
            wait_for_post(&apis[0], &channels[0], key).await;
        }
        for api in &apis {
            wait_until_full(api, &channels[1]).await;
        }
        let holders = apis[0].channel_view(&channels[0].channel).await.unwrap();
        let victim = holders.replicas[0];
        cluster.kill(victim).unwrap();
        let survivors = cluster.apis(&cluster.others(victim));
        wait_for_usage(&survivors, &server, [12 * MESSAGE_BYTES, 8, 12]).await;
        for api in &survivors {
            wait_until_full(api, &channels[0]).await;
            wait_for_post(api, &channels[0], "d").await;
        }

        // The dead node's measurements must not hide a trim, neither now nor after its return.
        let retention = json!({"retention": {"max_messages": 1}});
        patch(&survivors[0], &channels[0].path(), retention).await;
        for key in ["e", "f", "g", "h"] {
            wait_for_post(&survivors[1], &channels[2], key).await;
        }
        cluster.kill_all().unwrap();
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        wait_for_usage(&apis, &server, [12 * MESSAGE_BYTES, 8, 12]).await;
        for api in &apis {
            wait_until_full(api, &channels[1]).await;
        }
        delete(&apis[3], &channels[2].path()).await;
        for (api, key) in apis.iter().zip(["i", "j", "k", "l", "m"]) {
            wait_for_post(api, &channels[1], key).await;
        }
    });
}

#[test]
fn usage_and_quota_follow_moves_and_return_from_a_backup() {
    run(240, async {
        let cluster = sleepy(machines(3, 1, 0)).await;
        let (api, staying) = (cluster.api(1), cluster.apis(&[1, 2]));
        let channels = api.new_channels("moved", 6).await.unwrap();
        let server = server_path(&channels[0]);
        let quota = json!({"quota": {"stored_bytes": 6 * MESSAGE_BYTES}});
        patch(&api, &server, quota.clone()).await;
        for channel in &channels {
            wait_for_post(&api, channel, "a").await;
        }
        let usage = [6 * MESSAGE_BYTES, 6, 6];
        wait_for_usage(&staying, &server, usage).await;
        remove(&api, 3).await;
        settled(&api, &[1, 2]).await;
        wait_for_usage(&staying, &server, usage).await;
        wait_until_full(&staying[1], &channels[0]).await;

        let backups = Backups::new();
        backups.json(&cluster, "create").await;
        cluster.kill(2).unwrap();
        assert_problem(&api.get(&format!("{server}/usage")).await.unwrap(), 503);
        let restored = backups.restored(1, &[]).await;
        let apis = [restored.api(1)];
        assert_eq!(get(&apis[0], &server).await["quota"], quota["quota"]);
        wait_until_full(&apis[0], &channels[0]).await;
        wait_for_usage(&apis, &server, usage).await;
    });
}

#[test]
fn the_command_line_changes_single_limits_and_imports_the_quota_last() {
    run(120, async {
        let cluster = started(options(1)).await;
        let (api, channels) = (cluster.api(1), cluster.api(1).new_channels("team", 2).await);
        for key in ["a", "b"] {
            wait_for_post(&api, &channels.as_ref().unwrap()[0], key).await;
        }
        let command = async |line: &str, input: &str| {
            let words: Vec<_> = line.split(' ').collect();
            finish(&mut accord(&cluster, &words), input).await
        };
        let show = async |line: &str| -> Value {
            serde_json::from_str(&stdout(command(&format!("{line} --json"), "").await)).unwrap()
        };
        let text = stdout(command("quota team --stored-bytes 1KB --channels 5", "").await);
        assert!(text.contains("2000") && text.contains("1000"), "{text}");
        let expected = json!({
            "quota": {"stored_bytes": 1_000, "write_bytes_per_second": 1 << 20},
            "usage": {"stored_bytes": 2_000, "channels": 2, "messages": 2},
        });
        let changed = show("quota team --channels none --write-bytes-per-second 1MiB").await;
        assert_eq!(changed, expected);
        let id = &channels.as_ref().unwrap()[0].channel;
        let sent = command(&format!("send team {id}"), "one\ntwo\n").await;
        assert_ends(&sent, 1, "quota");

        let file = cluster.directory().join("export.jsonl");
        std::fs::write(&file, stdout(command("export team", "").await)).unwrap();
        stdout(command(&format!("import copy {}", file.display()), "").await);
        assert_eq!(show("quota copy").await, expected);
        assert_eq!(show("quota copy --remove").await["quota"], json!({}));
    });
}
