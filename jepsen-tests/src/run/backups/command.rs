//! Runs the product's backup commands, and parses their output.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::time::timeout;

use super::{COMMAND_WITHIN, folder};
use crate::cluster::Cluster;
use crate::history::backups::{Gaps, Source};

/// The output of `accord backup list`.
#[derive(Debug, Default, Deserialize)]
pub struct Listing {
    pub backups: Vec<Backup>,
    pub restorable: Vec<Interval>,
    /// 4c2ba67 does not list these.
    #[serde(default)]
    pub partly_restorable: Vec<PartialInterval>,
}

#[derive(Debug, Deserialize)]
pub struct Backup {
    #[serde(rename = "backup")]
    pub number: u64,
}

/// Unix milliseconds, with both ends included.
#[derive(Debug, Deserialize)]
pub struct Interval {
    pub from: u64,
    pub to: u64,
}

#[derive(Debug, Deserialize)]
pub struct PartialInterval {
    #[serde(flatten)]
    pub interval: Interval,
    #[serde(flatten)]
    pub gaps: Gaps,
}

impl Listing {
    /// Returns the parts that a restore of `source` cannot reach, or `None` for a time that is not offered.
    pub fn gaps(&self, source: Source) -> Option<Gaps> {
        let Source::Time(time) = source else {
            return Some(Gaps::default());
        };
        let has_time = |it: &Interval| (it.from..=it.to).contains(&time.unix_ms);
        if self.restorable.iter().any(has_time) {
            return Some(Gaps::default());
        }
        let mut partial = self.partly_restorable.iter();
        Some(partial.rfind(|it| has_time(&it.interval))?.gaps.clone())
    }
}

/// Returns the backup's number. Kills the command after `within`.
pub async fn create(
    cluster: &Cluster,
    urls: &str,
    retries: &str,
    within: Duration,
) -> Result<u64, String> {
    let mut command = backup(cluster, "create");
    command.args(["--urls", urls, "--timeout", retries]);
    let created: Backup = parse(&run(command, within).await?)?;
    Ok(created.number)
}

pub async fn verify(cluster: &Cluster) -> Result<(), String> {
    run(backup(cluster, "verify"), COMMAND_WITHIN)
        .await
        .map(drop)
}

pub async fn list(cluster: &Cluster) -> Result<Listing, String> {
    parse(&run(backup(cluster, "list"), COMMAND_WITHIN).await?)
}

/// Restores one node of `cluster`, which has not started yet.
pub async fn restore(
    cluster: &Cluster,
    node: u64,
    backups: &Path,
    source: Source,
    gaps: &Gaps,
) -> Result<(), String> {
    let mut command = Command::from(cluster.client_command());
    command.arg("restore").arg(backups).arg("--yes");
    command.arg("--config").arg(cluster.config_path(node));
    command.args(["--node", &node.to_string()]);
    match source {
        Source::Backup(number) => command.args(["--backup", &number.to_string()]),
        Source::Time(time) => command.args(["--at", &rfc3339(time.unix_ms)]),
    };
    command.args((*gaps != Gaps::default()).then_some("--nearest-earlier"));
    run(command, COMMAND_WITHIN).await.map(drop)
}

fn backup(cluster: &Cluster, subcommand: &str) -> Command {
    let mut command = Command::from(cluster.client_command());
    command.args(["backup", subcommand, "--json"]);
    command.arg(folder(cluster));
    command
}

/// Returns the standard output of a command that succeeds.
async fn run(mut command: Command, within: Duration) -> Result<Vec<u8>, String> {
    let output = timeout(within, command.kill_on_drop(true).output()).await;
    let output = output.map_err(|_| format!("killed after {within:?}"))?;
    let output = output.map_err(|error| error.to_string())?;
    match output.status.success() {
        true => Ok(output.stdout),
        false => {
            let message = String::from_utf8_lossy(&output.stderr);
            Err(format!("{}: {}", output.status, message.trim()))
        }
    }
}

fn parse<T: DeserializeOwned>(output: &[u8]) -> Result<T, String> {
    serde_json::from_slice(output)
        .map_err(|error| format!("{error} in {:?}", String::from_utf8_lossy(output)))
}

fn rfc3339(unix_ms: u64) -> String {
    let time = std::time::UNIX_EPOCH + Duration::from_millis(unix_ms);
    humantime::format_rfc3339_millis(time).to_string()
}
