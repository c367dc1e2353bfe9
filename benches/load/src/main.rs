//! `accord-load`: measurements that start, kill and restart clusters of their own.
//!
//! Exit codes: 0 measured, 1 a check failed, 2 nothing was measured or the command line is wrong.

mod cli {
    pub mod agents;
    pub mod channels;
    pub mod community;
    pub mod gap;
    pub mod inbox;
    pub mod links;
    pub mod retention;
    pub mod scrub;
    pub mod subscriptions;
    pub mod timers;
    pub mod users;
}

use std::process::ExitCode;

use accord_jepsen::cli::execute;
use accord_jepsen::run::Verdict;
use clap::Parser;

use cli::agents::Agents;
use cli::channels::Channels;
use cli::community::Community;
use cli::gap::Gap;
use cli::inbox::Inbox;
use cli::links::{Distance, Overload};
use cli::retention::Retention;
use cli::scrub::Scrub;
use cli::subscriptions::Subscriptions;
use cli::timers::Timers;
use cli::users::Users;

/// Runs load scenarios on temporary Accord clusters; use `accord bench` for throughput and latency
#[derive(Debug, Parser)]
#[command(name = "accord-load", version)]
enum Command {
    /// Measure workers' jobs: the delay of a claim, many streamed answers, and many waiting jobs
    Agents(Agents),
    /// Measure how long channels are unavailable for writes after losing their leader
    Gap(Gap),
    /// Measure the cost of many channels: creation, hibernation, waking, sockets and node failure
    Channels(Box<Channels>),
    /// Measure a community of browser users: its cost, a busy neighbor, idle browsers and a reconnect storm
    Community(Box<Community>),
    /// Run a part of the users of `community`, which starts this command
    #[command(hide = true)]
    Crowd,
    /// Measure an inbox and a search of a server, both over many hibernating channels
    Inbox(Inbox),
    /// Measure latency, throughput and failover with network delay between the nodes
    Distance(Distance),
    /// Measure overload, catch-up and a slow node on links of limited bandwidth
    Overload(Overload),
    /// Measure disk and memory use under retention at full load, and the catch-up of a follower that was down
    Retention(Retention),
    /// Measure clients' latency beside a scrub, the transfer of a repair, and a scrub of idle channels
    Scrub(Scrub),
    /// Measure a durable subscription to many hibernating channels, at rest and while it catches up
    Subscriptions(Subscriptions),
    /// Measure the delay of scheduled messages in many hibernating channels
    Timers(Timers),
    /// Measure the cost of connected users, with one channel per socket and with many
    Users(Users),
}

fn main() -> ExitCode {
    match Command::parse() {
        // It needs a runtime with a single thread.
        Command::Crowd => cli::community::crowd(),
        command => execute("accord-load", perform(command)),
    }
}

async fn perform(command: Command) -> Result<Verdict, String> {
    match command {
        Command::Agents(agents) => cli::agents::perform(agents).await,
        Command::Gap(gap) => cli::gap::perform(gap).await,
        Command::Channels(channels) => cli::channels::perform(*channels).await,
        Command::Community(community) => cli::community::perform(*community).await,
        Command::Crowd => unreachable!("`main` runs this command itself"),
        Command::Inbox(inbox) => cli::inbox::perform(inbox).await,
        Command::Distance(distance) => cli::links::distance(distance).await,
        Command::Overload(overload) => cli::links::overload(overload).await,
        Command::Retention(retention) => cli::retention::perform(retention).await,
        Command::Scrub(scrub) => cli::scrub::perform(scrub).await,
        Command::Subscriptions(options) => cli::subscriptions::perform(options).await,
        Command::Timers(timers) => cli::timers::perform(timers).await,
        Command::Users(users) => cli::users::perform(users).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound() {
        Command::command().debug_assert();
    }
}
