//! Adds a node and rebalances: the rate of the moves, the nodes' memory, and the latency that clients see.

use std::time::Duration;

use accord_jepsen::run::Say;
use accord_jepsen::{Rng, Standing};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::absence::{BEFORE, Clients};
use super::bench::Bench;
use super::catalogue::Catalogue;
use super::figures::Growth;
use super::picks::Picks;
use super::{BenchError, Settings};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Overview {
    moves_pending: u64,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    replicas: u64,
}

pub async fn grow(
    bench: &Bench,
    catalogue: &Catalogue,
    settings: &Settings,
    picks: &mut Picks,
    rng: &mut Rng,
    say: Say<'_>,
) -> Result<Growth, BenchError> {
    let load = Clients::start(catalogue, bench.clients(), settings, picks, rng)?;
    tokio::time::sleep_until(Instant::now() + BEFORE).await;
    let before = load.stop().await;

    let load = Clients::start(catalogue, bench.clients(), settings, picks, rng)?;
    let (cluster, node) = (bench.cluster(), settings.nodes + 1);
    let (api, peer) = (cluster.api_addr(node), cluster.peer_addr(node));
    request(bench, "/nodes", json!({ "api": api, "peer": peer })).await?;
    cluster.set_standing(node, Standing::Joining);
    cluster.update_config(node)?;
    let join_time = bench.start_node(node).await?;
    cluster.set_standing(node, Standing::Member);

    let (started, mut resident_bytes_max) = (Instant::now(), 0);
    let mut reported_at = started;
    request(bench, "/rebalance", json!({})).await?;
    let view = loop {
        tokio::time::sleep_until(Instant::now() + POLL_INTERVAL).await;
        let resident = bench.resident_bytes()?.into_iter();
        resident_bytes_max = resident.fold(resident_bytes_max, u64::max);
        let view = overview(bench).await?;
        if view.moves_pending == 0 || started.elapsed() >= settings.return_within {
            break view;
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            reported_at = Instant::now();
            say(&format!("{} moves are pending", view.moves_pending));
        }
    };
    Ok(Growth {
        join_seconds: join_time.as_secs_f64(),
        seconds: started.elapsed().as_secs_f64(),
        pending: view.moves_pending,
        replicas: view.nodes.iter().map(|node| node.replicas).collect(),
        resident_bytes_max,
        before,
        beside: load.stop().await,
    })
}

async fn overview(bench: &Bench) -> Result<Overview, BenchError> {
    let response = bench.api(1).get("/api/cluster").await;
    let overview = response.and_then(|response| response.json());
    overview.map_err(|error| BenchError::request("GET /api/cluster", &error))
}

async fn request(bench: &Bench, path: &str, body: Value) -> Result<(), BenchError> {
    let target = format!("/api/cluster{path}");
    match bench.api(1).retrying().post_json(&target, &body, &[]).await {
        Ok(response) if response.status < 300 => Ok(()),
        Ok(response) => Err(BenchError::request(&target, &response.text())),
        Err(error) => Err(BenchError::request(&target, &error)),
    }
}
