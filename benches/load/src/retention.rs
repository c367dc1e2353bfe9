//! A soak of retention: one channel with `max_messages` is written at full speed while a follower is down.
//! It prints the disk and memory use over time, and the time that the follower then needs to catch up.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use accord_jepsen::flood::Flood;
use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use accord_jepsen::{ChannelRef, Cluster, ClusterOptions, post_until_acknowledged, wait_until};
use serde_json::json;

use crate::channels::usage::{Memory, disk_bytes};
use crate::links::{Failure, PIPELINED, PIPELINED_SOCKETS, SOON};

const MIB: f64 = 1_048_576.0;
const CATCH_UP_MAX: Duration = Duration::from_secs(300);
/// The number of rows in the table.
const ROWS: u32 = 30;
/// Disk use rises and falls with compactions, so each row has the peak of several samples.
const SAMPLES_PER_ROW: u32 = 10;

#[derive(Debug, Clone)]
pub struct Settings {
    pub length: Duration,
    pub max_messages: u64,
    /// The parent of the nodes' data directories. `None` is the system's temporary directory.
    pub data: Option<PathBuf>,
    pub binary: PathBuf,
}

/// The highest use of any running node.
#[derive(Debug, Clone, Copy, Default)]
struct Peak {
    disk_mib: f64,
    memory_mib: f64,
}

/// Returns whether the follower caught up.
pub async fn run(settings: &Settings, say: Say<'_>) -> Result<bool, Failure> {
    let cluster = Cluster::start(ClusterOptions {
        binary: Some(settings.binary.clone()),
        parent: settings.data.clone(),
        ..ClusterOptions::new(3)
    })
    .await?;
    let channel = create_channel(&cluster, settings.max_messages).await?;
    let leader = cluster.api(1).leader_of(&channel, SOON).await?;
    let follower = cluster.others(leader)[0];
    cluster.kill(follower)?;
    let running = cluster.others(follower);

    let rows = soak(&cluster, &running, &channel, settings.length, say).await?;
    // The first third fills the caches and the retained range.
    let (middle, last) = rows[rows.len() / 3..].split_at(rows.len() / 3);
    let [middle, last] =
        [middle, last].map(|rows| rows.iter().copied().fold(Peak::default(), Peak::max));
    say(&format!(
        "\npeaks of the middle and the last third: disk {:.0} and {:.0} MiB, memory {:.0} and {:.0} MiB",
        middle.disk_mib, last.disk_mib, middle.memory_mib, last.memory_mib
    ));

    let apis = cluster.apis(&running);
    post_until_acknowledged(&apis, &channel, "bench", "last", "last", SOON).await?;
    let leader = apis[0].leader_of(&channel, SOON).await?;
    let head = cluster
        .api(leader)
        .channel_view(&channel.channel)
        .await?
        .head;
    let (api, began) = (cluster.api(follower), Instant::now());
    cluster.start_node(follower)?;
    let caught_up = wait_until("the follower's catch-up", CATCH_UP_MAX, || async {
        match api.channel_view(&channel.channel).await {
            Ok(view) if view.head >= head => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    if let Err(error) = caught_up.await {
        say(&error.to_string());
        return Ok(false);
    }
    say(&format!(
        "the follower caught up with message {head} in {:.1} s, and uses {:.0} MiB of disk",
        began.elapsed().as_secs_f64(),
        Peak::of(&cluster, follower)?.disk_mib
    ));
    Ok(true)
}

async fn create_channel(cluster: &Cluster, max_messages: u64) -> Result<ChannelRef, Failure> {
    let apis = [cluster.api(1).retrying()];
    let channel = apis[0].new_channel().await?;
    let patch = json!({ "retention": { "max_messages": max_messages } }).to_string();
    let headers = [("content-type", "application/json")];
    let response = apis[0]
        .send("PATCH", &channel.path(), &headers, patch)
        .await?;
    if response.status != 200 {
        return Err(format!("cannot set the retention: {}", response.text()).into());
    }
    post_until_acknowledged(&apis, &channel, "bench", "first", "first", SOON).await?;
    Ok(channel)
}

/// Runs `pipelined-writes` through the running nodes, and prints a row at regular intervals.
async fn soak(
    cluster: &Cluster,
    running: &[u64],
    channel: &ChannelRef,
    length: Duration,
    say: Say<'_>,
) -> Result<Vec<Peak>, Failure> {
    say("| time, s | acknowledged/s | refused | disk of a node, MiB | memory of a node, MiB |");
    say("|---|---|---|---|---|");
    let sockets = vec![channel.clone(); PIPELINED_SOCKETS];
    let flood = Flood::start(&cluster.apis(running), &sockets, PIPELINED);
    let (mut rows, began) = (Vec::new(), Instant::now());
    for _ in 0..ROWS {
        let (before, row_began) = (flood.tally(), Instant::now());
        let mut peak = Peak::default();
        for _ in 0..SAMPLES_PER_ROW {
            moment(length / (ROWS * SAMPLES_PER_ROW)).await;
            for node in running {
                peak = peak.max(Peak::of(cluster, *node)?);
            }
        }
        let after = flood.tally();
        say(&format!(
            "| {:.0} | {:.0} | {} | {:.0} | {:.0} |",
            began.elapsed().as_secs_f64(),
            (after.acknowledged - before.acknowledged) as f64 / row_began.elapsed().as_secs_f64(),
            after.refused - before.refused,
            peak.disk_mib,
            peak.memory_mib
        ));
        rows.push(peak);
    }
    Ok(rows)
}

impl Peak {
    fn of(cluster: &Cluster, node: u64) -> Result<Peak, Failure> {
        let pid = cluster.pid(node).filter(|_| cluster.is_running(node));
        let pid = pid.ok_or_else(|| format!("node {node} has exited:\n{}", cluster.log(node)))?;
        Ok(Peak {
            disk_mib: disk_bytes(cluster.data_dir(node))? as f64 / MIB,
            memory_mib: Memory::of(pid)?.resident_bytes as f64 / MIB,
        })
    }

    fn max(self, other: Peak) -> Peak {
        Peak {
            disk_mib: self.disk_mib.max(other.disk_mib),
            memory_mib: self.memory_mib.max(other.memory_mib),
        }
    }
}
