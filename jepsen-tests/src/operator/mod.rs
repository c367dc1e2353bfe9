//! The operator workload: backups, restores, recoveries and membership changes, performed with mistakes.
//!
//! An episode is a series of rounds on one cluster. A round performs one procedure, and then follows the product's
//! advice until the cluster serves. Eras change and data is lost on purpose, so the workload has its own history and
//! checker.

mod advice;
mod backups;
mod checker;
mod clients;
mod history;
mod plan;
mod repair;
mod steps;
mod subscription;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::ValueEnum;

use crate::run::{Say, Verdict, artifacts};
use crate::{ChannelRef, Cluster, ClusterOptions, MoveOptions, Rng, Standing};
use checker::Violation;
use history::{Backup, Event};
pub use plan::Procedure;
use plan::Situation;
use steps::Status;

/// Enough for every node to get a post after each step, and for five nodes to hold different channels.
const CHANNELS: usize = 8;
/// The limit for a command, a start or a stop.
const STEP_WITHIN: Duration = Duration::from_secs(90);

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone)]
pub struct Settings {
    /// The first episode's seed. Later episodes count up from it.
    pub seed: u64,
    /// No further episode begins after this time.
    pub time: Duration,
    /// The rounds of each episode. If empty, all procedures run in a random order.
    pub procedures: Vec<Procedure>,
    pub binary: Option<PathBuf>,
    /// The directory for the files of a failed episode.
    pub out: PathBuf,
}

impl Settings {
    fn replay(&self, seed: u64) -> String {
        let names = self
            .procedures
            .iter()
            .filter_map(ValueEnum::to_possible_value);
        let flags: Vec<_> = names
            .map(|it| format!(" --procedure {}", it.get_name()))
            .collect();
        format!(
            "accord-jepsen operator --seed {seed} --time 1ms{}",
            flags.concat()
        )
    }
}

/// Runs episodes until the time is over or one fails.
pub async fn run(settings: &Settings, say: Say<'_>) -> Result<Verdict, Failure> {
    let (began, mut seed) = (Instant::now(), settings.seed);
    let (mut totals, mut posts) = (BTreeMap::<String, BTreeMap<Status, u64>>::new(), 0);
    loop {
        say(&format!("seed {seed}: {}", settings.replay(seed)));
        let mut rng = Rng::new(seed);
        let procedures = match settings.procedures.is_empty() {
            true => rng.shuffled(Procedure::value_variants()),
            false => settings.procedures.clone(),
        };
        let options = ClusterOptions {
            name: format!("operator-{seed}"),
            spares: procedures.len() as u64,
            moves: Some(MoveOptions {
                moves_per_second: 0,
                drain_ms: 500,
            }),
            binary: settings.binary.clone(),
            ..ClusterOptions::new(if seed.is_multiple_of(2) { 5 } else { 3 })
        };
        let mut operator = Box::pin(Operator::new(options, say)).await?;
        let violations = Box::pin(operator.run_episode(&procedures, rng)).await;
        if !violations.is_empty() {
            for violation in violations {
                operator.note(&format!("BROKEN {violation}"));
            }
            let directory = settings.out.join(format!("operator-{seed}"));
            operator.keep(&directory)?;
            say(&format!(
                "kept in {}\nagain: {}",
                directory.display(),
                settings.replay(seed)
            ));
            return Ok(Verdict::Failed);
        }
        posts += operator
            .history
            .iter()
            .filter(|it| matches!(it, Event::Acknowledged(_)))
            .count();
        for (name, status) in operator.performed {
            *totals.entry(name).or_default().entry(status).or_default() += 1;
        }
        if began.elapsed() >= settings.time {
            break;
        }
        seed = seed.wrapping_add(1);
    }
    for (name, counts) in totals {
        say(&format!("{name}: {counts:?}"));
    }
    say(&format!(
        "seeds {} to {seed}: {posts} acknowledged posts",
        settings.seed
    ));
    Ok(Verdict::Passed)
}

/// The state of an episode.
struct Operator<'a> {
    cluster: Cluster,
    /// A single node for trial restores. It never starts.
    drill: Cluster,
    channels: Vec<ChannelRef>,
    /// The number of posts sent to each channel.
    batches: usize,
    /// The target of new backups.
    target: u64,
    /// All successful backups, including those that were damaged or pruned since.
    backups: Vec<Backup>,
    last_restored: Option<Backup>,
    round: Round,
    worker: subscription::Worker,
    /// The start of the unread part of each node's log.
    log_offsets: BTreeMap<u64, usize>,
    history: Vec<Event>,
    /// The name and result of each step.
    performed: Vec<(String, Status)>,
    transcript: Vec<String>,
    began: Instant,
    say: Say<'a>,
}

/// The operator's memory of the current round, for advice that leaves a choice.
#[derive(Default)]
struct Round {
    /// Whether to abandon a partial restore if the old cluster still serves.
    keeps_data: bool,
    restored: BTreeMap<u64, Backup>,
    /// The node on which `recover` ran.
    source: Option<u64>,
    /// The nodes that were wiped or rejoined.
    emptied: BTreeSet<u64>,
    /// The nodes whose data `rejoin` refused to discard.
    protected: BTreeSet<u64>,
}

impl<'a> Operator<'a> {
    async fn new(options: ClusterOptions, say: Say<'a>) -> Result<Self, Failure> {
        let drill = Cluster::prepare(ClusterOptions {
            binary: options.binary.clone(),
            ..ClusterOptions::new(1)
        })?;
        let cluster = Cluster::start(options).await?;
        let mut operator = Self {
            channels: cluster.api(1).new_channels("operator", CHANNELS).await?,
            cluster,
            drill,
            batches: 0,
            target: 0,
            backups: Vec::new(),
            last_restored: None,
            round: Round::default(),
            worker: subscription::Worker::default(),
            log_offsets: BTreeMap::new(),
            history: Vec::new(),
            performed: Vec::new(),
            transcript: Vec::new(),
            began: Instant::now(),
            say,
        };
        subscription::subscribe(&operator.cluster.api(1)).await?;
        operator.repair().await?;
        Ok(operator)
    }

    /// Stops after the first round with a violation.
    async fn run_episode(&mut self, procedures: &[Procedure], mut rng: Rng) -> Vec<Violation> {
        for procedure in procedures {
            if let Err(failure) = self.run_round(*procedure, Rng::new(rng.next_u64())).await {
                self.history.push(Event::Stuck(failure.to_string()));
            }
            let violations = checker::check(&self.history);
            if !violations.is_empty() {
                return violations;
            }
        }
        Vec::new()
    }

    async fn run_round(&mut self, procedure: Procedure, mut rng: Rng) -> Result<(), Failure> {
        let members = self.cluster.ids();
        self.note(&format!("round: {procedure:?} on nodes {members:?}"));
        self.round = Round {
            keeps_data: rng.below(3) > 0,
            ..Round::default()
        };
        for node in &members {
            self.cluster.set_standing(*node, Standing::Member);
            self.cluster.update_config(*node)?;
            self.skip_log(*node);
        }
        let situation = Situation {
            members,
            spare: self.cluster.ids_in(&[Standing::Spare])[0],
            backups: match procedure.restores() {
                true => self.choose_backups(Rng::new(rng.next_u64())).await?,
                false => Vec::new(),
            },
        };
        for attempt in plan::with_mistakes(&procedure.steps(&situation, &mut rng), &mut rng) {
            self.perform(attempt).await?;
        }
        self.note("following the advice");
        self.repair().await?;
        self.compare_mirror().await;
        // The operator restarts nodes, which would hide a crash.
        let mut nodes = self.cluster.slot_ids().into_iter();
        match nodes.find(|node| self.cluster.log(*node).contains("panicked")) {
            Some(node) => Err(format!("node {node} panicked").into()),
            None => Ok(()),
        }
    }

    fn running(&self) -> Vec<u64> {
        let mut nodes = self.cluster.ids();
        nodes.retain(|node| self.cluster.is_running(*node));
        nodes
    }

    fn note(&mut self, text: &str) {
        let line = format!("{:7.2} s {text}", self.began.elapsed().as_secs_f64());
        (self.say)(&line);
        self.transcript.push(line);
    }

    fn keep(&self, directory: &Path) -> Result<(), Failure> {
        self.cluster.kill_all()?;
        artifacts::keep_nodes(directory, &self.cluster)?;
        fs::write(
            directory.join("steps.txt"),
            self.transcript.join("\n") + "\n",
        )?;
        let events: Result<Vec<_>, _> = self.history.iter().map(serde_json::to_string).collect();
        Ok(fs::write(
            directory.join("events.jsonl"),
            events?.join("\n") + "\n",
        )?)
    }
}
