//! `accord-jepsen`: the fault-test suite's command line.
//!
//! Exit codes: 0 passed, 1 a promise was broken, 2 nothing was proven or the command line is wrong.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use accord_jepsen::checker;
use accord_jepsen::cli::{
    Binary, NODES_MAX, SAY, environment, execute, new_seed, rate, run_episode,
};
use accord_jepsen::history::jsonl;
use accord_jepsen::nemesis::FaultKind;
use accord_jepsen::operator::{self, Procedure};
use accord_jepsen::report;
use accord_jepsen::run::reshape::{NODES_AFTER_SCRIPT, Reshape};
use accord_jepsen::run::settings::{
    COMMANDS_DEFAULT, DOZE_MS, NETWORKS, Nemesis, RATE_DEFAULT, Settings,
};
use accord_jepsen::run::upgrade::Upgrade;
use accord_jepsen::run::{Verdict, artifacts, campaign, unattended};
use accord_jepsen::workload::{Workload, names};
use accord_jepsen::world::NetworkKind;
use clap::{Args, Parser, Subcommand};

/// The largest cluster of `reshape`. Every node connects to every other, and all share one machine.
const GROWN_NODES_MAX: u64 = 25;
/// In a list of faults, this name stands for all changes of the membership.
const MEMBERSHIP: &str = "membership";

static UNATTENDED_WORKLOADS: LazyLock<String> =
    LazyLock::new(|| names::listed(&unattended::WORKLOADS));
static UNATTENDED_RATE: LazyLock<String> = LazyLock::new(|| unattended::RATE.to_string());

#[derive(Debug, Parser)]
#[command(
    name = "accord-jepsen",
    version,
    about = "Runs real Accord clusters under load and faults, and checks what clients saw"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// One episode
    Run {
        #[command(flatten)]
        options: RunOptions,
        /// Names of faults with commas between them, or all, or none; membership names all changes of the membership
        #[arg(long, default_value = "all", value_parser = nemesis)]
        nemesis: Nemesis,
        /// How long load and faults last
        #[arg(long, default_value = "60s", value_parser = names::duration)]
        time: Duration,
        /// Nodes of the cluster
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
        nodes: u64,
    },
    /// Episodes one after the other, each with a size, a load and faults of its own
    Campaign {
        #[command(flatten)]
        options: RunOptions,
        /// Names of faults with commas between them, or all, or none; membership names all changes of the membership
        #[arg(long, default_value = "all", value_parser = nemesis)]
        nemesis: Nemesis,
        /// How long in all; the last episode ends after it
        #[arg(long, default_value = "1h", value_parser = names::duration)]
        time: Duration,
    },
    /// A rolling upgrade, a rollback, a second upgrade and its finalization, under load
    Upgrade {
        /// The accord to upgrade from
        #[arg(long)]
        old: PathBuf,
        #[command(flatten)]
        binary: Binary,
        /// A shell command that runs a client library meanwhile (jepsen-tests/README.md); may be repeated
        #[arg(long = "client")]
        clients: Vec<String>,
        /// Run the new program with fast_path = false
        #[arg(long)]
        no_fast_path: bool,
        /// Repeats the load of an earlier run; chosen if it is not given
        #[arg(long)]
        seed: Option<u64>,
        /// Nodes of the cluster
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=NODES_MAX))]
        nodes: u64,
    },
    /// Grows, shrinks, replaces and readdresses a cluster under load, starting with one node
    Reshape {
        #[command(flatten)]
        options: RunOptions,
        /// Start with this older accord, and upgrade it first
        #[arg(long)]
        old: Option<PathBuf>,
        /// Grow to this many nodes at the end
        #[arg(long, default_value_t = NODES_AFTER_SCRIPT, value_parser = clap::value_parser!(u64).range(NODES_AFTER_SCRIPT..=GROWN_NODES_MAX))]
        grow_to: u64,
        /// How long the load runs between two steps
        #[arg(long, default_value = "3s", value_parser = names::duration)]
        dwell: Duration,
    },
    /// Flips bits, wipes a disk and kills one of five nodes, and checks that the cluster heals itself
    #[command(
        mut_arg("workload", |it| it.default_value(UNATTENDED_WORKLOADS.as_str())),
        mut_arg("rate", |it| it.default_value(UNATTENDED_RATE.as_str())),
        mut_arg("network", |it| it.default_value("plain"))
    )]
    Unattended {
        #[command(flatten)]
        options: RunOptions,
        /// How long load and faults last; longer if each fault has not occurred by then
        #[arg(long, default_value = "1h", value_parser = names::duration)]
        time: Duration,
    },
    /// Backs up, restores, recovers and changes a cluster with mistakes, and follows the printed advice
    Operator {
        /// The first episode's seed; chosen if it is not given
        #[arg(long)]
        seed: Option<u64>,
        /// How long in all; the last episode ends after it
        #[arg(long, default_value = "60s", value_parser = names::duration)]
        time: Duration,
        /// The rounds of each episode, with commas between them [default: all, in a random order]
        #[arg(long = "procedure", value_delimiter = ',')]
        procedures: Vec<Procedure>,
        /// Where to keep the files of a failed episode
        #[arg(long, default_value = "jepsen-out")]
        out: PathBuf,
        #[command(flatten)]
        binary: Binary,
    },
    /// Check a history that was kept
    Check {
        /// A history.jsonl
        file: PathBuf,
        /// Draw its anomalies into this directory
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// List the faults, and which cannot be injected here and why (starts a cluster to find out)
    Faults {
        #[command(flatten)]
        binary: Binary,
        /// best, namespaces, proxy or plain
        #[arg(long, default_value = "best", value_parser = network)]
        network: NetworkKind,
    },
}

#[derive(Debug, Args)]
struct RunOptions {
    /// Repeats the choices of an earlier run; chosen if it is not given
    #[arg(long)]
    seed: Option<u64>,
    /// Names of workloads with commas between them, or all, which is all but commands, tally and deletions
    #[arg(long, default_value = "all", value_parser = workloads)]
    workload: Workloads,
    /// best, namespaces, proxy or plain
    #[arg(long, default_value = "best", value_parser = network)]
    network: NetworkKind,
    /// Appends per second of all clients together
    #[arg(long, default_value_t = RATE_DEFAULT, value_parser = rate)]
    rate: f64,
    /// Channels of the run [default: as many as the seed chooses]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    channels: Option<u64>,
    /// Commands of the workload of that name
    #[arg(long, default_value_t = COMMANDS_DEFAULT)]
    commands: u64,
    /// Milliseconds after which an idle channel falls asleep [default: the product's]
    #[arg(long)]
    idle_ms: Option<u64>,
    /// TLS towards clients and between nodes, and a token in every request
    #[arg(long)]
    secure: bool,
    /// Take backups during the load, and restore some of them afterward
    #[arg(long)]
    backups: bool,
    /// Keep history, logs and data of what passed, too
    #[arg(long)]
    keep: bool,
    /// Where to keep them
    #[arg(long, default_value = "jepsen-out")]
    out: PathBuf,
    /// KEY=VALUE for the nodes' environment; may be repeated
    #[arg(long = "env", value_parser = environment)]
    environment: Vec<(String, String)>,
    #[command(flatten)]
    binary: Binary,
}

/// clap would take a bare list for an argument that may be repeated.
#[derive(Debug, Clone)]
struct Workloads(Vec<Workload>);

fn main() -> ExitCode {
    execute("accord-jepsen", perform(Cli::parse().command))
}

async fn perform(command: Command) -> Result<Verdict, String> {
    match command {
        Command::Run {
            options,
            nemesis,
            time,
            nodes,
        } => run(options.settings(nemesis, time, nodes)?).await,
        Command::Campaign {
            options,
            nemesis,
            time,
        } => {
            let settings = options.settings(nemesis, time, 3)?;
            let ended = Box::pin(campaign::run(&settings, time, SAY)).await;
            let campaign = ended.map_err(|error| error.to_string())?;
            for line in report::campaign_lines(&campaign.totals) {
                SAY(&line);
            }
            let file = settings.out.join("campaign.json");
            SAY(&format!(
                "campaign {}: {} (figures in {})",
                settings.seed,
                campaign.verdict,
                file.display()
            ));
            Ok(campaign.verdict)
        }
        Command::Upgrade {
            old,
            binary,
            clients,
            no_fast_path,
            seed,
            nodes,
        } => {
            let new = binary.found()?;
            run(Settings {
                nodes,
                nemesis: Nemesis::These(Vec::new()),
                network: NetworkKind::Plain,
                idle_ms: Some(DOZE_MS),
                binary: Some(old),
                upgrade: Some(Upgrade {
                    new,
                    clients,
                    no_fast_path,
                }),
                ..Settings::new(seed.unwrap_or_else(new_seed))
            })
            .await
        }
        Command::Reshape {
            options,
            old,
            grow_to,
            dwell,
        } => {
            run(Settings {
                reshape: Some(Reshape {
                    old,
                    grow_to,
                    dwell,
                }),
                ..options.settings(Nemesis::These(Vec::new()), Duration::ZERO, 1)?
            })
            .await
        }
        Command::Unattended { options, time } => run(options.unattended(time)?).await,
        Command::Operator {
            seed,
            time,
            procedures,
            out,
            binary,
        } => {
            let settings = operator::Settings {
                seed: seed.unwrap_or_else(new_seed),
                time,
                procedures,
                binary: Some(binary.found()?),
                out,
            };
            let ended = Box::pin(operator::run(&settings, SAY)).await;
            let verdict = ended.map_err(|error| error.to_string())?;
            SAY(&format!("operator {}: {verdict}", settings.seed));
            Ok(verdict)
        }
        Command::Check { file, out } => check(&file, out.as_deref()),
        Command::Faults { binary, network } => faults(binary.found()?, network).await,
    }
}

async fn run(settings: Settings) -> Result<Verdict, String> {
    run_episode(&settings, None).await
}

fn check(file: &Path, out: Option<&Path>) -> Result<Verdict, String> {
    let opened = File::open(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let history = jsonl::read(BufReader::new(opened))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    let report = checker::check(&history);
    for line in report::lines(&history, &report) {
        SAY(&line);
    }
    if let Some(directory) = out {
        let drawn = artifacts::draw(directory, &history, &report);
        for picture in drawn.map_err(|error| format!("{}: {error}", directory.display()))? {
            SAY(&format!("drawn: {}", picture.display()));
        }
    }
    let verdict = match (report.is_clean(), report.unchecked.is_empty()) {
        (false, _) => Verdict::Failed,
        (true, true) => Verdict::Passed,
        (true, false) => Verdict::Unknown,
    };
    SAY(&format!("{}: {verdict}", file.display()));
    Ok(verdict)
}

async fn faults(binary: PathBuf, network: NetworkKind) -> Result<Verdict, String> {
    let settings = Settings {
        binary: Some(binary),
        ..Settings::new(0)
    };
    let asked = Box::pin(campaign::cannot_inject(&settings, network)).await;
    let cannot = asked.map_err(|error| error.to_string())?;
    for kind in FaultKind::ALL {
        match cannot.iter().find(|(other, _)| *other == kind) {
            Some((_, why)) => SAY(&format!("{kind}: not here: {why}")),
            None => SAY(&kind.to_string()),
        }
    }
    Ok(Verdict::Passed)
}

impl RunOptions {
    fn unattended(self, time: Duration) -> Result<Settings, String> {
        Ok(Settings {
            is_unattended: true,
            ..self.settings(Nemesis::These(Vec::new()), time, unattended::NODES)?
        })
    }

    fn settings(self, nemesis: Nemesis, time: Duration, nodes: u64) -> Result<Settings, String> {
        Ok(Settings {
            nodes,
            nemesis,
            time,
            workloads: self.workload.0,
            network: self.network,
            rate: self.rate,
            channels_asked: self.channels,
            commands: self.commands,
            idle_ms: self.idle_ms,
            secure: self.secure,
            backups: self.backups,
            keep: self.keep,
            out: self.out,
            binary: Some(self.binary.found()?),
            environment: self.environment,
            ..Settings::new(self.seed.unwrap_or_else(new_seed))
        })
    }
}

fn nemesis(text: &str) -> Result<Nemesis, names::UnknownName> {
    if text == "all" {
        return Ok(Nemesis::All);
    }
    let mut changes = FaultKind::ALL.to_vec();
    changes.retain(|kind| kind.changes_membership());
    let expanded = text.split(',').map(|name| match name.trim() {
        MEMBERSHIP => names::listed(&changes),
        other => other.to_owned(),
    });
    let expanded: Vec<String> = expanded.collect();
    names::some_of(&expanded.join(","), "fault", &FaultKind::ALL).map(Nemesis::These)
}

fn workloads(text: &str) -> Result<Workloads, names::UnknownName> {
    match text {
        "all" => Ok(Workloads(Workload::USUAL.to_vec())),
        _ => names::some_of(text, "workload", &Workload::ALL).map(Workloads),
    }
}

fn network(text: &str) -> Result<NetworkKind, names::UnknownName> {
    let all = NETWORKS.map(|(name, _)| name);
    let name = names::one_of(text, "network", &all)?;
    let found = NETWORKS.iter().find(|(known, _)| *known == name);
    Ok(found.expect("the name was found among these").1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn unknown_names_and_loose_durations_are_refused() {
        let refused = |words: &[&str]| {
            let words = ["accord-jepsen"].iter().chain(words);
            Cli::try_parse_from(words).unwrap_err().to_string()
        };
        assert!(refused(&["run", "--nemesis", "kil"]).contains("kill_leader"));
        assert!(refused(&["run", "--workload", "x"]).contains("conditional"));
        assert!(refused(&["run", "--network", "x"]).contains("namespaces"));
        assert!(refused(&["run", "--time", "60"]).contains("unit"));
        assert!(refused(&["run", "--rate", "0"]).contains("above 0"));
        assert!(refused(&["run", "--nodes", "0"]).contains("1..=7"));
        assert!(refused(&["run", "--env", "x"]).contains("KEY=VALUE"));
    }

    #[test]
    fn membership_names_all_its_changes() {
        let kinds = nemesis("kill,membership,drain").unwrap().kinds();
        assert_eq!(kinds[0], FaultKind::Kill);
        assert_eq!(kinds.iter().filter(|it| it.changes_membership()).count(), 9);
    }

    #[test]
    fn an_unattended_run_has_its_own_defaults() {
        let words = "accord-jepsen unattended --seed 7 --binary /bin/sh".split(' ');
        let Command::Unattended { options, time } = Cli::parse_from(words).command else {
            panic!("it is an unattended run");
        };
        let replay = options.unattended(time).unwrap().replay();
        assert_eq!(replay, "make jepsen-unattended SEED=7 TIME=1h");
    }

    #[test]
    fn a_run_is_what_was_asked_for() {
        let cli = Cli::try_parse_from([
            "accord-jepsen",
            "run",
            "--seed",
            "7",
            "--nemesis",
            "kill,pause",
            "--time",
            "10s",
            "--workload",
            "append",
            "--binary",
            "/bin/sh",
        ]);
        let Command::Run {
            options,
            nemesis,
            time,
            nodes,
        } = cli.unwrap().command
        else {
            panic!("it is a run");
        };
        let settings = options.settings(nemesis, time, nodes).unwrap();
        assert_eq!(settings.seed, 7);
        assert_eq!(
            settings.nemesis,
            Nemesis::These(vec![FaultKind::Kill, FaultKind::Pause])
        );
        assert_eq!(settings.workloads, [Workload::Append]);
        assert_eq!(settings.time, Duration::from_secs(10));
    }
}
