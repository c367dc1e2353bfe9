//! `accord-load timers`: how punctual scheduled messages are.

use std::time::Duration;

use accord_jepsen::cli::{Binary, NODES_MAX, SAY, new_seed};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::timers::{self, TimerSettings};
use clap::Args;

#[derive(Debug, Args)]
pub struct Timers {
    /// Number of channels, each with one scheduled message
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    channels: u32,
    /// The period over which the delivery times are spread
    #[arg(long, default_value = "60s", value_parser = names::duration)]
    window: Duration,
    /// The time from the first scheduling request to the first delivery
    #[arg(long, default_value = "120s", value_parser = names::duration)]
    lead: Duration,
    /// Kill and restart all nodes while the channels hibernate
    #[arg(long)]
    restart: bool,
    /// Concurrent requests while creating and reading channels
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    at_once: u16,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    nodes: u64,
    /// Random seed for the delivery times [default: random]
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Timers) -> Result<Verdict, String> {
    let settings = TimerSettings {
        channels: options.channels as usize,
        window: options.window,
        lead: options.lead,
        restart: options.restart,
        at_once: options.at_once.into(),
        nodes: options.nodes,
        seed: options.seed.unwrap_or_else(new_seed),
        binary: Some(options.binary.found()?),
    };
    SAY(&format!("seed {}", settings.seed));
    let measured = Box::pin(timers::run(&settings, SAY)).await;
    let found = measured.map_err(|error| error.to_string())?;
    let late = found.lateness;
    SAY(&format!(
        "{} messages: p50 {:.0} ms, p99 {:.0} ms, latest {:.0} ms late by their timestamps; {} over 2 s; {:.1} ms \
         on average until they were committed; {} missing, {} doubled, {} early; {} channels open before",
        found.channels,
        late.p50_ms,
        late.p99_ms,
        late.max_ms,
        found.over_2_s,
        found.mean_to_commit_ms,
        found.missing,
        found.doubled,
        found.early,
        found.awake_before,
    ));
    Ok(match found.is_right() {
        true => Verdict::Passed,
        false => Verdict::Failed,
    })
}
