//! A run of `accord bench`: round after round of its cases, and what is reported of them.

use std::fs::OpenOptions;
use std::io;
use std::io::Write as _;

use serde::Serialize;

use super::BenchError;
use super::CLUSTER_ESTIMATE;
use super::Options;
use super::cases::Case;
use super::cases::Kind;
use super::changes;
use super::checks::Faults;
use super::cluster;
use super::cluster::Cluster;
use super::disk;
use super::disk::Disk;
use super::figures;
use super::figures::Figures;
use super::figures::Values;
use super::keyed;
use super::load;
use super::load::Means;
use super::load::Outcome;
use super::plan::Channel;
use super::plan::Seating;
use super::product::Product;
use super::progress;
use super::progress::Progress;
use super::table;
use super::workload::Workload;

/// A run and what it has found so far.
pub struct Bench {
    options: Options,
    product: &'static dyn Product,
    progress: Progress,
    all: Vec<Figures>,
    disks: Vec<Disk>,
}

impl Bench {
    pub fn new(options: &Options, product: &'static dyn Product, progress: Progress) -> Bench {
        Bench {
            options: options.clone(),
            product,
            progress,
            all: Vec::new(),
            disks: Vec::new(),
        }
    }

    /// Runs all cases once.
    pub async fn round(&mut self, round: u32, cases: &[Case]) -> Result<(), BenchError> {
        let mut cluster = self.cluster(round).await?;
        for case in cases.iter().filter(|case| round == 1 || !case.kills()) {
            if !self.can_run(case, &cluster).await? {
                continue;
            }
            let rounds = self.options.rounds;
            let what = format!("round {round} of {rounds}, {}: {}", case.name, case.about);
            self.progress.begin(what, case.estimate());
            let (values, faults) = self.case(case, &mut cluster).await?;
            let figures = Figures {
                case: case.letter,
                name: case.name,
                round,
                about: case.about,
                values,
                faults,
            };
            self.report(&figures);
            self.write(&figures)?;
            self.all.push(figures);
        }
        cluster.stop().await;
        Ok(())
    }

    /// Returns whether the cluster has the case's features. It is an error if the user named a case that cannot run.
    async fn can_run(&self, case: &Case, cluster: &Cluster) -> Result<bool, BenchError> {
        if !matches!(case.kind, Kind::Changes(..)) {
            return Ok(true);
        }
        match changes::refusal(cluster).await? {
            None => Ok(true),
            Some(cause) if self.options.cases.is_empty() => {
                self.progress
                    .say(&format!("{} is skipped: {cause}", case.name));
                Ok(false)
            }
            Some(cause) => Err(BenchError::Unsupported(case.name, cause)),
        }
    }

    async fn cluster(&mut self, round: u32) -> Result<Cluster, BenchError> {
        if !self.options.urls.is_empty() {
            return Cluster::running(&self.options.urls, &self.options.pids);
        }
        let what = format!("round {round} of {}, a new cluster", self.options.rounds);
        self.progress.begin(what, CLUSTER_ESTIMATE);
        let dir = self.options.data_dir.clone();
        let dir = dir.unwrap_or_else(std::env::temp_dir);
        let cluster = Cluster::start(self.product, &dir, self.options.tls).await?;
        if let Some(dir) = cluster.data_dir() {
            let disk = disk::measure(dir).map_err(BenchError::Load)?;
            if disk.is_memory {
                let dir = dir.display();
                self.progress.say(&format!(
                    "{dir} is in memory: fsync costs nothing there; choose a disk with --data-dir"
                ));
            }
            self.disks.push(disk);
        }
        Ok(cluster)
    }

    async fn case(
        &self,
        case: &Case,
        cluster: &mut Cluster,
    ) -> Result<(Values, Faults), BenchError> {
        let has_pids = !cluster.pids.is_empty();
        match &case.kind {
            Kind::Load(load) => {
                let channels = cluster.channels(&load.crews).await?;
                let outcome = self.load(cluster, load, channels).await?;
                let seconds = load.measured.as_secs_f64();
                let values = figures::of_load(&outcome, seconds, has_pids);
                if keyed::has_unfilled_window(&load.crews[0], &outcome) {
                    let note = "the warm-up may have been too slow for keys to expire throughout";
                    self.progress.say(note);
                }
                Ok((values, outcome.tally.faults))
            }
            Kind::Beside(load) => {
                // The same channels in both, since it matters how many of the users are on their leader's node.
                let channels = cluster.channels(&load.crews).await?;
                let mut quiet = load.clone();
                quiet.crews.pop();
                let is_quiet = |channel: &&Channel| channel.crew < quiet.crews.len();
                let quiet_channels = channels.iter().filter(is_quiet).cloned().collect();
                let alone = self.load(cluster, &quiet, quiet_channels).await?;
                let beside = self.load(cluster, load, channels).await?;
                let seconds = load.measured.as_secs_f64();
                let mut faults = alone.tally.faults;
                faults += beside.tally.faults;
                Ok((
                    figures::of_beside(&alone, &beside, seconds, has_pids),
                    faults,
                ))
            }
            Kind::Changes(subject, load) => {
                let values = Box::pin(changes::run(*subject, load, cluster)).await?;
                Ok((values, Faults::default()))
            }
            Kind::Kill { load, times } => {
                let mut outcomes = Vec::new();
                let mut faults = Faults::default();
                for _ in 0..*times {
                    let outcome = self.kill(cluster, load).await?;
                    faults += outcome.tally.faults;
                    faults.unacked += u64::from(outcome.kill_to_ack_ms.is_none());
                    outcomes.push(outcome);
                }
                let one_channel = load.crews[0].channels == 1;
                Ok((figures::of_kills(&outcomes, one_channel), faults))
            }
        }
    }

    /// Loads the nodes other than the leader of the first channel, and kills that one meanwhile.
    async fn kill(&self, cluster: &mut Cluster, load: &Workload) -> Result<Outcome, BenchError> {
        let channels = cluster.channels(&load.crews).await?;
        let leader = cluster.leader(&channels[0]).await?;
        let leader = leader.ok_or(BenchError::NoLeader)?;
        let mut nodes = cluster.nodes.clone();
        nodes.remove(leader);
        let pid = cluster.pids[leader];
        let seating = Seating {
            workload: load.clone(),
            channels,
            nodes,
            trust: cluster.trust.clone(),
        };
        let outcome = self.drive(seating, cluster, Some(pid)).await?;
        cluster.restart(leader).await?;
        Ok(outcome)
    }

    /// Loads all nodes. The first user of the first channel is on its leader's node, whatever was made before.
    async fn load(
        &self,
        cluster: &Cluster,
        load: &Workload,
        channels: Vec<Channel>,
    ) -> Result<Outcome, BenchError> {
        let mut nodes = cluster.nodes.clone();
        nodes.rotate_left(cluster.leader(&channels[0]).await?.unwrap_or(0));
        let seating = Seating {
            workload: load.clone(),
            channels,
            nodes,
            trust: cluster.trust.clone(),
        };
        self.drive(seating, cluster, None).await
    }

    /// The load has threads of its own; this one goes on reading the nodes' output.
    async fn drive(
        &self,
        seating: Seating,
        cluster: &Cluster,
        victim: Option<u32>,
    ) -> Result<Outcome, BenchError> {
        let progress = self.progress.clone();
        let means = Means {
            threads: self.options.threads,
            pids: cluster.pids.clone(),
            at_warm: Box::new(move |plan| {
                if let Some(pid) = victim {
                    plan.note_kill();
                    if let Err(error) = cluster::kill(pid) {
                        progress::note(&format!("cannot kill {pid}: {error}"));
                    }
                }
            }),
            show: Box::new(move |part| progress.show(part)),
        };
        let ran = tokio::task::spawn_blocking(move || load::run(seating, means)).await;
        ran.map_err(io::Error::other)
            .and_then(|outcome| outcome)
            .map_err(BenchError::Load)
    }

    fn report(&self, figures: &Figures) {
        let number = |name: &str| figures.values.get(name);
        let mut line = format!("{} (round {})", figures.name, figures.round);
        for (name, what) in HEADLINES {
            if let Some(value) = number(name) {
                line.push_str(&format!("  {what} {}", table::number(value)));
            }
        }
        if figures.faults.total() > 0 {
            line.push_str(&format!(
                "  CHECKS FAILED: {}",
                describe_faults(&figures.faults)
            ));
        }
        self.progress.say(&line);
    }

    fn write<T: Serialize>(&self, value: &T) -> Result<(), BenchError> {
        let Some(path) = &self.options.json else {
            return Ok(());
        };
        let mut line = serde_json::to_string(value).expect("numbers and names have a JSON form");
        line.push('\n');
        let file = OpenOptions::new().create(true).append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.map_err(|source| BenchError::Json {
            path: path.clone(),
            source,
        })
    }

    /// Prints the tables. It is an error if any check failed.
    pub fn finish(&self) -> Result<(), BenchError> {
        let mut faults = Faults::default();
        for figures in &self.all {
            faults += figures.faults;
        }
        let mut values = Values::default();
        if !self.disks.is_empty() {
            let mut p50: Vec<f64> = self.disks.iter().map(|d| d.fdatasync_p50_ms).collect();
            let mut p99: Vec<f64> = self.disks.iter().map(|d| d.fdatasync_p99_ms).collect();
            p50.sort_by(f64::total_cmp);
            p99.sort_by(f64::total_cmp);
            values.put("fdatasync_p50_ms", figures::median(&p50));
            values.put("fdatasync_p99_ms", figures::median(&p99));
        }
        self.progress.clear();
        let mut text = table::render(&self.all);
        if let (Some(p50), Some(p99)) = (
            values.get("fdatasync_p50_ms"),
            values.get("fdatasync_p99_ms"),
        ) {
            let (p50, p99) = (table::number(p50), table::number(p99));
            text.push_str(&format!(
                "fdatasync of 512 bytes before each round: p50 {p50} ms, p99 {p99} ms\n"
            ));
        }
        print(&text);
        self.write(&Summary {
            summary: table::summary(&self.all),
            version: self.product.version(),
            rounds: self.options.rounds,
            bytes: self.options.bytes,
            tls: self.options.tls,
            threads: self.options.threads,
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            disk: values,
            faults,
        })?;
        match faults.total() {
            0 => Ok(()),
            _ => Err(BenchError::Checks(describe_faults(&faults))),
        }
    }
}

/// The last line of JSON of a run.
#[derive(Serialize)]
struct Summary<T> {
    summary: T,
    version: &'static str,
    rounds: u32,
    bytes: usize,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls: bool,
    /// As many as each case needs, if it was not said.
    threads: Option<usize>,
    cores: usize,
    disk: Values,
    faults: Faults,
}

/// What is said of a case as soon as it is over.
const HEADLINES: &[(&str, &str)] = &[
    ("acked_per_s", "acked/s"),
    ("deliveries_per_s", "deliveries/s"),
    ("ack_p50_ms", "ack p50 ms"),
    ("ack_p99_ms", "p99"),
    ("server_us_per_ack", "server µs/ack"),
    ("server_us_per_delivery", "µs/delivery"),
    ("quiet_alone_ack_p99_ms", "quiet alone p99 ms"),
    ("quiet_beside_ack_p99_ms", "beside"),
    ("loud_acked_per_s", "loud acked/s"),
    ("kill_to_ack_ms_median", "kill to next ack ms"),
    ("kill_to_ack_ms_most", "at most"),
    ("delivery_p99_9_ms", "delivery p99.9"),
    ("client_cores", "client cores"),
    ("posts_per_s", "posts/s"),
    ("edits_per_s", "edits/s"),
    ("reactions_per_s", "reactions/s"),
    ("appends_per_s", "appends/s"),
    ("plain_read_p50_ms", "plain read p50 ms"),
    ("changed_read_p50_ms", "changed"),
    ("scanned_per_s", "scanned/s"),
    ("post_alone_p99_ms", "post alone p99 ms"),
    ("post_beside_p99_ms", "beside"),
];

fn describe_faults(faults: &Faults) -> String {
    let value = serde_json::to_value(faults).expect("numbers have a JSON form");
    let fields = value.as_object().into_iter().flatten();
    let fields = fields.filter(|(_, count)| count.as_u64() != Some(0));
    let fields: Vec<String> = fields
        .map(|(name, count)| format!("{name} {count}"))
        .collect();
    fields.join(", ")
}

/// A closed output has no reader to report the error to.
fn print(text: &str) {
    let mut out = io::stdout().lock();
    let _ = write!(out, "{text}");
    let _ = out.flush();
}
