//! `accord bench`: measures a cluster's throughput, latency and resource use through its sockets.
//!
//! Every message carries its sender, its number and its scheduled time. Each socket uses them to check that no
//! message is missing, duplicated or reordered, and that all receivers saw the same order. If a check fails, the
//! results are invalid and the exit status is 1.
//!
//! `cases` defines the workloads, and `rounds` runs them against a `cluster`. `load` generates one workload with
//! `worker` threads, which own the sockets (`connection`). `figures` and `table` report the results.
//! `changes` has the cases for edits, reactions, streams and search.

mod affinity;
mod cases;
mod changes;
mod checks;
mod cluster;
mod connection;
mod disk;
mod figures;
mod keyed;
mod load;
mod plan;
pub mod product;
mod progress;
mod receive;
mod rounds;
mod stamp;
pub(crate) mod table;
mod tally;
#[cfg(test)]
mod tests;
mod usage;
mod wire;
mod worker;
mod workload;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;

use cases::Case;
use product::Product;
use progress::Progress;
use rounds::Bench;
use workload::BODY_BYTES;
use workload::BODY_BYTES_MAX;
use workload::BODY_BYTES_MIN;
use workload::Pace;

/// The estimated time to start and stop a temporary cluster, for the progress bar.
const CLUSTER_ESTIMATE: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Cases to run, by name or letter [default: all that the cluster can run]
    ///
    /// Unless noted, a case warms up for 2 s and measures for 10 s.
    /// A closed-loop sender waits for each acknowledgement before it sends the next message.
    ///
    /// single-sender (a)       1 channel, 1 closed-loop sender: commit latency
    /// many-senders (b)        1 channel, 64 closed-loop senders that all receive
    /// chat (c)                20 channels of 50 users, 5 messages/s per channel, 30 s
    /// large-channel (d)       1 channel, 1,000 receivers, 10 messages/s, 15 s
    /// many-channels (e)       100 channels with 1 closed-loop sender each
    /// pipelined-writes (f)    1 channel, 4 publish-only senders with 64 in flight each
    /// pipelined-channels (g)  100 channels, each with 1 publish-only sender and 8 in flight
    /// busy-channel (h)        1 channel, 64 receivers, 4 senders, 200 messages/s in total
    /// noisy-neighbor (i)      20 channels at 1 message/s, 30 s alone and 30 s with pipelined-writes
    /// small-channel (j)       1 channel, 6 receivers, 500 messages/s: delivery latency across nodes
    /// leader-kill (k)         kills the leader 10 times at 1,000 messages/s (not with --urls)
    /// saturated-fanout (l)    1 channel, 1,000 receivers, 1 sender with 64 in flight
    /// chat-node-kill (m)      chat, while a node that leads channels is killed 3 times (not with --urls)
    /// changes (n)             posts, edits, reactions and appends, each as in pipelined-writes for 5 s
    /// edited-page (o)         reads 100 edited messages and 100 unedited ones, 5 s
    /// finished-stream (p)     reads a message of 10,000 appends and a post of that size, 5 s
    /// search (q)              scans 16 MiB of text; post latency alone and beside the search, 5 s each
    /// keyed-writes (r)        pipelined-writes with nonces, after 5 s of warm-up, so that old ones expire
    #[arg(value_name = "CASE", verbatim_doc_comment, value_parser = cases::parse)]
    cases: Vec<char>,
    /// Comma-separated nodes of a running cluster, as http://HOST:PORT [default: start a temporary cluster]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    urls: Vec<String>,
    /// Process ids of those nodes, for reporting their CPU time and memory
    #[arg(long, value_name = "PID", value_delimiter = ',', requires = "urls")]
    pids: Vec<u32>,
    /// Number of rounds, each on a new temporary cluster unless --urls is given; cases that kill nodes run once
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Seconds to measure [default: depends on the case]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    /// Messages in flight per closed-loop sender [default: depends on the case]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    window: Option<u32>,
    /// Message size in bytes
    #[arg(long, value_name = "COUNT", default_value_t = BODY_BYTES, value_parser = body_bytes)]
    bytes: usize,
    /// Threads that generate load [default: 1; for fixed-rate cases 1 per 500 sockets, up to the number of cores]
    #[arg(long, value_name = "COUNT", value_parser = threads)]
    threads: Option<usize>,
    /// Directory for the temporary cluster's data, on the disk that you want to measure
    #[arg(long, value_name = "DIR", conflicts_with = "urls")]
    data_dir: Option<PathBuf>,
    /// Use TLS for the temporary cluster's client and peer connections
    #[arg(long, conflicts_with = "urls")]
    tls: bool,
    /// Append the results to this file: one JSON line per case and round, and a summary
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The reason why a benchmark produced no valid results.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("{0} is not a node's address: http://HOST:PORT")]
    Url(String),
    #[error("leader-kill and chat-node-kill kill nodes, so they cannot run with --urls")]
    NotOwn,
    #[error("{0} cannot run: {1}")]
    Unsupported(&'static str, String),
    #[error("cannot find six consecutive free ports")]
    Ports,
    #[error("cannot create {path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Layout(Box<dyn std::error::Error>),
    #[error("cannot set up TLS: {0}")]
    Tls(io::Error),
    #[error("cannot start a node: {0}")]
    Start(io::Error),
    #[error("timed out waiting for node {node} {what}; its log:\n{lines}")]
    Node {
        node: u64,
        what: &'static str,
        lines: String,
    },
    #[error("the nodes did not connect to each other")]
    NotWhole,
    #[error("the channel has no leader")]
    NoLeader,
    #[error("POST {path} to {node} failed: {why}")]
    Request {
        node: String,
        path: String,
        why: String,
    },
    #[error("cannot generate load: {0}")]
    Load(io::Error),
    #[error("cannot write {path}: {source}")]
    Json { path: PathBuf, source: io::Error },
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
    #[error("interrupted")]
    Interrupted,
    #[error("checks failed: {0}")]
    Checks(String),
}

/// Runs the benchmark and prints the results.
pub async fn run(options: Options, product: &'static dyn Product) -> Result<(), BenchError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(BenchError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(BenchError::Signals)?;
    // Each user is an open file, and a thousand of them are more than the usual limit.
    accord_os::process::raise_open_files();
    tokio::select! {
        result = measure(&options, product) => result,
        _ = terminate.recv() => Err(BenchError::Interrupted),
        _ = interrupt.recv() => Err(BenchError::Interrupted),
    }
}

async fn measure(options: &Options, product: &'static dyn Product) -> Result<(), BenchError> {
    let cases = chosen(options);
    if !options.urls.is_empty() && cases.iter().any(Case::kills) {
        return Err(BenchError::NotOwn);
    }
    if !options.urls.is_empty() {
        progress::note("the benchmark data stays in that cluster, in servers named \"bench\"");
    }
    let mut bench = Bench::new(options, product, Progress::new(estimate(&cases, options)));
    for round in 1..=options.rounds {
        bench.round(round, &cases).await?;
    }
    bench.finish()
}

/// Returns the selected cases with the options applied.
fn chosen(options: &Options) -> Vec<Case> {
    let mut cases = cases::named(&options.cases, options.urls.is_empty());
    for case in &mut cases {
        let load = case.loads();
        load.body_bytes = options.bytes;
        if let Some(seconds) = options.seconds {
            load.measured = Duration::from_secs(seconds);
        }
        for crew in &mut load.crews {
            if let (Pace::Closed { window }, Some(asked)) = (&mut crew.pace, options.window) {
                *window = asked;
            }
        }
    }
    cases
}

fn estimate(cases: &[Case], options: &Options) -> Duration {
    let rounds = |case: &Case| if case.kills() { 1 } else { options.rounds };
    let loads: Duration = cases
        .iter()
        .map(|case| case.estimate() * rounds(case))
        .sum();
    match options.urls.is_empty() {
        true => loads + CLUSTER_ESTIMATE * options.rounds,
        false => loads,
    }
}

fn body_bytes(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok();
    let bytes = bytes.filter(|bytes| (BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| format!("from {BODY_BYTES_MIN} to {BODY_BYTES_MAX}"))
}

fn threads(text: &str) -> Result<usize, String> {
    const THREADS_MAX: usize = 64;
    let threads = text.parse().ok();
    let threads = threads.filter(|threads| (1..=THREADS_MAX).contains(threads));
    threads.ok_or_else(|| format!("from 1 to {THREADS_MAX}"))
}
