//! `accord cluster`, and the repair commands on a cluster whose nodes differ from those in the files.

use std::fs;
use std::process::Output;

use accord_jepsen::{Cluster, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use super::{accord, assert_ends, finish, spawn, stdout};
use crate::support::{SOON, options, own_cluster, run, shared};
use crate::writer::read_whole;

/// Returns a command that runs in the cluster's directory.
fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = accord(cluster, &line.split(' ').collect::<Vec<_>>());
    command.current_dir(cluster.directory());
    command
}

async fn typed(cluster: &Cluster, line: &str) -> Output {
    finish(&mut command(cluster, line), "").await
}

/// Adds node 4 by following the instructions that `add` prints.
async fn add_node(cluster: &Cluster) -> Child {
    let free = Cluster::prepare(options(1)).unwrap();
    let add = format!(
        "cluster add --api {} --peer {}",
        free.api_addr(1),
        free.peer_addr(1)
    );
    let planned = stdout(typed(cluster, &format!("{add} --dry-run")).await);
    assert_eq!(planned, "Would add node 4. Nothing was changed.\n");

    let mut adding = spawn(&mut command(cluster, &format!("{add} --wait --json")), "").await;
    let mut lines = BufReader::new(adding.stdout.take().unwrap()).lines();
    let added: Value = serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
    let file = fs::read_to_string(cluster.config_path(1)).unwrap();
    let file = format!("{file}\n{}", added["section"].as_str().unwrap());
    fs::write(cluster.directory().join("cluster.toml"), file).unwrap();
    let serve = added["command"]
        .as_str()
        .unwrap()
        .strip_prefix("accord ")
        .unwrap();
    let log = fs::File::create(cluster.directory().join("node-4.log")).unwrap();
    let mut serve = command(cluster, &format!("{serve} --exit-with-parent"));
    let node = serve.stderr(log).spawn().unwrap();
    assert_ends(
        &adding.wait_with_output().await.unwrap(),
        0,
        "node 4 is active",
    );
    node
}

#[test]
fn a_node_is_replaced_and_the_repair_commands_follow() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let typed = async |line: &str| typed(&cluster, line).await;
        let mut channels = Vec::new();
        for _ in 0..8 {
            let channel = cluster.api(1).new_channel().await.unwrap();
            cluster.api(1).post(&channel, "ada", "kept").await.unwrap();
            channels.push(channel);
        }
        assert_ends(
            &typed("cluster remove 1").await,
            1,
            "3 replicas need 3 nodes",
        );
        assert_ends(&typed("cluster replication 5 --dry-run").await, 1, "has 3");
        assert_ends(&typed("cluster drain 9").await, 5, "no node 9");
        assert_ends(&typed("cluster add --api a --peer b").await, 2, "host:port");
        assert!(stdout(typed("cluster upgrade --wait").await).contains("finalized"));

        let _added = add_node(&cluster).await;
        assert_ends(&typed("cluster rebalance --wait").await, 0, "complete");
        assert_eq!(
            stdout(typed("cluster moves").await),
            "No moves are pending.\n"
        );
        // `--urls` does not name this node.
        assert_ends(&typed("cluster drain 4 --wait").await, 0, "leads nothing");
        assert!(
            String::from_utf8_lossy(&typed("cluster status").await.stdout).contains("draining")
        );
        assert_ends(
            &typed("cluster undrain 4 --wait").await,
            0,
            "node 4 is active",
        );

        let remove = format!("cluster remove 1 --wait --urls {}", cluster.api_url(1));
        let removed = typed(&remove).await;
        assert_ends(&removed, 0, "pending");
        assert_ends(&removed, 0, "node 1 is removed");
        let status = wait_until("the new nodes to hold all replicas", SOON, || async {
            let status = typed("cluster status --json").await.stdout;
            let status: Value = serde_json::from_slice(&status).unwrap();
            let nodes = status["nodes"].as_array().unwrap().iter();
            let held: Value = nodes.map(|it| json!([it["id"], it["replicas"]])).collect();
            let is_done = held == json!([[2, 8], [3, 8], [4, 8]]) && !cluster.is_running(1);
            is_done.then_some(()).ok_or(status.to_string())
        });
        status.await.unwrap();

        check_repairs(&cluster).await;
        for channel in &channels {
            assert_eq!(read_whole(&cluster.api(2), channel).await.len(), 1);
        }
    });
}

/// The cluster has nodes 2, 3 and 4, and the files list 1, 2 and 3.
async fn check_repairs(cluster: &Cluster) {
    let removed = cluster.run_command(1, "rejoin", &[]).unwrap();
    assert_ends(&removed, 1, "not a member");

    cluster.kill(2).unwrap();
    let (api, peer, dir) = (
        cluster.api_addr(2),
        cluster.peer_addr(2),
        cluster.data_dir(2),
    );
    let alone = format!(
        "[cluster]\nname = '{}'\n[[node]]\nid = 2\napi = '{api}'\npeer = '{peer}'\ndata_dir = {dir:?}\n",
        options(1).name
    );
    fs::write(cluster.directory().join("alone.toml"), alone).unwrap();
    cluster.wait_ready(3).await.unwrap();
    let refused = wait_until("a leader after the kill", SOON, || async {
        let output = typed(cluster, "recover --config alone.toml --node 2").await;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        said.contains("still serves").then_some(()).ok_or(said)
    });
    refused.await.unwrap();
    let rejoin = typed(cluster, "rejoin --config alone.toml --node 2").await;
    assert_ends(&rejoin, 1, "section of a running member");

    stdout(cluster.run_command(2, "rejoin", &["--delete"]).unwrap());
    cluster.start_node(2).unwrap();
    cluster.wait_ready(2).await.unwrap();
}

/// Answers the next request, whose first line must begin with `expected`.
async fn answer(listener: &TcpListener, expected: &str, body: Value) {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
    }
    assert!(head.starts_with(expected), "{head}");
    let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[test]
fn a_wait_behind_a_load_balancer_ignores_a_node_that_lacks_the_change() {
    run(120, async {
        let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = balancer.local_addr().unwrap();
        let line = format!("cluster rebalance --wait --urls {address}");
        let waiting = spawn(&mut command(shared().await, &line), "").await;
        let show = async |applied: u64| {
            let view = json!({
                "cluster": "c", "node": 1, "nodes": [], "problems": [], "moves_pending": 0,
                "groups": { "open": 1, "leading": 0 }, "directory": { "applied": applied },
            });
            answer(&balancer, "GET /api/cluster ", view).await;
        };
        show(5).await;
        let accepted = json!({ "moves": 3, "applied": 9 });
        answer(&balancer, "POST /api/cluster/rebalance", accepted).await;
        show(5).await;
        show(12).await;
        let moves = json!({ "pending": 0, "waiting": null, "moves": [] });
        answer(&balancer, "GET /api/cluster/moves", moves).await;
        assert_ends(&waiting.wait_with_output().await.unwrap(), 0, "complete");
    });
}

#[test]
fn one_more_certificate_comes_from_the_existing_authority() {
    run(60, async {
        let cluster = Cluster::prepare(options(2)).unwrap();
        let new = "cert new --config cluster-1.toml";
        let only = async |node: u64| typed(&cluster, &format!("{new} --node {node}")).await;
        assert_ends(&only(2).await, 1, "has no ca.key");
        stdout(typed(&cluster, new).await);
        assert_ends(&only(7).await, 1, "no node 7");
        let read = |name| fs::read(cluster.directory().join("tls").join(name)).unwrap();
        let files = || ["ca.pem", "node-1.pem", "node-2.pem"].map(read);
        let before = files();
        stdout(only(2).await);
        let after = files();
        assert!(before[..2] == after[..2] && before[2] != after[2]);
    });
}
