//! Bandwidth limits, and bursts of load above them.

use crate::flood::{Flood, FloodOptions, WINDOW_MAX};
use crate::world::LinkProfile;
use crate::world::rules::{Link, Rule};

use super::FaultKind;
use super::strike::{Strike, StrikeError, Struck, judged};

/// For all links: well above what the clients of a run send.
const ALL_KBIT_PER_S: (u64, u64) = (5_000, 20_000);
/// For the links of one node: about what the clients of a run send, or less.
const LEADER_KBIT_PER_S: (u64, u64) = (100, 500);
const ROUND_TRIP_MS: (u64, u64) = (2, 60);
const BYTES_PER_KBIT: u64 = 125;
/// A burst offers this many times the bandwidth of a link.
const BURST_FACTOR: u64 = 10;
const BURST_MESSAGE_BYTES: u64 = 8_000;
/// The load lasts for one part in this many of the fault. The links stay narrow for the rest, so
/// that a cluster that does not recover on them is caught.
const BURST_PARTS: u32 = 3;

/// Limits all links, or those of the leader.
pub async fn limit_bandwidth(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let rules = strike.world.rules();
    let (links, nodes, kbit, whose) = if strike.step.kind == FaultKind::BandwidthLeader {
        let node = strike.leader().await?;
        let whose = format!("the links of node {node}");
        (rules.links_of(node), vec![node], LEADER_KBIT_PER_S, whose)
    } else {
        let whose = "all links".to_owned();
        (rules.links(), strike.ids(), ALL_KBIT_PER_S, whose)
    };
    let kbit = strike.within(kbit);
    let before = rules.counts(&links).bytes;
    let limit = narrow(strike, &links, kbit);
    strike.last(strike.step.lasts).await;
    strike.mend_links();
    let bytes = rules.counts(&links).bytes - before;
    Ok(Struck {
        detail: format!("{limit} on {whose}"),
        nodes,
        bite: judged(bytes > 0, format!("{bytes} bytes were paced")),
    })
}

/// Limits all links, and floods the channels of the nemesis for the first part of that time.
pub async fn burst(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let world = strike.world;
    let channels = world.burst_channels().await?;
    let kbit = strike.within(ALL_KBIT_PER_S);
    let bytes_per_s = kbit * BYTES_PER_KBIT;
    let limit = narrow(strike, &world.rules().links(), kbit);
    let options = FloodOptions {
        message_bytes: BURST_MESSAGE_BYTES as usize,
        window: WINDOW_MAX,
        per_second: Some((BURST_FACTOR * bytes_per_s / BURST_MESSAGE_BYTES) as f64),
    };
    let flood = Flood::start(&world.cluster().apis(&strike.ids()), channels, options);
    let loaded = strike.step.lasts / BURST_PARTS;
    strike.last(loaded).await;
    let tally = flood.tally();
    drop(flood);
    strike.last(strike.step.lasts).await;
    strike.mend_links();
    let link_bytes = bytes_per_s as f64 * loaded.as_secs_f64();
    let times = (tally.sent * BURST_MESSAGE_BYTES) as f64 / link_bytes;
    let evidence = format!(
        "clients sent {times:.1} times what a link carries: {} messages, {} acknowledged, {} refused",
        tally.sent, tally.acknowledged, tally.refused
    );
    Ok(Struck {
        detail: format!("a burst of {loaded:.1?} with {limit} on all links"),
        nodes: strike.ids(),
        bite: judged(times > 1.0, evidence),
    })
}

/// Begins the fault. Returns a description of the limit.
fn narrow(strike: &mut Strike<'_>, links: &[Link], kbit: u64) -> String {
    let round_trip_ms = strike.within(ROUND_TRIP_MS);
    let rule = Rule {
        bytes_per_s: Some(kbit * BYTES_PER_KBIT),
        ..LinkProfile::round_trip_ms(round_trip_ms).rule()
    };
    strike.begin();
    strike.break_links(links.iter().map(|link| (*link, rule)).collect());
    format!("{kbit} kbit/s and a round trip of {round_trip_ms} ms")
}
