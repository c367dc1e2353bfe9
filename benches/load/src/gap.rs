//! How long a channel cannot be written to after its leader was lost.
//!
//! The gap of a channel: from the loss (a signal has been delivered, or no packet passes any more)
//! to the first acknowledgement of a write that was invoked after it. The writer is a client that
//! repeats its write with the same key on the other nodes until one acknowledges. Only channels that
//! the lost node led are measured. All channels are open and were written to; with many, some are
//! sampled, because a writer for each would measure the processors instead.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use accord_jepsen::Api;
use accord_jepsen::ChannelRef;
use accord_jepsen::Cluster;
use accord_jepsen::Http;
use accord_jepsen::Rng;
use accord_jepsen::run::Say;
use accord_jepsen::run::episode::RunError;
use accord_jepsen::wait_until;
use accord_jepsen::world::{LinkProfile, NetworkKind, World, WorldError, WorldOptions};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream;
use serde::Serialize;
use tokio::time::Instant;

use crate::percentiles::Percentiles;

/// Channels that have a writer.
const SAMPLED_MAX: usize = 100;
/// Requests at a time while channels are made and touched.
const AT_ONCE: usize = 8;
/// How long a client waits for an answer before it asks the next node.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(2);
/// Between two attempts at a write that is refused.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);
/// A write that takes longer than this is reported as such.
const GAP_MAX: Duration = Duration::from_secs(60);
/// For a restarted node to be ready and caught up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);

/// How a leader is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// SIGKILL: its connections end.
    Kill,
    /// SIGSTOP: its connections stay, and nothing comes on them.
    Pause,
    /// Nothing travels between it and the other nodes any more, and no node is notified.
    Partition,
}

impl Loss {
    pub const ALL: [Loss; 3] = [Loss::Kill, Loss::Pause, Loss::Partition];

    fn strike(self, world: &World, node: u64) -> Result<(), WorldError> {
        match self {
            Loss::Kill => world.cluster().kill(node)?,
            Loss::Pause => world.cluster().pause(node)?,
            Loss::Partition => world.cut_off(node),
        }
        Ok(())
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::Kill => "kill",
            Loss::Pause => "pause",
            Loss::Partition => "partition",
        })
    }
}

#[derive(Debug, Clone)]
pub struct GapSettings {
    pub channels: usize,
    pub loss: Loss,
    pub losses: u32,
    pub nodes: u64,
    pub links: LinkProfile,
    pub seed: u64,
    pub binary: Option<PathBuf>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Gaps {
    pub channels: usize,
    pub sampled: usize,
    pub losses: u32,
    /// Of all measured gaps.
    pub gap: Percentiles,
    /// Writes that no node acknowledged within a minute.
    pub never: u64,
}

/// What a gap is, for the reader of the figures.
pub const DEFINITION: &str = "gap: from the loss of the node that leads most channels to the first \
    acknowledgement of a write invoked after it, for each sampled channel that this node \
    led, as seen by a client that repeats the write with the same key on the other nodes";

pub async fn run(settings: &GapSettings, say: Say<'_>) -> Result<Gaps, RunError> {
    let world = World::start(WorldOptions {
        seed: settings.seed,
        binary: settings.binary.clone(),
        links: settings.links,
        network: match settings.loss {
            _ if settings.links != LinkProfile::default() => NetworkKind::Proxy,
            Loss::Partition => NetworkKind::Best,
            Loss::Kill | Loss::Pause => NetworkKind::Plain,
        },
        own_disks: false,
        shim: false,
        ..WorldOptions::new(settings.nodes)
    })
    .await?;
    let cluster = world.cluster();
    let mut rng = Rng::new(settings.seed);
    let channels = channels(cluster, settings.channels).await?;
    say(&format!("{} channels made", channels.len()));
    let mut gaps: Vec<Duration> = Vec::new();
    let mut never = 0;
    let mut sampled = 0;
    for round in 1..=settings.losses {
        touch(cluster, &channels, round).await?;
        let sample = sample(&channels, &mut rng);
        sampled = sample.len();
        let (victim, led) = most_leading(cluster, &sample).await?;
        settings.loss.strike(&world, victim)?;
        let lost = Instant::now();
        let others = cluster.apis(&cluster.others(victim));
        let writes = led
            .iter()
            .enumerate()
            .map(|(place, channel)| first_write(&others, place, channel, round, lost));
        let measured = join_all(writes).await;
        never += measured.iter().filter(|gap| gap.is_none()).count() as u64;
        let measured: Vec<Duration> = measured.into_iter().flatten().collect();
        let spread = Percentiles::of(measured.clone());
        say(&format!(
            "{} {round}: node {victim} led {} of {} sampled channels; p50 {:.0} ms, p99 {:.0} ms, \
             longest {:.0} ms",
            settings.loss,
            led.len(),
            sample.len(),
            spread.p50_ms,
            spread.p99_ms,
            spread.max_ms
        ));
        gaps.extend(measured);
        world.heal().await?;
        cluster.wait_ready(victim).await.map_err(WorldError::from)?;
        wait_caught_up(cluster, &sample).await?;
    }
    Ok(Gaps {
        channels: channels.len(),
        sampled,
        losses: settings.losses,
        gap: Percentiles::of(gaps),
        never,
    })
}

async fn channels(cluster: &Cluster, count: usize) -> Result<Vec<ChannelRef>, RunError> {
    let setup = |error: accord_jepsen::ApiError| RunError::Setup(error.to_string());
    let api = cluster.api(1).retrying();
    let server = api.create_server("gap").await.map_err(setup)?.id;
    let made = stream::iter(0..count)
        .map(|number| {
            let (api, server) = (api.clone(), server.clone());
            async move {
                let name = format!("channel {number}");
                let channel = api.create_channel(&server, &name).await?.id;
                Ok(ChannelRef { server, channel })
            }
        })
        .buffered(AT_ONCE)
        .collect::<Vec<_>>()
        .await;
    made.into_iter().collect::<Result<_, _>>().map_err(setup)
}

/// Writes to every channel, through any node, so that all are open.
async fn touch(cluster: &Cluster, channels: &[ChannelRef], round: u32) -> Result<(), RunError> {
    let apis = cluster.apis(&cluster.ids());
    let written = stream::iter(channels.iter().enumerate())
        .map(|(place, channel)| {
            let mut turn = apis.clone();
            turn.rotate_left(place % apis.len());
            async move {
                let key = format!("touch-{round}");
                accord_jepsen::post_until_acknowledged(
                    &turn,
                    channel,
                    "gap",
                    &format!("touch {round}"),
                    &key,
                    GAP_MAX,
                )
                .await
            }
        })
        .buffered(AT_ONCE)
        .collect::<Vec<_>>()
        .await;
    for result in written {
        result.map_err(|error| RunError::Setup(error.to_string()))?;
    }
    Ok(())
}

fn sample(channels: &[ChannelRef], rng: &mut Rng) -> Vec<ChannelRef> {
    let mut left = channels.to_vec();
    let mut sample = Vec::new();
    while !left.is_empty() && sample.len() < SAMPLED_MAX {
        let place = usize::try_from(rng.below(left.len() as u64)).unwrap_or(0);
        sample.push(left.swap_remove(place));
    }
    sample
}

/// The node that leads most of these channels, and which.
async fn most_leading(
    cluster: &Cluster,
    sample: &[ChannelRef],
) -> Result<(u64, Vec<ChannelRef>), RunError> {
    let api = cluster.api(1);
    let leaders = stream::iter(sample)
        .map(|channel| {
            let api = api.clone();
            async move { (channel, api.leader_of(channel, CAUGHT_UP_WITHIN).await) }
        })
        .buffered(AT_ONCE)
        .collect::<Vec<_>>()
        .await;
    let mut led: BTreeMap<u64, Vec<ChannelRef>> = BTreeMap::new();
    for (channel, leader) in leaders {
        let leader = leader.map_err(|error| RunError::Setup(error.to_string()))?;
        led.entry(leader).or_default().push(channel.clone());
    }
    led.into_iter()
        .max_by_key(|(_, channels)| channels.len())
        .ok_or_else(|| RunError::Setup("no channel to measure".to_owned()))
}

/// The time from the loss to the acknowledgement; none if there was none in time.
async fn first_write(
    others: &[Api],
    place: usize,
    channel: &ChannelRef,
    round: u32,
    lost: Instant,
) -> Option<Duration> {
    let key = format!("gap-{round}");
    let text = format!("after loss {round}");
    for attempt in place.. {
        // A client of its own, as users have: no connection is shared.
        let known = &others[attempt % others.len()];
        let api = Api::new(Http::new(), known.node(), known.address());
        let posting = Box::pin(api.post_keyed(channel, "gap", &text, &key));
        if let Ok(Ok(_)) = tokio::time::timeout(ATTEMPT_WITHIN, posting).await {
            return Some(lost.elapsed());
        }
        if lost.elapsed() > GAP_MAX {
            break;
        }
        tokio::time::sleep_until(Instant::now() + ATTEMPT_PAUSE).await;
    }
    None
}

/// Every node shows the same heads, and knows a leader.
async fn wait_caught_up(cluster: &Cluster, sample: &[ChannelRef]) -> Result<(), RunError> {
    let apis = cluster.apis(&cluster.ids());
    wait_until("nodes to catch up", CAUGHT_UP_WITHIN, || async {
        for channel in sample {
            let looks = join_all(apis.iter().map(|api| api.channel_view(&channel.channel))).await;
            let mut heads = Vec::new();
            for look in looks {
                let view = look.map_err(|error| error.to_string())?;
                if view.leader.is_none() {
                    return Err(format!("{} has no leader", channel.channel));
                }
                heads.push(view.head);
            }
            heads.dedup();
            if heads.len() != 1 {
                return Err(format!("the heads of {} are {heads:?}", channel.channel));
            }
        }
        Ok(())
    })
    .await
    .map_err(|error| RunError::Setup(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_no_channel_twice() {
        let channels: Vec<ChannelRef> = (0..300)
            .map(|number| ChannelRef {
                server: "s".to_owned(),
                channel: number.to_string(),
            })
            .collect();
        let mut names: Vec<String> = sample(&channels, &mut Rng::new(1))
            .into_iter()
            .map(|channel| channel.channel)
            .collect();
        assert_eq!(names.len(), SAMPLED_MAX);
        names.sort();
        names.dedup();
        assert_eq!(names.len(), SAMPLED_MAX);
        assert_eq!(sample(&channels[..3], &mut Rng::new(1)).len(), 3);
    }
}
