//! `accord-load retention`: the disk and memory use of a channel with `max_messages` under full load.

use std::path::PathBuf;
use std::time::Duration;

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::retention::{self, Settings};
use clap::Args;

#[derive(Debug, Args)]
pub struct Retention {
    /// How long to write
    #[arg(long, default_value = "600s", value_parser = names::duration)]
    time: Duration,
    /// The number of messages that the channel retains
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    max_messages: u64,
    /// An existing directory for the nodes' data [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Retention) -> Result<Verdict, String> {
    let settings = Settings {
        length: options.time,
        max_messages: options.max_messages,
        data: options.data,
        binary: options.binary.found()?,
    };
    let caught_up = Box::pin(retention::run(&settings, SAY)).await;
    Ok(match caught_up.map_err(|error| error.to_string())? {
        true => Verdict::Passed,
        false => Verdict::Failed,
    })
}
