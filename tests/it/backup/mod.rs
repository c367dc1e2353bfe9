//! `accord backup` and `accord restore`, with real clusters.

mod creating;
mod damage;
mod features;
mod gaps;
mod interruptions;
mod restoring;
#[cfg(feature = "s3")]
mod s3;
mod timer;
mod unreadable;

use std::path::Path;
use std::process::Output;

use accord_jepsen::{Cluster, ClusterOptions};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::client_commands::{accord, finish, stdout};
use crate::support::options;

/// A folder of backups.
pub struct Backups(pub TempDir);

impl Backups {
    pub fn new() -> Backups {
        Backups(TempDir::new().unwrap())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns `accord backup LINE TARGET`, with the addresses of `cluster`.
    fn command(&self, cluster: &Cluster, line: &str) -> Command {
        let words: Vec<_> = ["backup"].into_iter().chain(line.split(' ')).collect();
        let mut command = accord(cluster, &words);
        command.arg(self.path());
        command
    }

    async fn run(&self, cluster: &Cluster, line: &str) -> Output {
        finish(&mut self.command(cluster, line), "").await
    }

    pub async fn json(&self, cluster: &Cluster, line: &str) -> Value {
        serde_json::from_str(&stdout(self.run(cluster, &format!("{line} --json")).await)).unwrap()
    }

    async fn create(&self, cluster: &Cluster) -> Value {
        self.json(cluster, "create").await
    }

    fn restore(&self, cluster: &Cluster, node: u64, flags: &[&str]) -> Output {
        let arguments = [&[self.path().to_str().unwrap(), "--yes"], flags].concat();
        cluster.run_command(node, "restore", &arguments).unwrap()
    }

    /// Restores a new cluster of so many nodes, and starts it.
    pub async fn restored(&self, nodes: u64, flags: &[&str]) -> Cluster {
        self.restored_as(options(nodes), flags).await
    }

    pub async fn restored_as(&self, options: ClusterOptions, flags: &[&str]) -> Cluster {
        let cluster = unused_cluster_as(options);
        for node in cluster.ids() {
            stdout(self.restore(&cluster, node, flags));
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        cluster
    }
}

fn unused_cluster(nodes: u64) -> Cluster {
    unused_cluster_as(options(nodes))
}

fn unused_cluster_as(options: ClusterOptions) -> Cluster {
    let options = ClusterOptions {
        name: "restored".to_owned(),
        ..options
    };
    Cluster::prepare(options).unwrap()
}

fn time_text(time_ms: u64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(time_ms);
    humantime::format_rfc3339_millis(time).to_string()
}

async fn overview(cluster: &Cluster) -> Value {
    cluster
        .api(1)
        .get("/api/cluster")
        .await
        .unwrap()
        .json()
        .unwrap()
}
