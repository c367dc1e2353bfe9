//! The parts of a rejoin that `accord serve` performs itself (docs/adr/0052).

use std::error::Error;

use accord_raft::OldData;
use accord_raft::OpenError;
use accord_raft::RejoinOptions;
use accord_raft::Rejoined;
use accord_raft::StartError;

use super::RejoinError;
use super::check_peers;
use super::consult;
use super::find_others;
use super::read_holdings;
use crate::cli::probe::Probe;
use crate::config::Config;
use crate::config::node::NodeConfig;

/// The number of old stores at which a node stops setting more aside by itself. Each is as large as the node's data,
/// and a disk that damages a third one needs an operator.
const SET_ASIDE_MAX: usize = 2;

/// Carries out a rejoin that was requested, or that a kill has interrupted. Must run before the store is opened.
pub fn before_start(config: &Config, own: &NodeConfig) -> Result<(), OpenError> {
    let (dir, cluster) = (&own.data_dir, &config.cluster);
    let rejoined = match accord_raft::finish_rejoin(dir, cluster, own.id)? {
        Some(rejoined) => Some(rejoined),
        None => accord_raft::rejoin_if_requested(dir, cluster, own.id)?,
    };
    if let Some(rejoined) = rejoined {
        log(&rejoined);
    }
    for old in accord_raft::list_set_aside(dir) {
        tracing::warn!(
            "{} holds an old store of this node. Delete it once the cluster is healthy",
            old.display()
        );
    }
    Ok(())
}

/// Replaces a store with which the node could not start, if `accord rejoin` would. Returns whether it has done so.
///
/// # Errors
/// The reason why the rejoin was refused.
pub async fn after_failed_start(
    error: &StartError,
    config: &Config,
    own: &NodeConfig,
) -> Result<bool, Box<dyn Error>> {
    let (node, dir) = (own.id, &own.data_dir);
    let is_empty = match error {
        StartError::Storage(OpenError::Damaged { .. }) => false,
        // A peer has reported another disk of this node, and the store has recorded that.
        StartError::OutOfDate(_) if accord_raft::is_empty_store(dir, &config.cluster, node)? => {
            true
        }
        _ => return Ok(false),
    };
    if config.nodes.len() == 1 {
        return Err(RejoinError::NoneListed { node }.into());
    }
    let old = accord_raft::list_set_aside(dir);
    if !is_empty && old.len() >= SET_ASIDE_MAX {
        let old: Vec<_> = old.iter().map(|path| path.display().to_string()).collect();
        let old = old.join(" and ");
        return Err(RejoinError::TooManyOld { old }.into());
    }
    let holdings = match is_empty {
        true => None,
        false => read_holdings(config, own, false)?,
    };
    let probe = Probe::new(config);
    if let Some(silent) = check_peers(config, own, &probe, holdings).await? {
        tracing::warn!("cannot check whether node {silent} has this node's data");
    }
    require_intact_majority(config, own, &probe).await?;
    tracing::warn!(cause = %error, "cluster.auto_rejoin replaces this node's store");
    log(&accord_raft::rejoin(&RejoinOptions {
        cluster: config.cluster.clone(),
        node,
        data_dir: dir.clone(),
        delete: is_empty,
    })?);
    Ok(true)
}

/// The same fault may have struck several nodes, and be curable, such as a missing mount. A rejoin is final.
async fn require_intact_majority(
    config: &Config,
    own: &NodeConfig,
    probe: &Probe,
) -> Result<(), RejoinError> {
    let others = find_others(config, own, probe).await?;
    let nodes = others.len() + 1;
    let with_data = consult::with_data(probe, others).await;
    let intact = with_data.len();
    let is_majority = intact + 1 == nodes || 2 * intact > nodes;
    let Some(asked) = with_data.first().filter(|_| is_majority) else {
        return Err(RejoinError::NoMajority { intact, nodes });
    };
    let checked = consult::check_stoppable(probe, asked, own.id).await;
    checked.map_err(RejoinError::Needed)
}

fn log(rejoined: &Rejoined) {
    if let OldData::MovedTo(path) = &rejoined.old {
        tracing::warn!("moved the old store to {}", path.display());
    }
    tracing::info!("created an empty store, with which this node rejoins");
}
