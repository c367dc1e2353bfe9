//! Asks the other nodes whether they have what a node is about to give up: nobody may be led to set the only
//! copy aside.

use std::time::Duration;

use accord_raft::Holding;
use serde::Deserialize;
use tokio::time::Instant;

use crate::cli::probe::Probe;
use crate::config::node::NodeConfig;

/// Channels that are asked for, the newest ones: one request each. Data of another cluster, or data that the
/// others have yet to get, shows in any of them.
pub const ASKED_MAX: usize = 1_000;
/// A node opens its data within about two seconds of its start.
const STARTING_LOOKS: usize = 20;
const STARTING_PAUSE: Duration = Duration::from_millis(200);
/// How long other nodes may take to notice that a node has died silently.
const DEATH_NOTICED_WITHIN: Duration = Duration::from_secs(5);
/// Channels that are named; the others are counted.
const NAMED_MAX: usize = 10;

/// What the others said.
#[derive(Debug, PartialEq, Eq)]
pub enum Coverage {
    /// They have all that was asked for.
    Held,
    /// All were asked, and none of them has this.
    Lacking(String),
    /// These could not be asked, and those that could do not have everything.
    Unknown(Vec<u64>),
}

/// Part of `/api/cluster`.
#[derive(Deserialize)]
struct Overview {
    cluster: String,
    node: u64,
    nodes: Vec<NodeView>,
    directory: Directory,
}

#[derive(Deserialize)]
struct NodeView {
    id: u64,
    up: bool,
}

#[derive(Deserialize)]
struct Directory {
    applied: u64,
}

/// Part of `/api/cluster/channels/{id}`.
#[derive(Deserialize)]
struct ChannelView {
    head: u64,
}

/// Returns a node that has a live link to `node`, if one keeps reporting that.
pub async fn connected_to(
    probe: &Probe,
    others: &[&NodeConfig],
    cluster: &str,
    node: u64,
) -> Option<u64> {
    let deadline = Instant::now() + DEATH_NOTICED_WITHIN;
    loop {
        let asked = others.iter().map(|other| overview(probe, other));
        let overviews = futures_util::future::join_all(asked).await;
        let witness = overviews.into_iter().flatten().find(|overview| {
            overview.cluster == cluster && overview.nodes.iter().any(|it| it.id == node && it.up)
        })?;
        if Instant::now() >= deadline {
            return Some(witness.node);
        }
        accord_raft::pause(STARTING_PAUSE).await;
    }
}

async fn overview(probe: &Probe, node: &NodeConfig) -> Option<Overview> {
    let (_, body) = probe.get(node, "/api/cluster").await.ok()?;
    serde_json::from_slice(&body).ok()
}

/// Asks `others` one after the other for all that this node holds, as far as that can be read.
pub async fn ask(probe: &Probe, others: &[&NodeConfig], holdings: Vec<Holding>) -> Coverage {
    let mut missing = holdings;
    let (mut silent, mut empty) = (Vec::new(), 0);
    for node in others {
        match has_data(probe, node).await {
            None => silent.push(node.id),
            Some(false) => empty += 1,
            Some(true) => match lacking(probe, node, &missing).await {
                Some(lacking) => missing = lacking,
                None => silent.push(node.id),
            },
        }
    }
    let any_node_has_data = silent.len() + empty < others.len();
    if missing.is_empty() && any_node_has_data {
        Coverage::Held
    } else if !silent.is_empty() {
        Coverage::Unknown(silent)
    } else if missing.is_empty() {
        Coverage::Lacking("anything at all".to_owned())
    } else {
        Coverage::Lacking(named(&missing))
    }
}

/// Whether a node has a copy of the cluster's directory; `None` if it does not answer. One that was started a
/// moment ago has yet to open it.
#[expect(
    clippy::disallowed_methods,
    reason = "nobody tells when another node has opened its data"
)]
async fn has_data(probe: &Probe, node: &NodeConfig) -> Option<bool> {
    for _ in 0..STARTING_LOOKS {
        if overview(probe, node).await?.directory.applied > 0 {
            return Some(true);
        }
        tokio::time::sleep(STARTING_PAUSE).await;
    }
    Some(false)
}

/// What a node does not have of this; `None` if it gives no answer.
async fn lacking(probe: &Probe, node: &NodeConfig, wanted: &[Holding]) -> Option<Vec<Holding>> {
    let mut lacking = Vec::new();
    for holding in wanted {
        let path = format!("/api/cluster/channels/{}", holding.channel);
        let (status, body) = probe.get(node, &path).await.ok()?;
        let has_all = match status {
            200 => serde_json::from_slice::<ChannelView>(&body).ok()?.head >= holding.head,
            404 => false,
            _ => return None,
        };
        if !has_all {
            lacking.push(holding.clone());
        }
    }
    Some(lacking)
}

fn named(missing: &[Holding]) -> String {
    let names: Vec<_> = missing
        .iter()
        .take(NAMED_MAX)
        .map(|held| format!("{:?}", held.name))
        .collect();
    let more = missing.len() - names.len();
    match more {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
