//! `accord-load inbox`: an inbox and a search of a server, over many hibernating channels.

use std::time::Duration;

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::inbox::{self, Settings};
use clap::Args;

#[derive(Debug, Args)]
pub struct Inbox {
    /// The number of channels in the user's inbox
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    channels: u32,
    /// The number of channels in the searched server
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    search_channels: u32,
    /// The number of messages in each of those
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    messages: u32,
    /// How long one kind of request is repeated in each of three rounds
    #[arg(long, default_value = "3s", value_parser = names::duration)]
    period: Duration,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Inbox) -> Result<Verdict, String> {
    let settings = Settings {
        channels: options.channels as usize,
        search_channels: options.search_channels as usize,
        messages: options.messages as usize,
        period: options.period,
        binary: options.binary.found()?,
    };
    let measured = Box::pin(inbox::run(&settings, SAY)).await;
    measured.map_err(|error| error.to_string())
}
