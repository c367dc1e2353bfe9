//! Follows RocksDB's compactions in its info log, so that a test damages a file that stays in use.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use accord_jepsen::{ChannelRef, Cluster, wait_until};
use serde_json::Value;

use crate::support::SOON;

const COLUMN_FAMILIES: usize = 3;

/// Waits until each node has rewritten the files of its first flush. No node may have restarted.
///
/// RocksDB rewrites the first file of a column family once, to clear its sequence numbers. That compaction can outlast
/// the scrub, and would replace a damaged file with an intact one.
pub async fn wait_rewritten(cluster: &Cluster, channel: &ChannelRef) {
    for node in cluster.ids() {
        let rewritten = wait_until("the first compactions", SOON, || async {
            let finished = events(cluster.data_dir(node), "compaction_finished").len();
            let started = events(cluster.data_dir(node), "compaction_started");
            let families = BTreeSet::from_iter(started.iter().map(|it| it["cf_name"].as_str()));
            if families.len() == COLUMN_FAMILIES && finished == started.len() {
                return Ok(());
            }
            // The compactions start when a read releases its snapshot.
            let _ = cluster.api(node).channel_hash(&channel.channel).await;
            Err(format!(
                "node {node} has finished {finished} of {started:?}"
            ))
        });
        rewritten.await.unwrap();
    }
}

/// Returns the largest table file of a stopped node. Skips the inputs of compactions, which RocksDB can delete late.
pub fn largest_table(data_dir: &Path) -> PathBuf {
    let started = events(data_dir, "compaction_started");
    let inputs = started.iter().filter_map(|it| it["files_L0"].as_array());
    let name = |number: &Value| format!("{:06}.sst", number.as_u64().unwrap());
    let replaced = Vec::from_iter(inputs.flatten().map(name));
    let files = fs::read_dir(data_dir.join("db")).unwrap();
    files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|it| it == "sst"))
        .filter(|path| !replaced.iter().any(|name| path.ends_with(name)))
        .max_by_key(|path| path.metadata().unwrap().len())
        .unwrap()
}

/// Returns the events of one kind since the node's last start.
fn events(data_dir: &Path, kind: &str) -> Vec<Value> {
    let log = fs::read(data_dir.join("db/LOG")).unwrap();
    String::from_utf8_lossy(&log)
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line.split_once("EVENT_LOG_v1")?.1).ok())
        .filter(|event| event["event"] == kind)
        .collect()
}
