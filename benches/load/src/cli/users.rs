//! `accord-load users`: one socket for many channels, beside one socket for one.

use accord_jepsen::cli::{Binary, SAY};
use accord_jepsen::run::Verdict;
use accord_load::users::{self, Crowd};
use clap::Args;

#[derive(Debug, Args)]
pub struct Users {
    /// Number of users, each with one socket; rounded up to a multiple of --members
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    users: u32,
    /// Channels per user
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    channels: u16,
    /// Users per channel
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(20..=100_000))]
    members: u32,
    #[command(flatten)]
    binary: Binary,
}

pub async fn perform(options: Users) -> Result<Verdict, String> {
    accord_os::process::raise_open_files();
    let binary = options.binary.found()?;
    for (route, joins) in [
        ("…/connect", None),
        ("/api/connect", Some(options.channels.into())),
    ] {
        let crowd = Crowd {
            users: options.users.next_multiple_of(options.members) as usize,
            members: options.members as usize,
            joins,
            binary: binary.clone(),
        };
        let others = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        // It lasts as long as the program: a runtime cannot be dropped inside another.
        let others = Box::leak(Box::new(others.map_err(|error| error.to_string())?));
        let costs = Box::pin(users::run(&crowd, others.handle())).await;
        let costs = costs.map_err(|error| error.to_string())?;
        SAY(&format!(
            "{route}, {} users with {} of the channels each: {} bytes a user, {:.1} µs a delivery\n  all reconnect in \
             {:.1?}; one who stays gets {} frames of presence, and acks after p50 {:.1} ms, at most {:.1} (before: \
             {:.1}, {:.1})",
            crowd.users,
            joins.unwrap_or(1),
            costs.bytes_per_user,
            costs.us_per_delivery,
            costs.reconnect,
            costs.notices,
            costs.storm.p50_ms,
            costs.storm.max_ms,
            costs.calm.p50_ms,
            costs.calm.max_ms,
        ));
    }
    Ok(Verdict::Passed)
}
