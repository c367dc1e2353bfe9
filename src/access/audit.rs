//! The audit log: one line of JSON for each administrative action and each denied request.
//!
//! Invariants:
//! - A line never contains a token, a query string or message text.
//! - Requests never wait for a line to be written.
//! - Denials are rate-limited, so untrusted clients cannot fill the disk or crowd administrative actions out
//!   of the queue.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Mutex;

use accord_raft::lock;
use serde::Serialize;
use tokio::time::Instant;

use super::rates::Bucket;
use crate::config::rights::Right;
use crate::telemetry::counters::Counter;
use crate::telemetry::logging;
use crate::telemetry::logging::AUDIT_LINES;
use crate::telemetry::logging::lines;

/// The rate limit on logged denials, per status code. Denials above it are only counted.
const REFUSALS_PER_SECOND: u32 = 20;
const REFUSALS_BURST: u32 = 500;
/// The HTTP status codes of denied requests.
pub const REFUSAL_STATUSES: [u16; 3] = [401, 403, 429];

/// A handle to the audit log.
pub struct Audit {
    has_file: bool,
    /// False if the cluster has no credentials and no audit file, because events would then identify no user.
    is_on: bool,
    /// One rate limiter per status in [`REFUSAL_STATUSES`], so that a flood of 429s cannot hide an attacker who
    /// guesses tokens.
    buckets: Mutex<[Bucket; 3]>,
    pub refused: [Counter; 3],
    skipped: Counter,
}

/// An entry in the audit log.
#[derive(Debug, Serialize)]
pub struct Event<'a> {
    pub timestamp: u64,
    pub node: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_key: Option<&'a str>,
    pub address: IpAddr,
    pub action: &'a str,
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'a str>,
    #[serde(flatten)]
    pub made: Option<&'a ActionDetails>,
}

/// Details of an action that its path does not show: the new id, or the values that it set. Handlers add this
/// to the response extensions.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ActionDetails {
    Id(uuid::Uuid),
    Allow(Vec<Right>),
    Added { id: u64, api: String, peer: String },
    Replicas(u32),
    DryRun(bool),
}

#[derive(Serialize)]
struct Line<'a> {
    target: &'static str,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

impl Audit {
    /// Starts the audit log. Without a `file`, entries go to the node's log.
    pub fn start(file: Option<&Path>, has_credentials: bool) -> io::Result<Audit> {
        if let Some(path) = file.map(Path::to_owned) {
            open(&path)?;
            // Reopen the file for each batch, so that it can be rotated without a signal.
            let write = move |bytes: &[u8]| open(&path).map_or(0, |file| lines::write(file, bytes));
            let report_lost =
                |lost| tracing::warn!(lost, "audit log lines have been lost since startup");
            std::thread::Builder::new()
                .name("audit".into())
                .spawn(move || AUDIT_LINES.run_writer(write, report_lost))?;
        }
        let bucket = |_| Bucket::new(REFUSALS_PER_SECOND, REFUSALS_BURST, Instant::now());
        Ok(Audit {
            has_file: file.is_some(),
            is_on: file.is_some() || has_credentials,
            buckets: Mutex::new(REFUSAL_STATUSES.map(bucket)),
            refused: Default::default(),
            skipped: Counter::default(),
        })
    }

    pub fn write(&self, event: &Event<'_>) {
        let refusal = REFUSAL_STATUSES
            .iter()
            .position(|status| *status == event.status);
        if let Some(kind) = refusal {
            self.refused[kind].one();
        }
        if !self.is_on {
            return;
        }
        if refusal.is_some_and(|kind| !lock(&self.buckets)[kind].try_acquire(Instant::now())) {
            return self.skipped.one();
        }
        let line = serde_json::to_vec(&Line {
            target: "accord::audit",
            event,
        })
        .expect("an audit event serializes to JSON");
        match self.has_file {
            true => AUDIT_LINES.push(&[&line[..], b"\n"].concat()),
            false => logging::write_line(&String::from_utf8_lossy(&line)),
        }
    }

    /// Returns the number of lines that were dropped or could not be written.
    pub fn lost(&self) -> u64 {
        self.skipped.get() + AUDIT_LINES.lost()
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}
