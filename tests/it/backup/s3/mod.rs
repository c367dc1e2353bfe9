//! Backups in S3. Every command gets explicit keys and an endpoint on loopback, and no other environment.

mod relay;
mod server;

use std::net::SocketAddr;
use std::process::Output;

use accord_jepsen::{ChannelRef, Cluster};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

use super::unused_cluster;
use crate::client_commands::{accord, assert_ends, finish, spawn, stdout};
use crate::support::{own_cluster, run};
use crate::writer::read_whole;
use relay::{Condition, Relay, Rule};
use server::{KEY, OPEN, PRIVATE, SECRET, Server};

#[derive(Clone)]
struct Target<'a> {
    cluster: &'a Cluster,
    url: String,
    variables: Vec<(&'static str, String)>,
}

impl<'a> Target<'a> {
    fn new(cluster: &'a Cluster, endpoint: SocketAddr, location: &str) -> Target<'a> {
        let variables = vec![
            ("AWS_ACCESS_KEY_ID", KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
            ("AWS_ENDPOINT_URL", format!("http://{endpoint}")),
        ];
        Target {
            cluster,
            url: format!("s3://{location}"),
            variables,
        }
    }

    fn with(&self, variable: &'static str, value: &str) -> Target<'a> {
        let mut changed = self.clone();
        changed.variables.push((variable, value.to_owned()));
        changed
    }

    fn command(&self, line: &str) -> Command {
        let mut command = accord(self.cluster, &line.split(' ').collect::<Vec<_>>());
        command.arg(&self.url).envs(self.variables.clone());
        command
    }

    async fn run(&self, line: &str) -> Output {
        let output = finish(&mut self.command(&format!("backup {line}")), "").await;
        let printed = [&output.stdout[..], &output.stderr].concat();
        assert!(!String::from_utf8_lossy(&printed).contains(SECRET));
        output
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&stdout(self.run(&format!("{line} --json")).await)).unwrap()
    }

    async fn start_backup(&self) -> Child {
        spawn(&mut self.command("backup create"), "").await
    }

    async fn assert_restores(&self, channel: &ChannelRef) {
        let new = unused_cluster(1);
        let mut command = self.command("restore --node 1 --yes");
        stdout(finish(command.arg("--config").arg(new.config_path(1)), "").await);
        new.start_node(1).unwrap();
        new.wait_ready(1).await.unwrap();
        let original = read_whole(&self.cluster.api(1), channel).await;
        assert!(read_whole(&new.api(1), channel).await == original);
    }
}

/// The scenarios share one server, because it is slow to start. They run at once, because most wait for retries.
#[test]
fn backups_work_in_a_real_s3_server() {
    let Some(weed) = server::weed() else {
        return;
    };
    run(240, async {
        let (server, cluster) = tokio::join!(Server::start(&weed), own_cluster(1));
        let conditions = [Condition::Checked, Condition::Ignored, Condition::Rejected];
        tokio::join!(
            Box::pin(every_command_works_over_tls(&server, &cluster)),
            Box::pin(damage_is_named(&server, &cluster)),
            Box::pin(the_demands_of_a_store_are_met(&server, &cluster)),
            Box::pin(errors_name_their_cause(&server, &cluster)),
            Box::pin(one_of_two_runs_wins(&server, &cluster, Condition::Checked)),
            Box::pin(one_of_two_runs_wins(&server, &cluster, Condition::Ignored)),
            join_all(conditions.map(|it| a_retried_commit_succeeds(&server, &cluster, it))),
            Box::pin(a_killed_commit_blocks_only_without_conditions(
                &server, &cluster
            )),
        );
    });
}

async fn every_command_works_over_tls(server: &Server, cluster: &Cluster) {
    let target = Target::new(cluster, server.http, &format!("{PRIVATE}/site ü+1/chat/"))
        .with("AWS_ENDPOINT_URL", &format!("https://{}", server.https))
        .with("AWS_CA_BUNDLE", server.certificate().to_str().unwrap());
    let (api, mut kinds) = (cluster.api(1), Vec::new());
    let channel = api.new_channel().await.unwrap();
    assert_ends(&target.run("list").await, 5, "ü+1/chat holds no backup");
    for line in ["create", "create", "create --full", "create"] {
        api.post(&channel, "ann", line).await.unwrap();
        kinds.push(target.json(line).await["full"].clone());
    }
    assert_eq!(kinds, [true, false, true, false]);
    assert_eq!(target.json("verify").await["backups"], 4);
    let pruned = target.json("prune --keep 1").await;
    assert_eq!(pruned, json!({ "deleted": [1, 2], "kept": [3, 4] }));
    let verified = target.run("verify").await;
    assert!(verified.stderr.is_empty(), "{verified:?}");
    assert_eq!(target.json("list").await["backups"][0]["backup"], 3);
    target.assert_restores(&channel).await;
}

async fn damage_is_named(server: &Server, cluster: &Cluster) {
    let target = Target::new(cluster, server.http, &format!("{OPEN}/damage"));
    let foreign = ["damage/notes.txt", "damage-other/00000001.json"];
    for key in foreign {
        server.send("PUT", key, "not ours").await;
    }
    target.json("create").await;
    let keys = server.keys("damage").await;
    let part = keys.iter().find(|key| key.ends_with("000000.lz4")).unwrap();
    for (method, cause) in [("PUT", "is damaged"), ("DELETE", "is missing")] {
        server.send(method, part, "").await;
        let error = format!("s3://{OPEN}/{part} {cause}");
        assert_ends(&target.run("verify").await, 1, &error);
        assert_ends(
            &target.run("prune --keep 1").await,
            1,
            "nothing was deleted",
        );
    }
    assert_eq!(target.json("create").await["full"], true);
    target.json("prune --keep 1").await;
    // The manifest, the catalog, a part and the notes.
    assert_eq!(server.keys("damage").await.len(), 4);
    for key in foreign {
        assert_eq!(server.send("GET", key, "").await, "not ours");
    }
}

async fn errors_name_their_cause(server: &Server, cluster: &Cluster) {
    // A port of ours on which nothing listens.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap();
    let at = |location: &str| Target::new(cluster, server.http, location);
    let valid = at(&format!("{PRIVATE}/errors"));
    let endpoint = |url: String| valid.with("AWS_ENDPOINT_URL", &url);
    let wrong = format!("{SECRET}-wrong");
    let cases = [
        (
            valid.with("AWS_SECRET_ACCESS_KEY", &wrong),
            1,
            "SignatureDoesNotMatch",
        ),
        (
            valid.with("AWS_ACCESS_KEY_ID", "other"),
            1,
            "InvalidAccessKeyId",
        ),
        (at("absent/errors"), 1, "NoSuchBucket"),
        (
            endpoint(format!("http://{closed}")),
            1,
            "Connection refused",
        ),
        (
            endpoint(format!("https://{}", server.https)),
            1,
            "AWS_CA_BUNDLE",
        ),
        (
            endpoint(format!("https://{}", server.http)),
            1,
            "plain http",
        ),
        (valid.with("AWS_SECRET_ACCESS_KEY", ""), 2, "needs both"),
        (
            at(&format!("{KEY}:{SECRET}@{PRIVATE}")),
            2,
            "Keys belong in",
        ),
    ];
    let checks = cases.iter().map(async |(target, code, cause)| {
        let output = target.run("create").await;
        assert_ends(&output, *code, cause);
        if *code == 1 {
            assert_ends(&output, 1, &target.url);
        }
    });
    join_all(checks).await;
}

/// Starts a relay, and returns a target behind it.
async fn relayed<'a>(
    server: &Server,
    cluster: &'a Cluster,
    condition: Condition,
    name: &str,
) -> (Relay, Target<'a>) {
    let relay = Relay::start(server.http, condition).await;
    let location = format!("{OPEN}/{name}-{condition:?}");
    let target = Target::new(cluster, relay.address, &location);
    (relay, target)
}

async fn the_demands_of_a_store_are_met(server: &Server, cluster: &Cluster) {
    const BAD: &str = "400 Bad Request";
    let rules: [(&str, Rule); 4] = [
        ("locked", |_, head| {
            let lacks_checksum = head.starts_with("PUT ") && !head.contains("x-amz-checksum-");
            lacks_checksum.then_some((BAD, "InvalidRequest"))
        }),
        ("old", |_, head| {
            head.contains("x-amz-checksum-")
                .then_some((BAD, "InvalidArgument"))
        }),
        ("stalling", |count, _| {
            (count % 4 == 1).then_some((BAD, "RequestTimeout"))
        }),
        ("busy", |count, _| {
            (count % 4 == 2).then_some(("409 Conflict", "OperationAborted"))
        }),
    ];
    let checks = rules.map(async |(name, rule)| {
        let relay = Relay::with_rule(server.http, Condition::Checked, rule).await;
        let target = Target::new(cluster, relay.address, &format!("{OPEN}/{name}"));
        target.json("create").await;
        assert_eq!(target.json("verify").await["backups"], 1);
    });
    join_all(checks).await;
}

async fn one_of_two_runs_wins(server: &Server, cluster: &Cluster, condition: Condition) {
    let (relay, target) = relayed(server, cluster, condition, "race").await;
    let held = relay.hold_manifest();
    let first = target.start_backup().await;
    let held = held.await.unwrap();
    let second = target.run("create").await;
    held.forward();
    let first = first.wait_with_output().await.unwrap();
    let (winner, loser, cause) = match condition {
        Condition::Checked => (second, first, "has finished first"),
        _ => (first, second, "another backup is finishing"),
    };
    assert_ends(&loser, 1, cause);
    assert!(stdout(winner).starts_with("Backup 1 "));
    target.json("prune --keep 1").await;
    assert_eq!(target.json("verify").await["backups"], 1);
    assert_eq!(server.keys(&format!("race-{condition:?}")).await.len(), 3);
}

async fn a_retried_commit_succeeds(server: &Server, cluster: &Cluster, condition: Condition) {
    let (relay, target) = relayed(server, cluster, condition, "retry").await;
    let held = relay.hold_manifest();
    let creating = target.start_backup().await;
    held.await.unwrap().forward_and_fail();
    stdout(creating.wait_with_output().await.unwrap());
    assert_eq!(target.json("verify").await["backups"], 1);
}

async fn a_killed_commit_blocks_only_without_conditions(server: &Server, cluster: &Cluster) {
    for condition in [Condition::Checked, Condition::Ignored] {
        let (relay, target) = relayed(server, cluster, condition, "killed").await;
        let held = relay.hold_manifest();
        let mut creating = target.start_backup().await;
        let held = held.await.unwrap();
        creating.kill().await.unwrap();
        drop(held);
        if condition == Condition::Ignored {
            let keys = server.keys("killed-Ignored").await;
            let claim = keys.iter().find(|key| key.ends_with(".tmp")).unwrap();
            let advice = format!("delete s3://{OPEN}/{claim}");
            assert_ends(&target.run("create").await, 1, &advice);
            server.send("DELETE", claim, "").await;
        }
        assert_eq!(target.json("create").await["backup"], 1);
        assert_eq!(target.json("verify").await["backups"], 1);
    }
}
