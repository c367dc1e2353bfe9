//! The audit log: a line of JSON for each act of administration and each refusal.
//!
//! Invariants: a line holds no token, no query and no message; nobody waits for one to be written; strangers can
//! fill neither the disk nor the queue in which the acts of administrators wait.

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

/// Refusals that are written in a second, and at once; the others are only counted.
const REFUSALS_PER_SECOND: u32 = 20;
const REFUSALS_BURST: u32 = 500;
/// The statuses of refusals.
pub const REFUSALS: [u16; 3] = [401, 403, 429];

/// See the module.
pub struct Audit {
    has_file: bool,
    /// Where nobody can show who they are there is little to say, unless a file asks for it.
    is_on: bool,
    /// By [`REFUSALS`], so that one who is too fast does not hide one who tries tokens.
    buckets: Mutex<[Bucket; 3]>,
    pub refused: [Counter; 3],
    skipped: Counter,
}

/// What happened.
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
    pub made: Option<&'a Made>,
}

/// What an act made, where its path does not say. A handler puts it into the extensions of its answer.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Made {
    Id(uuid::Uuid),
    Allow(Vec<Right>),
}

#[derive(Serialize)]
struct Line<'a> {
    target: &'static str,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

impl Audit {
    /// Without a file the lines go among those of the node's log.
    pub fn start(file: Option<&Path>, has_credentials: bool) -> io::Result<Audit> {
        if let Some(path) = file.map(Path::to_owned) {
            open(&path)?;
            // Opened for each batch, so that the file can be rotated without a signal.
            let write = move |bytes: &[u8]| open(&path).map_or(0, |file| lines::write(file, bytes));
            let tell = |lost| {
                tracing::warn!(
                    lost,
                    "lines of the audit log have been lost since the start"
                )
            };
            std::thread::Builder::new()
                .name("audit".into())
                .spawn(move || AUDIT_LINES.write_by(write, tell))?;
        }
        let bucket = |_| Bucket::new(REFUSALS_PER_SECOND, REFUSALS_BURST, Instant::now());
        Ok(Audit {
            has_file: file.is_some(),
            is_on: file.is_some() || has_credentials,
            buckets: Mutex::new(REFUSALS.map(bucket)),
            refused: Default::default(),
            skipped: Counter::default(),
        })
    }

    pub fn write(&self, event: &Event<'_>) {
        let refusal = REFUSALS.iter().position(|status| *status == event.status);
        if let Some(kind) = refusal {
            self.refused[kind].one();
        }
        if !self.is_on {
            return;
        }
        if refusal.is_some_and(|kind| !lock(&self.buckets)[kind].allows(Instant::now())) {
            return self.skipped.one();
        }
        let line = serde_json::to_vec(&Line {
            target: "accord::audit",
            event,
        })
        .expect("an audit event has a JSON form");
        match self.has_file {
            true => AUDIT_LINES.push(&[&line[..], b"\n"].concat()),
            false => logging::say(&String::from_utf8_lossy(&line)),
        }
    }

    /// Lines that were left out, or that the file did not take.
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
