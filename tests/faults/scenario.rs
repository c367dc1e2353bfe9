//! Helpers for tests that run one scenario on links with a round trip and a bandwidth.

use std::sync::PoisonError;
use std::time::Duration;

use accord_jepsen::flood::Flood;
use accord_jepsen::world::{LinkProfile, NetworkKind, World, WorldOptions};
use accord_jepsen::{Api, ChannelRef, post_until_acknowledged, wait_until};
use futures_util::future::join_all;

use super::{EPISODE_WITHIN, TURN, binary};

/// The deadline for a condition that a healthy cluster meets in seconds.
pub const SOON: Duration = Duration::from_secs(60);

/// Runs a scenario while no other fault test runs.
pub fn run(scenario: impl Future<Output = ()>) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let testing = async { tokio::time::timeout(EPISODE_WITHIN, Box::pin(scenario)).await };
    runtime.block_on(testing).expect("the test ends");
}

/// Three nodes behind proxies, which need no root.
pub fn options(links: LinkProfile) -> WorldOptions {
    WorldOptions {
        binary: binary(),
        network: NetworkKind::Proxy,
        links,
        own_disks: false,
        shim: false,
        ..WorldOptions::new(3)
    }
}

/// Creates channels and posts one message to each, so that each has a leader.
pub async fn channels(world: &World, count: usize) -> Vec<ChannelRef> {
    let apis = [world.cluster().api(1)];
    let channels = apis[0].new_channels("scenario", count).await.unwrap();
    for channel in &channels {
        post_until_acknowledged(&apis, channel, "ann", "first", "first", SOON)
            .await
            .unwrap();
    }
    channels
}

/// Posts once to every channel at the same time. Returns the first error.
pub async fn post_to_all(api: &Api, channels: &[ChannelRef]) -> Result<(), String> {
    let posts = channels
        .iter()
        .map(|channel| api.post(channel, "ann", "hi"));
    let mut answers = join_all(posts).await.into_iter();
    answers.try_for_each(|answer| answer.map(drop).map_err(|error| error.to_string()))
}

/// The leader of each channel, as this node sees it.
pub async fn leaders(api: &Api, channels: &[ChannelRef]) -> Vec<u64> {
    let asked = channels.iter().map(|channel| api.leader_of(channel, SOON));
    let leaders = join_all(asked).await.into_iter();
    leaders.map(Result::unwrap).collect()
}

/// Waits until this node reports all of `nodes` as down.
pub async fn seen_down(api: &Api, nodes: &[u64]) {
    wait_until("nodes to be reported as down", SOON, || async {
        let view = api.cluster().await.map_err(|error| error.to_string())?;
        let mut up = view.nodes.iter().filter(|node| node.up);
        match up.find(|node| nodes.contains(&node.id)) {
            Some(node) => Err(format!("node {} is up", node.id)),
            None => Ok(()),
        }
    })
    .await
    .unwrap();
}

/// Waits until `count` messages of a flood are acknowledged.
pub async fn acknowledged(flood: &Flood, count: u64) {
    wait_until("acknowledgements", SOON, || async {
        match flood.tally() {
            tally if tally.acknowledged >= count => Ok(()),
            tally => Err(format!("{tally:?}, of {count}")),
        }
    })
    .await
    .unwrap();
}
