//! Measurements on links with a round trip and a bandwidth. They print the Markdown tables of
//! docs/reference/benchmarks.md and docs/internals/performance.md, which also describe the method.

pub mod distance;
pub mod overload;

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use accord_jepsen::flood::{Flood, FloodOptions};
use accord_jepsen::wait::moment;
use accord_jepsen::world::{LinkProfile, NetworkKind, World, WorldOptions};
use accord_jepsen::{ChannelRef, post_until_acknowledged};

/// The deadline for a step that a healthy cluster takes in seconds.
pub(crate) const SOON: Duration = Duration::from_secs(60);
const SMALL_MESSAGE_BYTES: usize = 128;
/// Case f of `accord bench`: this many sockets on a channel, each with [`PIPELINED`].
pub(crate) const PIPELINED_SOCKETS: usize = 4;
pub(crate) const PIPELINED: FloodOptions = FloodOptions {
    message_bytes: SMALL_MESSAGE_BYTES,
    window: 64,
    per_second: None,
};

/// The reason why a measurement could not be taken.
pub type Failure = Box<dyn Error + Send + Sync>;

/// Three nodes behind proxies.
fn options(binary: &Path, links: LinkProfile) -> WorldOptions {
    WorldOptions {
        binary: Some(binary.to_owned()),
        network: NetworkKind::Proxy,
        links,
        own_disks: false,
        shim: false,
        ..WorldOptions::new(3)
    }
}

/// Creates channels and posts one message to each, so that each has a leader.
async fn channels(world: &World, count: usize) -> Result<Vec<ChannelRef>, Failure> {
    let apis = [world.cluster().api(1).retrying()];
    let channels = apis[0].new_channels("links", count).await?;
    for channel in &channels {
        post_until_acknowledged(&apis, channel, "bench", "first", "first", SOON).await?;
    }
    Ok(channels)
}

/// Messages per second.
#[derive(Debug, Clone, Copy)]
struct Rates {
    sent: f64,
    acknowledged: f64,
}

/// Waits for `warm_up`, then measures for `length`.
async fn rates(flood: &Flood, warm_up: Duration, length: Duration) -> Rates {
    moment(warm_up).await;
    let (before, began) = (flood.tally(), Instant::now());
    moment(length).await;
    let (after, seconds) = (flood.tally(), began.elapsed().as_secs_f64());
    Rates {
        sent: (after.sent - before.sent) as f64 / seconds,
        acknowledged: (after.acknowledged - before.acknowledged) as f64 / seconds,
    }
}
