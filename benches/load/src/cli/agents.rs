//! `accord-load agents`: the cost of workers' jobs.

use std::time::Duration;

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::agents::{self, Settings};
use clap::Args;

#[derive(Debug, Args)]
pub struct Agents {
    /// The number of commands for a waiting worker; 0 skips this measurement
    #[arg(long, default_value_t = 1_000)]
    commands: usize,
    /// The number of answers that stream at once; 0 skips this measurement
    #[arg(long, default_value_t = 200)]
    answers: usize,
    /// The rate of each answer
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tokens_per_second: u32,
    /// The number of waiting jobs, each in its own channel; 0 skips this measurement
    #[arg(long, default_value_t = 10_000)]
    waiting_jobs: usize,
    /// The length of each answer, and the time for which the waiting jobs are watched
    #[arg(long, default_value = "30s", value_parser = names::duration)]
    period: Duration,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Agents) -> Result<Verdict, String> {
    let settings = Settings {
        commands: options.commands,
        answers: options.answers,
        tokens_per_second: options.tokens_per_second,
        waiting_jobs: options.waiting_jobs,
        period: options.period,
        binary: options.binary.found()?,
    };
    match Box::pin(agents::run(&settings, SAY)).await {
        Ok(true) => Ok(Verdict::Passed),
        Ok(false) => Ok(Verdict::Failed),
        Err(error) => Err(error.to_string()),
    }
}
