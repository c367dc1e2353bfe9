//! Decides when a node whose empty store the cluster refuses restarts in order to rejoin (docs/adr/0052).

use std::io;
use std::path::Path;
use std::path::PathBuf;

use accord_raft::EmptyDisk;
use accord_raft::Node;
use accord_raft::RejoinStep;

use crate::config::Config;

/// Returns once the data directory records a request to rejoin: from `accord rejoin`, or because of
/// `cluster.auto_rejoin`. Never returns on a node that has data.
pub async fn rejoin_requested(node: &Node, config: &Config, dir: &Path) {
    // An empty disk finds its peers only through the file.
    let is_automatic = config.auto_rejoin && config.nodes.len() > 1;
    let (mut logged, mut has_failed) = (None, false);
    loop {
        let (has_data, disk) = (node.has_data(), node.empty_disk());
        let wanted = disk.as_ref().map(|disk| match disk {
            EmptyDisk::MayRejoin if is_automatic => RejoinStep::Requested,
            _ => RejoinStep::Refused,
        });
        match record(dir.to_owned(), wanted).await {
            Ok(Some(RejoinStep::Requested)) if !has_data => return,
            Ok(_) if has_data => return std::future::pending().await,
            Ok(_) => {}
            Err(_) if has_failed => {}
            Err(error) => {
                has_failed = true;
                tracing::error!(%error, "cannot record the state of the rejoin in the data directory");
            }
        }
        // The first refusals arrive one by one, so wait a beat before explaining the delay.
        tokio::time::sleep_until(node.next_beat()).await;
        if is_automatic && disk != logged && disk == node.empty_disk() {
            disk.iter().for_each(explain_delay);
            logged = disk;
        }
    }
}

/// Records a step, or that the node is not refused. Returns the step that is then in effect.
async fn record(dir: PathBuf, wanted: Option<RejoinStep>) -> io::Result<Option<RejoinStep>> {
    let record = move || {
        match wanted {
            Some(step) if RejoinStep::read(&dir) < wanted => step.write(&dir)?,
            Some(_) => {}
            None => RejoinStep::Refused.clear(&dir)?,
        }
        Ok(RejoinStep::read(&dir))
    };
    tokio::task::spawn_blocking(record).await?
}

fn explain_delay(disk: &EmptyDisk) {
    match disk {
        EmptyDisk::MayRejoin => {}
        EmptyDisk::Unconfirmed(nodes) => tracing::warn!(
            "cluster.auto_rejoin waits for {}: a majority must have kept its data, and have no link to another \
             process of this node. If a majority of the disks is lost, see \"Recovering from quorum loss\" in \
             docs/operate/recovery.md",
            accord_raft::nodes_named(nodes)
        ),
        EmptyDisk::AlreadyRejoined => tracing::warn!(
            "cluster.auto_rejoin does not repeat a rejoin that the other nodes have refused: check this machine's clock, \
             and that no other process runs as this node"
        ),
    }
}
