//! A node that others have to bring up, because they no longer keep what it has missed of the
//! directory's log, or because its disk is empty; and what clients of the others notice of that.

use std::sync::Arc;
use std::time::Duration;

use accord_jepsen::Rng;
use accord_jepsen::run::Say;
use accord_jepsen::world::rejoin;
use tokio::time::Instant;

use super::bench::Bench;
use super::catalogue::Catalogue;
use super::figures::{Absence, Beside};
use super::picks::Picks;
use super::prepare::{body, persist, text};
use super::schedule::Load;
use super::wake::{Post, outcomes};
use super::{BenchError, Settings, Stage};
use crate::http::Client;
use crate::percentiles::ms;

/// Made one after the other, so that each is an entry of the directory's log: several times as many as a
/// node keeps when all others have them. Never more than there are, so that a small trial stays small.
const MADE_WHILE_AWAY: u64 = 10_000;
/// How long the load runs while the node is away, for comparison.
pub const BEFORE: Duration = Duration::from_secs(15);
/// Between two looks at how far the node is.
const LOOK_EVERY: Duration = Duration::from_millis(20);
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// Channels that the node has yet to bring back, as its metrics count them.
const RECOVERING: &str = "accord_groups_recovering";

/// `step` says whether the node's disk is empty when it comes back.
pub async fn absence(
    bench: &Bench,
    catalogue: &Catalogue,
    (step, settings): (Stage, &Settings),
    picks: &mut Picks,
    rng: &mut Rng,
    say: Say<'_>,
) -> Result<Absence, BenchError> {
    let node = *rng.pick(&bench.ids());
    bench.cluster().kill(node)?;
    let stay: Vec<Arc<Client>> = bench.others(node);
    let made = match step {
        Stage::Rejoin => {
            let rejoined = rejoin(bench.cluster(), node);
            rejoined.map_err(|error| BenchError::request("accord rejoin", &error))?;
            0
        }
        _ => {
            let count = MADE_WHILE_AWAY.min(catalogue.count());
            make(&stay, catalogue, count).await?;
            count
        }
    };
    say(&format!(
        "{step}: node {node} is away, {made} channels were made since"
    ));

    let load = Clients::start(catalogue, &stay, settings, picks, rng)?;
    tokio::time::sleep_until(Instant::now() + BEFORE).await;
    let before = load.stop().await;
    let load = Clients::start(catalogue, &stay, settings, picks, rng)?;
    let watched = watch(bench, node, settings.return_within, say).await?;
    let beside = load.stop().await;
    let absence = Absence {
        node,
        made,
        directory_ms: watched.directory.map(ms),
        ready_ms: watched.ready.map(ms),
        watched_seconds: watched.time.as_secs_f64(),
        recovered: watched.to_recover.saturating_sub(watched.left),
        to_recover: watched.to_recover,
        before,
        beside,
    };
    say(&format!(
        "{step}: node {node} had the directory after {} and was ready after {}; clients of the others beside: \
         wakings p99 {:.1} ms, longest {:.0} ms",
        describe_time(watched.directory),
        describe_time(watched.ready),
        absence.beside.wakes.latency.p99_ms,
        absence.beside.wakes.latency.max_ms
    ));
    Ok(absence)
}

fn describe_time(time: Option<Duration>) -> String {
    time.map_or("more than was watched".to_owned(), |time| {
        format!("{:.1} s", time.as_secs_f64())
    })
}

async fn make(
    clients: &[Arc<Client>],
    catalogue: &Catalogue,
    count: u64,
) -> Result<(), BenchError> {
    let target = creation(catalogue);
    for number in 0..count {
        let body = format!("{{\"name\":\"made while away {number}\"}}");
        persist(clients, 0, &target, &body, "making a channel").await?;
    }
    Ok(())
}

fn creation(catalogue: &Catalogue) -> String {
    format!("/api/servers/{}/channels", catalogue.server_of(0))
}

/// What was seen of a node since its start.
struct Watched {
    directory: Option<Duration>,
    ready: Option<Duration>,
    time: Duration,
    to_recover: u64,
    left: u64,
}

/// Starts the node and looks at it until it is ready, at most for `within`.
async fn watch(
    bench: &Bench,
    node: u64,
    within: Duration,
    say: Say<'_>,
) -> Result<Watched, BenchError> {
    let api = bench.api(node);
    let other = bench.api(bench.cluster().others(node)[0]).cluster().await;
    let other = other.map_err(|error| BenchError::request("GET /api/cluster", &error))?;
    let started = Instant::now();
    let mut reported_at = started;
    let mut watched = Watched {
        directory: None,
        ready: None,
        time: Duration::ZERO,
        to_recover: 0,
        left: 0,
    };
    bench.cluster().start_node(node)?;
    while watched.ready.is_none() && started.elapsed() < within {
        tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
        // Until it listens there is nothing to see.
        let Ok(view) = api.cluster().await else {
            continue;
        };
        if watched.directory.is_none() && view.directory.applied >= other.directory.applied {
            watched.directory = Some(started.elapsed());
        }
        if let Ok(left) = api.metric(RECOVERING).await {
            watched.left = left as u64;
            watched.to_recover = watched.to_recover.max(watched.left);
        }
        let is_ready = api
            .get("/readyz")
            .await
            .is_ok_and(|answer| answer.status == 200);
        if is_ready && watched.directory.is_some() {
            watched.ready = Some(started.elapsed());
            watched.left = 0;
        }
        if reported_at.elapsed() >= REPORT_EVERY {
            reported_at = Instant::now();
            say(&format!(
                "node {node} has {} channels left to recover",
                watched.left
            ));
        }
    }
    watched.time = started.elapsed();
    Ok(watched)
}

/// Wakes channels and makes new ones, on the nodes that stay.
pub struct Clients {
    creations: Load,
    wakes: Load,
}

impl Clients {
    pub fn start(
        catalogue: &Catalogue,
        stay: &[Arc<Client>],
        settings: &Settings,
        picks: &mut Picks,
        rng: &mut Rng,
    ) -> Result<Self, BenchError> {
        let no_thread = |error| BenchError::io_of("the pacing thread", error);
        let client = move |stay: &[Arc<Client>], number: u64| {
            let place = usize::try_from(number).unwrap_or(0) % stay.len();
            Arc::clone(&stay[place])
        };
        let (target, nodes) = (creation(catalogue), stay.to_vec());
        let creations = Load::start(settings.creations_per_s, move |slot| {
            let post = Post {
                client: client(&nodes, slot.number),
                target: target.clone(),
                body: format!("{{\"name\":\"made beside {}\"}}", slot.number),
            };
            post.send()
        });
        let wished = settings.wake_per_s * settings.return_within.as_secs_f64();
        let chosen = picks.take(wished as u64 + 1).into_iter();
        let targets: Vec<String> = chosen
            .map(|number| catalogue.channel(number).messages())
            .collect();
        let (nodes, body) = (
            stay.to_vec(),
            body("waker", &text(rng, settings.message_bytes)),
        );
        let wakes = Load::start(settings.wake_per_s, move |slot| {
            let place = usize::try_from(slot.number).unwrap_or(0) % targets.len();
            let post = Post {
                client: client(&nodes, slot.number),
                target: targets[place].clone(),
                body: body.clone(),
            };
            post.send()
        });
        Ok(Self {
            creations: creations.map_err(no_thread)?,
            wakes: wakes.map_err(no_thread)?,
        })
    }

    pub async fn stop(self) -> Beside {
        Beside {
            creations: outcomes(&self.creations.stop().await),
            wakes: outcomes(&self.wakes.stop().await),
        }
    }
}
