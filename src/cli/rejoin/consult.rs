//! Checks that the other nodes have the data that a rejoining node is about to give up, so that an operator
//! never discards the only copy.

use std::time::Duration;

use accord_raft::StoredChannel;
use accord_raft::machine::Pos;
use serde::Deserialize;
use tokio::time::Instant;

use crate::cli::members::Contact;
use crate::cli::members::overview;
use crate::cli::probe::Probe;

/// The number of channels sampled, newest first, with one request each. Any of them reveals data from another
/// cluster, or data that has not been replicated yet.
pub const SAMPLE_MAX: usize = 1_000;
/// The number of polls of a starting node, which opens its store within about two seconds.
const STARTUP_POLLS: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time that peers may need to detect a silent crash.
const FAILURE_DETECTION_MAX: Duration = Duration::from_secs(5);
/// The time for a result of the safety check, which may read a million channels.
const CHECK_MAX: Duration = Duration::from_secs(600);
/// The maximum number of channels listed by name. The rest are only counted.
const NAMED_MAX: usize = 10;

/// The result of checking the other nodes for this node's data.
#[derive(Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The other nodes have all the data that was checked.
    Held,
    /// All nodes responded, and none has the described data.
    Lacking(String),
    /// These nodes did not respond, and the others do not have all the data.
    Unknown(Vec<u64>),
}

/// The relevant fields of `/api/cluster/channels/{id}`.
#[derive(Deserialize)]
struct ChannelView {
    head: u64,
    /// Older versions do not report this.
    pos: Option<String>,
}

impl ChannelView {
    fn covers(&self, head: Pos) -> bool {
        match self.pos.as_deref().and_then(|pos| pos.parse::<Pos>().ok()) {
            Some(pos) => pos >= head,
            None => self.head >= head.seq,
        }
    }
}

/// Returns a node that still reports a live link to `node` after the failure detection time, if there is one.
pub async fn connected_to(
    probe: &Probe,
    others: &[Contact],
    cluster: &str,
    node: u64,
) -> Option<u64> {
    let deadline = Instant::now() + FAILURE_DETECTION_MAX;
    loop {
        let requests = others.iter().map(|other| overview(probe, other));
        let overviews = futures_util::future::join_all(requests).await;
        let witness = overviews.into_iter().flatten().find(|overview| {
            overview.cluster == cluster && overview.nodes.iter().any(|it| it.id == node && it.up)
        })?;
        if Instant::now() >= deadline {
            return Some(witness.node);
        }
        accord_raft::pause(POLL_INTERVAL).await;
    }
}

/// Returns those of `nodes` that respond, and have a replica of the directory.
pub async fn with_data(probe: &Probe, nodes: Vec<Contact>) -> Vec<Contact> {
    let requests = nodes.iter().map(|node| overview(probe, node));
    let overviews = futures_util::future::join_all(requests).await;
    let viewed = nodes.into_iter().zip(overviews);
    viewed
        .filter_map(|(node, overview)| (overview?.directory.applied > 0).then_some(node))
        .collect()
}

/// Runs the safety check for `node` on another node, until it passes or the time is up.
///
/// # Errors
/// The last reason why it has not passed.
pub async fn check_stoppable(probe: &Probe, asked: &Contact, node: u64) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Problem {
        detail: String,
        groups: Option<u64>,
    }
    let (path, began) = (format!("/stoppable?node={node}"), Instant::now());
    loop {
        let problem = match probe.get_slow(&asked.api, &path).await {
            // An older version has no such route.
            Ok((200 | 404, _)) => return Ok(()),
            Ok((_, body)) => serde_json::from_slice::<Problem>(&body).ok(),
            Err(_) => None,
        };
        let problem = problem.ok_or_else(|| format!("Node {} does not respond.", asked.id))?;
        let limit = problem.groups.map_or(CHECK_MAX, |_| FAILURE_DETECTION_MAX);
        if began.elapsed() > limit {
            return Err(problem.detail);
        }
        accord_raft::pause(POLL_INTERVAL).await;
    }
}

/// Checks each of `others` in turn for `holdings`, the readable part of this node's data.
pub async fn check_coverage(
    probe: &Probe,
    others: &[Contact],
    cluster: &str,
    holdings: Vec<StoredChannel>,
) -> Coverage {
    let mut missing = holdings;
    let (mut silent, mut empty) = (Vec::new(), 0);
    for node in others {
        match has_data(probe, node, cluster).await {
            None => silent.push(node.id),
            Some(false) => empty += 1,
            Some(true) => match find_missing(probe, node, &missing).await {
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
        Coverage::Lacking("any of the data".to_owned())
    } else {
        Coverage::Lacking(list_names(&missing))
    }
}

/// Returns whether a node has a replica of this cluster's directory, or `None` if it does not respond. Polls, because a
/// node that has just started may not have opened it yet.
#[expect(
    clippy::disallowed_methods,
    reason = "no event signals that another node has opened its store"
)]
async fn has_data(probe: &Probe, node: &Contact, cluster: &str) -> Option<bool> {
    for _ in 0..STARTUP_POLLS {
        let overview = overview(probe, node).await?;
        if overview.directory.applied > 0 {
            return Some(overview.cluster == cluster);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Some(false)
}

/// Returns the holdings in `wanted` that the node lacks, or `None` if it does not respond.
async fn find_missing(
    probe: &Probe,
    node: &Contact,
    wanted: &[StoredChannel],
) -> Option<Vec<StoredChannel>> {
    let mut lacking = Vec::new();
    for holding in wanted {
        let path = format!(
            "/api/cluster/channels/{}?server={}",
            holding.channel, holding.server
        );
        let (status, body) = probe.get(&node.api, &path).await.ok()?;
        let has_all = match status {
            200 => serde_json::from_slice::<ChannelView>(&body)
                .ok()?
                .covers(holding.head),
            404 => false,
            // The channel was deleted after this store's last write, so no copy is needed.
            410 => true,
            _ => return None,
        };
        if !has_all {
            lacking.push(holding.clone());
        }
    }
    Some(lacking)
}

fn list_names(missing: &[StoredChannel]) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks for an unreadable store of the cluster "ours", against a node that serves the cluster `serves`.
    async fn coverage_by(serves: &str) -> Coverage {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = listener.local_addr().unwrap();
        let text =
            format!("[[node]]\nid = 1\napi = \"{api}\"\npeer = \"127.0.0.1:1\"\ndata_dir = \"d\"");
        let config =
            crate::config::Config::parse(&text, "test.toml", 1, &Default::default()).unwrap();
        let body =
            format!(r#"{{"cluster":"{serves}","node":1,"nodes":[],"directory":{{"applied":9}}}}"#);
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            let response = format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        };
        let (probe, others) = (
            Probe::new(&config),
            crate::cli::members::in_file(&config, 2),
        );
        tokio::join!(serve, check_coverage(&probe, &others, "ours", Vec::new())).1
    }

    #[tokio::test]
    async fn a_node_of_another_cluster_does_not_justify_a_deletion() {
        assert_eq!(coverage_by("ours").await, Coverage::Held);
        assert!(matches!(coverage_by("theirs").await, Coverage::Lacking(_)));
    }
}
