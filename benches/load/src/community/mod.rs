//! `accord-load community`: measures a cluster under the load of browser users (benches/README.md).
//!
//! `steps` has the measurements. Each starts a `deployment`, `populate`s it with a `layout`, and commands a `group` of
//! processes. Each process is a `crowd` of `browser`s, which run the `model` user. `habits` and `neighbor` decide what
//! the users do, and `visitors` come and go. Their `tally` becomes the `figures` and the `table`. `faults` runs the
//! same `residents` in a cluster of the fault tests.

mod backend;
mod browser;
pub mod crowd;
mod deployment;
pub mod faults;
pub mod figures;
mod group;
mod habits;
mod layout;
pub mod model;
mod neighbor;
mod populate;
mod residents;
mod site;
mod steps;
mod subscriber;
pub mod table;
pub mod tally;
mod text;
mod visitors;
mod webhook;

use std::path::PathBuf;
use std::time::Duration;

use accord_jepsen::run::Say;
use tokio::time::{Instant, sleep_until};

use figures::Figures;
use model::Client;
pub use neighbor::Neighbor;
use steps::Run;

pub type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Step {
    /// The community's cost, and its latencies beside each neighbor
    Community,
    /// A newcomer's connect time on a node that is full of idle browsers
    Idle,
    /// The time for many users with 30 private channels each to reconnect
    Storm,
}

/// An `accord` program, and the client that its users have.
#[derive(Debug, Clone)]
pub struct Program {
    pub binary: PathBuf,
    pub client: Client,
    /// If set, the servers are for members only, and visitors join and leave them.
    pub visits_per_second: Option<f64>,
}

#[derive(Debug, Clone)]
pub struct Settings {
    pub tested: Program,
    pub base: Option<Program>,
    /// The program `accord-load`, which runs the users.
    pub generator: PathBuf,
    pub steps: Vec<Step>,
    /// The sizes of the cluster. All but the first measure only the community's cost.
    pub nodes: Vec<u64>,
    pub users: usize,
    pub servers: usize,
    pub posts_per_second: f64,
    pub neighbors: Vec<Neighbor>,
    pub has_subscription: bool,
    /// A neighbor's load, as a multiple of its share.
    pub times: usize,
    pub browsers: usize,
    pub storm_users: usize,
    /// The length of a measured period.
    pub time: Duration,
    /// The pause before it.
    pub settle: Duration,
    pub seed: u64,
}

/// Adds each result to `figures` when it is complete, so that a failure keeps the earlier ones.
pub async fn run(settings: &Settings, figures: &mut Figures, say: Say<'_>) -> Result<(), Error> {
    let (&nodes, further_sizes) = settings
        .nodes
        .split_first()
        .ok_or("no cluster size is given")?;
    figures.seed = settings.seed;
    let start = |program, nodes| Box::pin(Run::start(settings, program, nodes, say));
    if settings.steps.contains(&Step::Community) {
        if let Some(base) = &settings.base {
            start(base, nodes).await?.community(false, figures).await?;
            figures.base_community = figures.community.pop();
        }
        let run = start(&settings.tested, nodes).await?;
        run.community(true, figures).await?;
        for nodes in further_sizes {
            let run = start(&settings.tested, *nodes).await?;
            run.community(false, figures).await?;
        }
    }
    if settings.steps.contains(&Step::Idle) {
        figures.idle = Some(start(&settings.tested, nodes).await?.idle().await?);
    }
    if settings.steps.contains(&Step::Storm) {
        figures.storm = Some(start(&settings.tested, nodes).await?.storm().await?);
        if let Some(base) = &settings.base {
            figures.base_storm = Some(start(base, nodes).await?.storm().await?);
        }
    }
    Ok(())
}

async fn pause(length: Duration) {
    sleep_until(Instant::now() + length).await;
}
