//! Decides when a node whose empty store the cluster refuses restarts in order to rejoin (docs/adr/0052).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use accord_raft::Controller;
use accord_raft::EmptyDisk;
use accord_raft::Next;
use accord_raft::Node;
use accord_raft::ReadError;
use accord_raft::RejoinStep;
use tokio::sync::Notify;

use crate::config::source::LoadedConfig;

/// Notifies `requested` once the data directory records a request to rejoin: from `accord rejoin`, or because of
/// `cluster.auto_rejoin`. It never does so on a node that has data.
pub struct RequestRejoin {
    node: Node,
    dir: PathBuf,
    is_automatic: bool,
    requested: Arc<Notify>,
    /// The state at the previous step.
    seen: Option<EmptyDisk>,
    logged: Option<EmptyDisk>,
    has_failed: bool,
}

impl RequestRejoin {
    pub fn new(node: &Node, loaded: &LoadedConfig, requested: &Arc<Notify>) -> RequestRejoin {
        RequestRejoin {
            node: node.clone(),
            dir: loaded.own.data_dir.clone(),
            // An empty disk finds its peers only through the file.
            is_automatic: loaded.config.auto_rejoin && loaded.config.nodes.len() > 1,
            requested: Arc::clone(requested),
            seen: None,
            logged: None,
            has_failed: false,
        }
    }
}

impl Controller for RequestRejoin {
    const NAME: &'static str = "empty-disk";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (has_data, disk) = (self.node.has_data(), self.node.empty_disk());
        let wanted = disk.as_ref().map(|disk| match disk {
            EmptyDisk::MayRejoin if self.is_automatic => RejoinStep::Requested,
            _ => RejoinStep::Refused,
        });
        // The first refusals arrive one by one, so explain only a delay that has lasted a beat.
        let before = std::mem::replace(&mut self.seen, disk);
        if self.is_automatic && before != self.logged && before == self.seen {
            before.iter().for_each(explain_delay);
            self.logged = before;
        }
        match record(self.dir.clone(), wanted).await {
            Ok(_) if has_data => return Ok(Next::Never),
            Ok(Some(RejoinStep::Requested)) => {
                self.requested.notify_one();
                return Ok(Next::Never);
            }
            Ok(_) => {}
            Err(_) if self.has_failed => {}
            Err(error) => {
                self.has_failed = true;
                tracing::error!(%error, "cannot record the state of the rejoin in the data directory");
            }
        }
        Ok(Next::At(self.node.next_beat()))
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
    accord_raft::blocking(record).await?
}

fn explain_delay(disk: &EmptyDisk) {
    match disk {
        EmptyDisk::MayRejoin => {}
        EmptyDisk::Unconfirmed(nodes) => tracing::warn!(
            "cluster.auto_rejoin waits for {}: a majority must have kept its data and have no link to another \
             process of this node, and every channel needs a majority of complete replicas elsewhere. If this node's \
             disk is not mounted, mount it and restart the node. If a majority of the disks is lost, see \"Recovering from quorum loss\" in \
             docs/operate/recovery.md",
            accord_raft::nodes_named(nodes)
        ),
        EmptyDisk::AlreadyRejoined => tracing::warn!(
            "cluster.auto_rejoin does not repeat a rejoin that the other nodes have refused: check this machine's clock, \
             and that no other process runs as this node"
        ),
    }
}
