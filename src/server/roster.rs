//! This node's place in the roster: the checks of its configuration at startup, and draining.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Controller;
use accord_raft::Next;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::NodeState;
use accord_raft::ReadError;
use accord_raft::Roster;
use accord_raft::StartError;
use accord_raft::changed;
use tokio::sync::watch;

use super::ServeError;
use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::config::source::LoadedConfig;
use crate::ops::app::App;

/// Checks that the configuration suffices to join a cluster, or to bootstrap one if the node has no data.
pub fn check_start(config: &Config, own: &NodeConfig, join: bool) -> Result<(), ServeError> {
    let has_data = || accord_raft::check_data_dir(&own.data_dir, &config.cluster, own.id);
    if join && config.nodes.len() == 1 && !has_data().map_err(StartError::from)? {
        return Err(ServeError::NoMemberToJoin(own.id));
    }
    let (replication, nodes) = (config.replication.unwrap_or(1), config.nodes.len());
    if replication > nodes && !join && !has_data().map_err(StartError::from)? {
        return Err(ServeError::TooFewNodes { replication, nodes });
    }
    Ok(())
}

/// Logs how the configuration differs from the roster, as soon as it does.
pub struct ReportDifferences {
    node: Node,
    loaded: Arc<LoadedConfig>,
    roster: watch::Receiver<Arc<Roster>>,
    was_ready: bool,
}

impl ReportDifferences {
    pub fn new(node: &Node, loaded: &Arc<LoadedConfig>) -> ReportDifferences {
        ReportDifferences {
            node: node.clone(),
            loaded: Arc::clone(loaded),
            roster: node.roster(),
            was_ready: false,
        }
    }
}

impl Controller for ReportDifferences {
    const NAME: &'static str = "roster-differences";

    async fn step(&mut self) -> Result<Next, ReadError> {
        // The roster on disk may be outdated until the node is ready.
        self.was_ready = self.was_ready || self.node.ready().is_ok();
        if !self.was_ready {
            return Ok(Next::At(self.node.next_beat()));
        }
        let differences = differences(&self.loaded.config, &self.roster.borrow_and_update());
        if differences.is_empty() {
            return Ok(Next::Event);
        }
        for difference in differences {
            tracing::warn!("{difference} (docs/operate/nodes.md)");
        }
        Ok(Next::Never)
    }

    async fn event(&mut self) {
        changed(&mut self.roster).await;
    }
}

/// Closes this node's sockets and event streams within `time` whenever it begins to drain or to leave.
pub struct Drain {
    app: Arc<App>,
    time: Duration,
    roster: watch::Receiver<Arc<Roster>>,
    is_draining: bool,
}

impl Drain {
    pub fn new(app: &Arc<App>, time: Duration) -> Drain {
        Drain {
            app: Arc::clone(app),
            time,
            roster: app.node.roster(),
            is_draining: false,
        }
    }
}

impl Controller for Drain {
    const NAME: &'static str = "drain";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let app = &self.app;
        let drains = |roster: &Roster| roster.state(app.node.id()).is_some_and(NodeState::drains);
        if drains(&self.roster.borrow_and_update()) == self.is_draining {
            return Ok(Next::Event);
        }
        if !self.is_draining {
            self.is_draining = true;
            tracing::info!(sockets = app.sockets.taken(), "draining");
            tokio::select! {
                () = app.close_signals.close_gradually(self.time) => return Ok(Next::Event),
                // The sender lives as long as `app.node`.
                _ = self.roster.wait_for(|roster| !drains(roster)) => {}
            }
        }
        self.is_draining = false;
        app.close_signals.reset();
        tracing::info!("no longer draining");
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        changed(&mut self.roster).await;
    }
}

fn differences(config: &Config, roster: &Roster) -> Vec<String> {
    let mut listed: Vec<NodeId> = config.nodes.iter().map(|node| node.id).collect();
    listed.sort_unstable();
    let members = roster.nodes(|_| true);
    let mut differences = Vec::new();
    if listed != members {
        differences.push(format!(
            "the configuration lists {}, but the cluster has {}; the cluster's list applies",
            accord_raft::nodes_named(&listed),
            accord_raft::nodes_named(&members),
        ));
    }
    if let Some(replication) = config.replication
        && u32::try_from(replication) != Ok(roster.replication)
        && roster.is_managed
    {
        differences.push(format!(
            "cluster.replication is {replication} in the configuration, but {} in the cluster; change it with \
             `accord cluster replication`",
            roster.replication,
        ));
    }
    differences
}
