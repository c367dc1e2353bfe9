//! `accord-load distance` and `accord-load overload`: links with a round trip and a bandwidth.

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_jepsen::world::LinkProfile;
use accord_load::links;
use clap::Args;

#[derive(Debug, Args)]
pub struct Distance {
    /// Comma-separated round-trip times between the nodes, in milliseconds
    #[arg(long, default_value = "2,30,150", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=1_000))]
    round_trips: Vec<u64>,
    #[command(flatten)]
    binary: Binary,
}

#[derive(Debug, Args)]
pub struct Overload {
    /// The bandwidth of each link in Mbit/s
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    mbit: u64,
    /// The round-trip time between the nodes in milliseconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    round_trip: u64,
    #[command(flatten)]
    binary: Binary,
}

pub async fn distance(options: Distance) -> Result<Verdict, String> {
    let binary = options.binary.found()?;
    let measured = Box::pin(links::distance::run(&binary, &options.round_trips, SAY)).await;
    measured.map_err(|error| error.to_string())?;
    Ok(Verdict::Passed)
}

pub async fn overload(options: Overload) -> Result<Verdict, String> {
    let binary = options.binary.found()?;
    let profile = LinkProfile::round_trip_ms(options.round_trip).mbit_per_s(options.mbit);
    let measured = Box::pin(links::overload::run(&binary, profile, SAY)).await;
    measured.map_err(|error| error.to_string())?;
    Ok(Verdict::Passed)
}
