//! `accord-load subscriptions`: the cost of a durable subscription to many hibernating channels.

use std::time::Duration;

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::subscriptions::{self, Settings};
use clap::Args;

#[derive(Debug, Args)]
pub struct Subscriptions {
    /// The number of channels
    #[arg(long, default_value_t = 100_000)]
    channels: usize,
    /// The number of channels that change before each of the two catch-ups
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    changed: u16,
    /// The length of each period at rest
    #[arg(long, default_value = "60s", value_parser = names::duration)]
    period: Duration,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Subscriptions) -> Result<Verdict, String> {
    let settings = Settings {
        channels: options.channels,
        changed: options.changed.into(),
        period: options.period,
        binary: options.binary.found()?,
    };
    if settings.channels < 2 * settings.changed {
        return Err("--channels must be at least twice --changed".to_owned());
    }
    let measured = Box::pin(subscriptions::run(&settings, SAY)).await;
    measured
        .map(|()| Verdict::Passed)
        .map_err(|error| error.to_string())
}
