//! Nodes join, drain and leave a running cluster.

mod draining;
mod erasing;
mod joining;
mod reading;
mod recovering;
mod removing;
mod replacing;
mod requests;

use std::fs;
use std::time::Instant;

use accord_jepsen::{Api, Cluster, ClusterOptions, Response, wait_until};
use serde_json::{Value, json};

use crate::support::{SOON, options};

const EXIT_CODE_REMOVED: i32 = 69;

/// Returns options for so many machines, with moves that are not throttled.
pub fn machines(count: u64, replication: u64, drain_ms: u64) -> ClusterOptions {
    let variables = [
        ("ACCORD_MOVES_PER_SECOND", 0),
        ("ACCORD_DRAIN_MS", drain_ms),
    ];
    ClusterOptions {
        replication,
        environment: variables
            .map(|(name, value)| (name.to_owned(), value.to_string()))
            .into(),
        ..options(count)
    }
}

/// Starts a cluster of the first `count` machines. The file of each other machine lists itself and node 1.
pub async fn bootstrap(options: ClusterOptions, count: u64) -> Cluster {
    let cluster = Cluster::prepare(options).unwrap();
    let first: Vec<u64> = (1..=count).collect();
    for node in cluster.ids() {
        match first.contains(&node) {
            true => list_only(&cluster, node, &first),
            false => list_only(&cluster, node, &[1, node]),
        }
    }
    for node in &first {
        cluster.start_node(*node).unwrap();
    }
    for node in &first {
        cluster.wait_ready(*node).await.unwrap();
    }
    cluster
}

/// Removes all other `[[node]]` sections from a node's file.
pub fn list_only(cluster: &Cluster, node: u64, listed: &[u64]) {
    let is_kept = |section: &&str| {
        let is_of = |id: &u64| section.starts_with(&format!("[[node]]\nid = {id}\n"));
        !section.starts_with("[[node]]") || listed.iter().any(is_of)
    };
    edit_file(cluster, node, |text| {
        let kept: Vec<_> = text.split("\n\n").filter(is_kept).collect();
        kept.join("\n\n") + "\n"
    });
}

fn edit_file(cluster: &Cluster, node: u64, edit: impl FnOnce(&str) -> String) {
    let path = cluster.config_path(node);
    fs::write(path, edit(&fs::read_to_string(path).unwrap())).unwrap();
}

/// Sends a request to a path below `/api/cluster`. A null body is omitted.
async fn send(api: &Api, method: &str, path: &str, body: &Value, key: Option<&str>) -> Response {
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(key.map(|key| ("idempotency-key", key)));
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let target = format!("/api/cluster{path}");
    api.send(method, &target, &headers, body).await.unwrap()
}

/// Makes a change, and retries it through an election.
async fn change(api: &Api, method: &str, path: &str, body: Value, status: u16) -> Value {
    let key = format!("{:016x}", accord_jepsen::Rng::fresh().next_u64());
    let answer = wait_until(path, SOON, || async {
        let answer = send(api, method, path, &body, Some(&key)).await;
        match answer.status {
            503 => Err(answer.text()),
            _ => Ok(answer),
        }
    });
    let answer = answer.await.unwrap();
    assert_eq!(answer.status, status, "{method} {path}: {}", answer.text());
    answer.json().unwrap()
}

fn addresses(cluster: &Cluster, node: u64) -> Value {
    json!({ "api": cluster.api_addr(node).to_string(), "peer": cluster.peer_addr(node).to_string() })
}

/// Adds a machine through node 1, starts it, and waits until it is ready.
pub async fn join(cluster: &Cluster, node: u64) {
    let added = change(
        &cluster.api(1),
        "POST",
        "/nodes",
        addresses(cluster, node),
        201,
    )
    .await;
    assert_eq!(added["id"], node);
    start_joining(cluster, node);
    cluster.wait_ready(node).await.unwrap();
}

pub fn start_joining(cluster: &Cluster, node: u64) {
    let join = [("ACCORD_JOIN".to_owned(), "true".to_owned())];
    cluster
        .start_program(node, cluster.binary(), &join)
        .unwrap();
}

pub async fn remove(api: &Api, node: u64) -> Value {
    change(api, "DELETE", &format!("/nodes/{node}"), Value::Null, 202).await
}

pub async fn overview(api: &Api) -> Value {
    api.get("/api/cluster").await.unwrap().json().unwrap()
}

/// Returns one field of each node.
fn column(overview: &Value, field: &str) -> Value {
    let nodes = overview["nodes"].as_array().unwrap();
    nodes.iter().map(|node| node[field].clone()).collect()
}

/// Waits until no move is pending and exactly these nodes are active. Returns the overview.
pub async fn settled(api: &Api, nodes: &[u64]) -> Value {
    let settled = wait_until("a settled cluster", SOON, || async {
        let view = overview(api).await;
        let is_settled = view["moves_pending"] == 0
            && column(&view, "id") == json!(nodes)
            && column(&view, "state") == json!(vec!["active"; nodes.len()]);
        let moves = api.get("/api/cluster/moves").await.unwrap().text();
        let why = format!("{} {} {moves}", view["nodes"], view["problems"]);
        is_settled.then_some(view).ok_or(why)
    });
    settled.await.unwrap()
}

async fn exit_code(cluster: &Cluster, node: u64) -> Option<i32> {
    let ended = cluster.wait_ended(node, Instant::now(), SOON).await;
    ended.unwrap().status.code()
}

async fn logged(cluster: &Cluster, node: u64, text: &str) {
    let found = wait_until(text, SOON, || async {
        let log = cluster.log(node);
        log.contains(text).then_some(()).ok_or(log)
    });
    found.await.unwrap();
}
