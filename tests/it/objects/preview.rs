//! Dry runs of a retention change, and the question on the command line.

use std::io::Write as _;
use std::process::{Command, Stdio};

use accord_jepsen::{Api, ClusterOptions};
use serde_json::{Value, json};

use super::retention::{post, wait_for_oldest};
use super::{get, patch, server_path, try_patch};
use crate::hibernation::{asleep, sleepy_cluster, wakes_of};
use crate::support::{assert_problem, options, run, shared_channel, started};

/// Returns the numbers of messages and of channels.
async fn preview(api: &Api, path: &str, retention: Value) -> [u64; 2] {
    let found = patch(
        api,
        &format!("{path}?dry_run=true"),
        json!({"retention": retention}),
    )
    .await;
    ["messages_removed", "channels_affected"].map(|field| found[field].as_u64().unwrap())
}

#[test]
fn a_dry_run_counts_without_changing_or_waking_anything() {
    run(120, async {
        let cluster = sleepy_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let (api, channels) = (&apis[0], apis[0].new_channels("counted", 4).await.unwrap());
        let (server, exempt) = (server_path(&channels[0]), channels[0].path());
        patch(api, &exempt, json!({"retention": {}})).await;
        let settings = patch(api, &server, json!({"retention": {"max_messages": 5}})).await;
        for (channel, count) in channels.iter().zip([7, 5, 2]) {
            post(api, channel, count).await;
        }
        asleep(&apis).await;
        let wakes = wakes_of(&apis).await;
        for (path, retention, expected) in [
            (&server, json!({"max_messages": 2}), [3, 1]),
            (&server, json!({"max_age_ms": 1}), [7, 2]),
            (&server, json!({"max_age_ms": 3_600_000}), [0, 0]),
            (&server, Value::Null, [0, 0]),
            (&exempt, Value::Null, [2, 1]),
        ] {
            assert_eq!(preview(&apis[1], path, retention).await, expected);
        }
        assert!(wakes_of(&apis).await <= wakes);
        assert_eq!(get(api, &server).await, settings);
    });
}

#[test]
fn a_node_without_a_replica_counts_unless_the_replica_is_down() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(3)
        })
        .await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let holder = cluster
            .api(1)
            .channel_view(&channel.channel)
            .await
            .unwrap()
            .replicas[0];
        let (api, limit) = (
            cluster.api(cluster.others(holder)[0]),
            json!({"max_messages": 1}),
        );
        post(&api, &channel, 4).await;
        assert_eq!(preview(&api, &channel.path(), limit.clone()).await, [3, 1]);
        cluster.kill(holder).unwrap();
        let path = format!("{}?dry_run=true", channel.path());
        assert_problem(
            &try_patch(&api, &path, &json!({"retention": limit}), None).await,
            503,
        );
    });
}

#[test]
fn the_command_line_asks_on_a_terminal() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        post(&api, &channel, 4).await;
        let (program, address) = (options(1).binary.unwrap(), api.address());
        let line = format!(
            "'{}' settings {} --max-messages 1 --url http://{address}",
            program.display(),
            channel.server
        );
        for (answer, is_set) in [("no", false), ("yes", true)] {
            // `script` runs the command on a pseudo-terminal.
            let mut script = Command::new("script");
            script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
            let mut child = script
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut keyboard = child.stdin.take().unwrap();
            writeln!(keyboard, "{answer}").unwrap();
            let output = child.wait_with_output().unwrap();
            let screen = String::from_utf8_lossy(&output.stdout);
            assert!(screen.contains("delete 3 messages"), "{screen}");
            assert_eq!(output.status.success(), is_set);
            assert_eq!(
                get(&api, &server_path(&channel)).await["retention"].is_object(),
                is_set
            );
        }
        wait_for_oldest(&[api], &channel, 4).await;
    });
}
