//! `accord-load community`: browser users in many servers.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use accord_jepsen::cli::{Binary, NODES_MAX, SAY, rate, run_episode};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::{Workload, names};
use accord_load::community::figures::Figures;
use accord_load::community::model::Client;
use accord_load::community::{self, Error, Neighbor, Program, Settings, Step, faults, table};
use clap::builder::{PossibleValuesParser, RangedU64ValueParser};
use clap::{Args, ValueEnum};

const ALL: &str = "all";
/// The visits for each post of the community, in a run with faults.
const VISITS_PER_POST: f64 = 0.05;

#[derive(Debug, Args)]
pub struct Community {
    /// Measurements to run
    #[arg(long, value_delimiter = ',', default_value = "community,idle,storm")]
    steps: Vec<Step>,
    /// Add a server that overdoes one thing; several kinds run one after another
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = neighbor_names())]
    neighbor: Vec<String>,
    /// Also measure the community while a backend follows it through a durable subscription
    #[arg(long)]
    subscription: bool,
    /// Restrict the tested program's servers to members, and let this many users join and leave one each second
    #[arg(long, value_name = "RATE", value_parser = rate)]
    visitors: Option<f64>,
    /// Instead of the measurements, run the community for this long in an episode of the fault tests, with visitors
    #[arg(long, value_name = "TIME", value_parser = names::duration)]
    #[arg(conflicts_with_all = ["steps", "neighbor", "subscription", "nodes", "base", "json"])]
    faults: Option<Duration>,
    /// Posts per second of the fault tests' own clients
    #[arg(long, default_value_t = 30.0, value_parser = rate, requires = "faults")]
    checked_rate: f64,
    /// The fault tests' own workloads, with commas between them [default: see jepsen-tests/README.md]
    #[arg(long, value_delimiter = ',', requires = "faults")]
    workload: Vec<Workload>,
    /// A neighbor's load, as a multiple of its share
    #[arg(long, default_value_t = 10, value_parser = up_to(1_000))]
    times: usize,
    /// Number of nodes; with a list such as 3,6, the community's cost is measured for each
    #[arg(long, value_delimiter = ',', default_value = "3", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    nodes: Vec<u64>,
    /// Users in the community
    #[arg(long, default_value_t = 10_000, value_parser = up_to(100_000))]
    users: usize,
    /// Servers in the community
    #[arg(long, default_value_t = 100, value_parser = up_to(10_000))]
    servers: usize,
    /// Posts per second in the whole community; all other activities are proportional to it
    #[arg(long, default_value_t = 20.0, value_parser = rate)]
    rate: f64,
    /// Idle browsers on one node
    #[arg(long, default_value_t = 15_000, value_parser = up_to(100_000))]
    browsers: usize,
    /// Users in the reconnect storm
    #[arg(long, default_value_t = 1_800, value_parser = up_to(100_000))]
    storm_users: usize,
    /// Length of each measured period, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Pause before each measured period, in seconds
    #[arg(long, default_value_t = 45, value_parser = clap::value_parser!(u64).range(0..=600))]
    settle: u64,
    /// Seed of the users' actions
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    binary: Binary,
    /// The client that the users of the tested program have
    #[arg(long, default_value = "current")]
    client: Client,
    /// Another accord, with which the community's cost and the storm are compared
    #[arg(long, value_name = "PROGRAM")]
    base: Option<PathBuf>,
    /// The client that the users of the base have
    #[arg(long, default_value = "released")]
    base_client: Client,
    /// Write all figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

pub async fn perform(options: Community) -> Result<Verdict, String> {
    accord_os::process::raise_open_files();
    let (json, faults, checked_rate) = (options.json.clone(), options.faults, options.checked_rate);
    let workloads = options.workload.clone();
    let settings = options.settings().map_err(|error| error.to_string())?;
    if let Some(time) = faults {
        let load = faults::Load::new(&settings, SAY).await;
        let mut load = load.map_err(|error| error.to_string())?;
        return run_episode(
            &faults::episode(&settings, time, checked_rate, workloads),
            Some(&mut load),
        )
        .await;
    }
    let mut figures = Figures::default();
    let outcome = Box::pin(community::run(&settings, &mut figures, &|line| {
        eprintln!("{line}")
    }))
    .await;
    SAY(&table::render(&figures));
    if let Some(file) = json {
        let text = serde_json::to_string_pretty(&figures).map_err(|error| error.to_string())?;
        std::fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    outcome.map_err(|error| error.to_string())?;
    let subscribed = figures.subscription.iter().map(|run| &run.beside);
    let alone = figures
        .community
        .iter()
        .chain(subscribed)
        .map(|period| &period.seen);
    let mut all = alone
        .chain(&figures.visitors)
        .chain(figures.neighbors.iter().map(|run| &run.beside));
    match all.any(|seen| seen.error_count() + seen.lost_subscriptions > 0) {
        true => Ok(Verdict::Failed),
        false => Ok(Verdict::Passed),
    }
}

pub fn crowd() -> ExitCode {
    match community::crowd::serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("accord-load crowd: {error}");
            ExitCode::from(Verdict::Unknown.exit_code())
        }
    }
}

impl Community {
    fn settings(self) -> Result<Settings, Error> {
        if let Some(base) = self.base.as_ref().filter(|base| !base.is_file()) {
            return Err(format!("--base: there is no program {}", base.display()).into());
        }
        if !self.neighbor.is_empty() && !self.steps.contains(&Step::Community) {
            return Err("--neighbor needs the step community".into());
        }
        if self.subscription && !self.steps.contains(&Step::Community) {
            return Err("--subscription needs the step community".into());
        }
        if self.visitors.is_some() && !self.steps.contains(&Step::Community) {
            return Err("--visitors needs the step community".into());
        }
        if self.users < 2 * self.servers {
            return Err(
                "each server needs at least two users: raise --users, or lower --servers".into(),
            );
        }
        let is_wanted = |kind: &&Neighbor| {
            self.neighbor
                .iter()
                .any(|name| name == ALL || *name == kind.name())
        };
        Ok(Settings {
            neighbors: Neighbor::value_variants()
                .iter()
                .filter(is_wanted)
                .copied()
                .collect(),
            tested: Program {
                binary: self.binary.found()?,
                client: self.client,
                visits_per_second: self
                    .visitors
                    .or(self.faults.map(|_| self.rate * VISITS_PER_POST)),
            },
            base: self.base.map(|binary| Program {
                binary,
                client: self.base_client,
                visits_per_second: None,
            }),
            generator: std::env::current_exe()?,
            steps: self.steps,
            nodes: self.nodes,
            users: self.users,
            servers: self.servers,
            posts_per_second: self.rate,
            has_subscription: self.subscription,
            times: self.times,
            browsers: self.browsers,
            storm_users: self.storm_users,
            time: Duration::from_secs(self.seconds),
            settle: Duration::from_secs(self.settle),
            seed: self.seed,
        })
    }
}

fn neighbor_names() -> PossibleValuesParser {
    let kinds = Neighbor::value_variants()
        .iter()
        .filter_map(Neighbor::to_possible_value);
    PossibleValuesParser::new(kinds.chain([ALL.into()]))
}

fn up_to(most: u64) -> RangedU64ValueParser<usize> {
    (1..=most).into()
}
