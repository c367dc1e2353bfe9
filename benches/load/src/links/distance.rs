//! Latency, throughput and failover at several round trips between the nodes.

use std::path::Path;
use std::time::{Duration, Instant};

use accord_jepsen::flood::Flood;
use accord_jepsen::run::Say;
use accord_jepsen::world::{LinkProfile, World};
use accord_jepsen::{Api, ChannelRef, ConnectOptions};
use futures_util::future::join;

use super::{Failure, PIPELINED, PIPELINED_SOCKETS, SMALL_MESSAGE_BYTES, SOON};
use crate::gap::{self, GapSettings, Loss};
use crate::percentiles::Percentiles;

const WARM_UP: Duration = Duration::from_secs(1);
/// The length of each measurement.
const MEASURED: Duration = Duration::from_secs(4);
const LOSSES: u32 = 3;

/// Prints one row for each round trip.
pub async fn run(binary: &Path, round_trips_ms: &[u64], say: Say<'_>) -> Result<(), Failure> {
    say(
        "| round trip | ack through the leader | ack through a follower | delivery on a follower \
         | pipelined, acknowledged/s | gap, leader killed | gap, leader silent |",
    );
    say("|---|---|---|---|---|---|---|");
    for ms in round_trips_ms {
        let links = LinkProfile::round_trip_ms(*ms);
        let steady = Box::pin(steady_cells(binary, links)).await?;
        let killed = gap_cell(binary, links, Loss::Kill).await?;
        let silent = gap_cell(binary, links, Loss::Pause).await?;
        say(&format!("| {ms} ms | {steady} | {killed} | {silent} |"));
    }
    Ok(())
}

async fn steady_cells(binary: &Path, links: LinkProfile) -> Result<String, Failure> {
    let world = World::start(super::options(binary, links)).await?;
    let cluster = world.cluster();
    let channel = super::channels(&world, 1).await?.remove(0);
    let leader = cluster.api(cluster.api(1).leader_of(&channel, SOON).await?);
    let follower = cluster.api(cluster.others(leader.node())[0]);
    let (direct, delivered) = latencies(&leader, &follower, &channel).await?;
    let (forwarded, _) = latencies(&follower, &follower, &channel).await?;
    let flood = Flood::start(&[leader], &vec![channel; PIPELINED_SOCKETS], PIPELINED);
    let pipelined = super::rates(&flood, WARM_UP, MEASURED).await.acknowledged;
    let cells = [direct, forwarded, delivered];
    let cells = cells.map(|times| format!("{:.1} / {:.1} ms", times.p50_ms, times.p99_ms));
    Ok(format!("{} | {pipelined:.0}", cells.join(" | ")))
}

/// Sends one message at a time. Returns the times until its ack and until its delivery.
async fn latencies(
    through: &Api,
    listening: &Api,
    channel: &ChannelRef,
) -> Result<(Percentiles, Percentiles), Failure> {
    let publish_only = ConnectOptions::plain("sender").publish_only();
    let mut sender = through.connect_with(channel, &publish_only).await?;
    let mut listener = listening.connect(channel, "listener").await?;
    let text = "x".repeat(SMALL_MESSAGE_BYTES);
    let (mut acks, mut deliveries) = (Vec::new(), Vec::new());
    let began = Instant::now();
    while began.elapsed() < WARM_UP + MEASURED {
        let sent = Instant::now();
        sender.send_text(&text).await?;
        let ack = async { sender.ack().await.map(|ack| (ack.seq, sent.elapsed())) };
        let delivery = async {
            listener
                .message()
                .await
                .map(|got| (got.seq, sent.elapsed()))
        };
        let (ack, delivery) = join(ack, delivery).await;
        let ((seq, ack), (delivered_seq, delivery)) = (ack?, delivery?);
        if seq != delivered_seq {
            return Err(format!("sent message {seq}, and received {delivered_seq}").into());
        }
        if sent > began + WARM_UP {
            acks.push(ack);
            deliveries.push(delivery);
        }
    }
    Ok((Percentiles::of(acks), Percentiles::of(deliveries)))
}

async fn gap_cell(binary: &Path, links: LinkProfile, loss: Loss) -> Result<String, Failure> {
    let settings = GapSettings {
        channels: 1,
        loss,
        losses: LOSSES,
        nodes: 3,
        links,
        seed: 0,
        binary: Some(binary.to_owned()),
    };
    let gaps = Box::pin(gap::run(&settings, &|_| {})).await?;
    match gaps.never {
        0 => Ok(format!("{:.0} ms", gaps.gap.p50_ms)),
        never => Err(format!("{never} writes were never acknowledged after a {loss}").into()),
    }
}
