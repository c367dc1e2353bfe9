//! A cluster whose channels hibernate soon, and the counters that show whether they wake.

use std::path::Path;
use std::time::{Duration, Instant};

use accord_jepsen::{Cluster, ClusterOptions, RaftOptions, Response, wait_until};
use futures_util::future;

use crate::channels::usage::cpu_time;
use crate::links::Failure;

pub const WORK_MAX: Duration = Duration::from_secs(1_800);
/// Shortens the waits for hibernation.
const IDLE_MS: u64 = 5_000;

/// The nodes' counters at one moment.
pub struct Usage {
    pub at: Instant,
    pub cpu: Duration,
    /// The groups that each node has opened.
    pub opened: Vec<f64>,
}

/// Starts three nodes.
pub async fn start(binary: &Path) -> Result<Cluster, Failure> {
    let options = ClusterOptions {
        binary: Some(binary.to_owned()),
        raft: RaftOptions {
            idle_ms: Some(IDLE_MS),
            ..RaftOptions::default()
        },
        ready_within: WORK_MAX,
        ..ClusterOptions::new(3)
    };
    Ok(Cluster::start(options).await?)
}

/// Waits until the nodes have only the directory open.
pub async fn hibernate(cluster: &Cluster) -> Result<(), Failure> {
    for api in cluster.apis(&cluster.ids()) {
        let is_asleep = || async {
            match api
                .cluster()
                .await
                .map_err(|it| it.to_string())?
                .groups
                .open
            {
                ..=1 => Ok(()),
                open => Err(format!("{open} groups are open")),
            }
        };
        wait_until("hibernation", WORK_MAX, is_asleep).await?;
    }
    Ok(())
}

pub fn succeeded(response: Response) -> Result<Response, Failure> {
    match response.status {
        ..300 => Ok(response),
        _ => Err(response.text().into()),
    }
}

impl Usage {
    pub async fn of(cluster: &Cluster) -> Result<Self, Failure> {
        let apis = cluster.apis(&cluster.ids());
        let opened = apis
            .iter()
            .map(|api| api.metric("accord_groups_woken_total"));
        let opened = future::try_join_all(opened).await?;
        let pids = cluster
            .ids()
            .into_iter()
            .filter_map(|node| cluster.pid(node));
        Ok(Self {
            at: Instant::now(),
            cpu: pids.map(cpu_time).sum::<Result<_, _>>()?,
            opened,
        })
    }
}
