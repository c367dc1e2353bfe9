//! `accord-load channels`: what many channels cost.

use std::path::PathBuf;
use std::time::Duration;

use accord_jepsen::cli::{Binary, NODES_MAX, SAY, environment, new_seed, rate};
use accord_jepsen::run::Verdict;
use accord_jepsen::workload::names;
use accord_load::channels::figures::Figures;
use accord_load::channels::{self, Data, Mode, Settings, Stage, table};
use clap::Args;

/// A message body's greatest length unless the cluster file says otherwise.
const MESSAGE_BYTES_MAX: u64 = 16_384;

#[derive(Debug, Args)]
pub struct Channels {
    /// Number of channels, including those already in the data directory
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    channels: u64,
    /// Number of servers to spread the channels over
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    servers: u64,
    /// Messages per non-empty channel
    #[arg(long, default_value_t = 10)]
    messages: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u64).range(1..=MESSAGE_BYTES_MAX))]
    bytes: u64,
    /// Fraction of the channels that get messages, from 0 to 1
    #[arg(long, default_value_t = 1.0, value_parser = share)]
    share: f64,
    /// Concurrent requests while creating and filling channels
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    at_once: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=NODES_MAX))]
    nodes: u64,
    /// Random seed, for repeating an earlier run [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for the nodes' data, kept after the run [default: a temporary directory]
    #[arg(long)]
    data: Option<PathBuf>,
    /// Remove the --data directory after the run
    #[arg(long, requires = "data", conflicts_with = "prepare_only")]
    remove: bool,
    /// Keep the temporary directory
    #[arg(long, conflicts_with = "data")]
    keep: bool,
    /// Create the channels without measuring
    #[arg(long, requires = "data", conflicts_with = "measure_only")]
    prepare_only: bool,
    /// Measure the existing channels without creating any
    #[arg(long, requires = "data")]
    measure_only: bool,
    /// Comma-separated steps: idle, lists, sockets, wake, saturate, kill, restart, away, rejoin; or all
    #[arg(long, default_value = "all", value_parser = steps)]
    steps: Steps,
    /// How long to wait for all channels to hibernate before each step
    #[arg(long, default_value = "120s", value_parser = names::duration)]
    sleep_within: Duration,
    /// Duration of the idle step
    #[arg(long, default_value = "60s", value_parser = names::duration)]
    idle_time: Duration,
    /// Channels woken per second in the wake step
    #[arg(long, default_value_t = 200.0, value_parser = rate)]
    wake_rate: f64,
    /// Channels that clients create per second while a node returns or joins
    #[arg(long, default_value_t = 20.0, value_parser = rate)]
    creation_rate: f64,
    /// Channels woken per second in the saturate step
    #[arg(long, default_value_t = 2_000.0, value_parser = rate)]
    saturate_rate: f64,
    /// Duration of the wake step and of the saturate step
    #[arg(long, default_value = "30s", value_parser = names::duration)]
    wake_time: Duration,
    /// Number of sockets, each on a different channel
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    sockets: u64,
    /// Channels that get one write per second while a node is killed
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    active: u64,
    /// How long to observe a node that returns after a long outage (away) or with an empty disk (rejoin)
    #[arg(long, default_value = "300s", value_parser = names::duration)]
    return_within: Duration,
    /// At the end, add a node and rebalance, for at most --return-within. With --data, this needs --remove
    #[arg(long, conflicts_with_all = ["keep", "prepare_only"])]
    grow: bool,
    /// Append the results to this file as one JSON line
    #[arg(long)]
    json: Option<PathBuf>,
    /// KEY=VALUE for the nodes' environment; may be repeated
    #[arg(long = "env", value_parser = environment)]
    environment: Vec<(String, String)>,
    #[command(flatten)]
    binary: Binary,
}

/// clap would take a bare list for an argument that may be repeated.
#[derive(Debug, Clone)]
struct Steps(Vec<Stage>);

pub async fn perform(options: Channels) -> Result<Verdict, String> {
    let json = options.json.clone();
    let settings = options.settings()?;
    SAY(&format!("seed {}", settings.seed));
    let ran = Box::pin(channels::run(&settings, SAY)).await;
    let Some(figures) = ran.map_err(|error| error.to_string())? else {
        return Ok(Verdict::Passed);
    };
    for line in table::lines(&figures) {
        SAY(&line);
    }
    if let Some(file) = json {
        let written = figures.append_to(&file);
        written.map_err(|error| error.to_string())?;
        SAY(&format!("added to {}", file.display()));
    }
    Ok(verdict(&figures))
}

/// A measurement has no wrong result, but a channel that never takes a write again is one, and so
/// are an acknowledged message that does not reach its subscriber, and a channel that is in no list.
fn verdict(figures: &Figures) -> Verdict {
    let never = figures.kill.as_ref().map_or(0, |kill| kill.active_never);
    let missing = figures.sockets.as_ref().map_or(0, |sockets| {
        sockets.posts.acknowledged.saturating_sub(sockets.received)
    });
    let unlisted = figures
        .lists
        .as_ref()
        .map_or(0, |lists| lists.missing + lists.repeated);
    match never + missing + unlisted {
        0 => Verdict::Passed,
        _ => Verdict::Failed,
    }
}

impl Channels {
    fn settings(self) -> Result<Settings, String> {
        let mode = match (self.prepare_only, self.measure_only) {
            (true, _) => Mode::PrepareOnly,
            (false, true) => Mode::MeasureOnly,
            (false, false) => Mode::Both,
        };
        let data = match self.data {
            Some(_) if self.grow && !self.remove => {
                return Err(
                    "--grow changes the cluster in --data for good: add --remove".to_owned(),
                );
            }
            Some(directory) => Data::Given {
                directory,
                remove: self.remove,
            },
            None => Data::New { keep: self.keep },
        };
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Ok(Settings {
            channels: self.channels,
            servers: self.servers,
            messages_each: self.messages,
            message_bytes: size(self.bytes),
            share: self.share,
            at_once: size(self.at_once),
            nodes: self.nodes,
            seed: self.seed.unwrap_or_else(new_seed),
            binary: self.binary.found()?,
            environment: self.environment,
            data,
            mode,
            steps: self.steps.0,
            sleep_within: self.sleep_within,
            idle_time: self.idle_time,
            wake_per_s: self.wake_rate,
            saturate_per_s: self.saturate_rate,
            wake_time: self.wake_time,
            creations_per_s: self.creation_rate,
            sockets: self.sockets,
            active: self.active,
            return_within: self.return_within,
            grows: self.grow,
        })
    }
}

fn steps(text: &str) -> Result<Steps, names::UnknownName> {
    names::some_of(text, "step", &Stage::ALL).map(Steps)
}

fn share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("a share is a number from 0 to 1".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        channels: Channels,
    }

    fn parsed(words: &[&str]) -> Result<Channels, String> {
        let words = ["channels", "--binary", "/bin/sh"].iter().chain(words);
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        Ok(cli.channels)
    }

    fn settings(words: &[&str]) -> Settings {
        parsed(words).unwrap().settings().unwrap()
    }

    #[test]
    fn the_defaults_are_those_of_the_library() {
        let ours = settings(&["--seed", "7"]);
        let library = Settings::new(100_000, 7, PathBuf::from("/bin/sh"));
        assert_eq!(format!("{ours:?}"), format!("{library:?}"));
    }

    #[test]
    fn a_data_directory_is_prepared_or_measured() {
        let prepare = settings(&["--data", "/d", "--prepare-only"]);
        assert_eq!(prepare.mode, Mode::PrepareOnly);
        let measure = settings(&[
            "--data",
            "/d",
            "--measure-only",
            "--remove",
            "--steps",
            "kill",
        ]);
        let data = Data::Given {
            directory: PathBuf::from("/d"),
            remove: true,
        };
        assert_eq!((measure.mode, measure.data), (Mode::MeasureOnly, data));
        assert_eq!(measure.steps, [Stage::Kill]);
        for odd in [
            &["--prepare-only"][..],
            &["--measure-only"],
            &["--data", "/d", "--prepare-only", "--measure-only"],
            &["--data", "/d", "--keep"],
            &["--remove"],
            &["--share", "1.1"],
            &["--steps", "sleep"],
            &["--nodes", "1"],
        ] {
            assert!(parsed(odd).is_err(), "{odd:?}");
        }
    }
}
