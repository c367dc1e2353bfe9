//! This node's place in the roster: the checks of its configuration at startup, and draining.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::NodeId;
use accord_raft::NodeState;
use accord_raft::Roster;
use accord_raft::StartError;

use super::ServeError;
use crate::config::Config;
use crate::config::node::NodeConfig;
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
pub async fn report_differences(app: &App, config: &Config) {
    let mut changes = app.node.roster();
    // The roster on disk may be outdated until the node is ready.
    while app.node.ready().is_err() {
        tokio::time::sleep_until(app.node.next_beat()).await;
    }
    let differs = |roster: &Arc<Roster>| !differences(config, roster).is_empty();
    let Ok(roster) = changes.wait_for(differs).await else {
        return;
    };
    for difference in differences(config, &roster) {
        tracing::warn!("{difference} (docs/operate/nodes.md)");
    }
}

/// Closes this node's sockets and event streams within `time` whenever it begins to drain or to leave.
pub async fn drain_when_asked(app: &App, time: Duration) -> Infallible {
    let mut changes = app.node.roster();
    let drains = |roster: &Roster| roster.state(app.node.id()).is_some_and(NodeState::drains);
    loop {
        // The sender lives as long as `app.node`.
        let _ = changes.wait_for(|roster| drains(roster)).await;
        tracing::info!(sockets = app.sockets.taken(), "draining");
        let closing = async {
            app.close_signals.close_gradually(time).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = closing => {}
            _ = changes.wait_for(|roster| !drains(roster)) => {}
        }
        app.close_signals.reset();
        tracing::info!("no longer draining");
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
