//! Decides whether this node is much slower than its peers. Pure: time is an argument.
//!
//! Every threshold is relative to the median peer, so if all nodes are equally slow, none is reported.

use std::time::Duration;

use accord_transport::NodeId;
use tokio::time::Instant;

use crate::health::vitals::report::Delay;
use crate::health::vitals::report::LinkReport;
use crate::health::vitals::report::Report;
use crate::health::vitals::report::Slowness;

/// A delay counts as slow if it exceeds the peers' median by this factor, plus a margin too small to matter
/// to clients.
const DELAY_FACTOR: u64 = 5;
const DISK_MARGIN_US: u64 = 20_000;
const PAUSES_MARGIN_US: u64 = 50_000;
/// A node's links count as slow only if its peers' links have at least this many times their capacity.
const CAPACITY_FACTOR: u64 = 4;
/// Links count as a bottleneck only if their peak rate, including probes, is at most this many times their
/// current rate.
const HEADROOM_FACTOR: u64 = 3;

/// The time for which slowness must persist: two report periods. Peers that slowed down at the same moment
/// have reported by then.
const CONFIRMED_AFTER: Duration = Duration::from_secs(2);
/// The time for which a node stays marked as slow after the last slow measurement.
const CLEARED_AFTER: Duration = Duration::from_secs(10);
/// The time for which a node stays marked for slow links. It is longer because the links may be idle once the
/// node stops leading.
const LINKS_CLEARED_AFTER: Duration = Duration::from_secs(60);

/// A node's incoming or outgoing links, when at least two of them are busy. A single busy link is attributed
/// to the peer.
pub(super) struct Bottleneck {
    /// The rate of the second-fastest busy link, in bytes per second.
    pub(super) rate: u64,
    /// The highest recent peak rate among the links.
    capacity: u64,
}

#[derive(Default)]
pub(super) struct SlownessDetector {
    suspected_since: Option<Instant>,
    /// The current verdict and its expiry time.
    slow: Option<(Slowness, Instant)>,
}

impl SlownessDetector {
    /// Updates the verdict from the latest reports of this node and its peers, and returns it.
    pub(super) fn update(
        &mut self,
        node: NodeId,
        own: &Report,
        peers: &[&Report],
        now: Instant,
    ) -> Option<Slowness> {
        let in_force = self.slow.filter(|(_, end)| now < *end).map(|(it, _)| it);
        let suspected = suspect(node, own, peers);
        self.suspected_since = suspected.map(|_| self.suspected_since.unwrap_or(now));
        let is_lasting = self
            .suspected_since
            .is_some_and(|it| now - it >= CONFIRMED_AFTER);
        let Some(slowness) = suspected.filter(|_| is_lasting || in_force.is_some()) else {
            return in_force;
        };
        let lasts = match slowness {
            Slowness::Disk | Slowness::Pauses => CLEARED_AFTER,
            Slowness::Links => LINKS_CLEARED_AFTER,
        };
        self.slow = Some((slowness, now + lasts));
        Some(slowness)
    }
}

fn suspect(node: NodeId, own: &Report, peers: &[&Report]) -> Option<Slowness> {
    let exceeds = |delay: fn(&Report) -> Delay, margin_us| {
        // Include the latest sample: a peer with fewer samples may be just as slow.
        let worst = |peer: &&Report| delay(peer).typical_us.max(delay(peer).latest_us);
        // Skip idle disks, which have no samples.
        let measured = sorted(peers.iter().map(worst).filter(|us| *us > 0));
        let usual = measured.get(measured.len() / 2).copied();
        usual.is_some_and(|usual| {
            u64::from(delay(own).typical_us) > u64::from(usual) * DELAY_FACTOR + margin_us
        })
    };
    // Check pauses first, because they also inflate the fsync latency.
    if exceeds(|report| report.pauses, PAUSES_MARGIN_US) {
        Some(Slowness::Pauses)
    } else if exceeds(|report| report.disk, DISK_MARGIN_US) {
        Some(Slowness::Disk)
    } else {
        has_narrow_links(node, own, peers).then_some(Slowness::Links)
    }
}

/// Returns a node's bottlenecks. Uses its `own` report for outgoing links, and the reports of the `others`
/// for incoming links.
pub(super) fn bottlenecks(
    node: NodeId,
    own: &Report,
    others: &[&Report],
) -> impl Iterator<Item = Bottleneck> + use<> {
    let bottleneck = |links: Vec<&LinkReport>| {
        let busy = links.iter().filter(|link| link.is_busy);
        Some(Bottleneck {
            rate: sorted(busy.map(|link| link.rate)).into_iter().nth_back(1)?,
            capacity: links.iter().map(|link| link.peak_rate).max()?,
        })
    };
    let incoming = others.iter().filter_map(|report| report.link(node));
    [own.links.iter().collect(), incoming.collect()]
        .into_iter()
        .filter_map(bottleneck)
        .collect::<Vec<_>>()
        .into_iter()
}

fn has_narrow_links(node: NodeId, own: &Report, peers: &[&Report]) -> bool {
    let capacity = |report: &Report| {
        let links = report.links.iter().filter(|link| link.node != node);
        links.map(|link| link.peak_rate).max().unwrap_or(0)
    };
    let of_peers = sorted(peers.iter().map(|peer| capacity(peer)));
    let usual = of_peers.into_iter().nth_back(peers.len() / 2).unwrap_or(0);
    bottlenecks(node, own, peers).any(|it| {
        (1..=it.rate * HEADROOM_FACTOR).contains(&it.capacity)
            && usual >= it.capacity * CAPACITY_FACTOR
    })
}

fn sorted<T: Ord>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(ms: u32) -> Report {
        let disk = Delay {
            typical_us: ms * 1_000,
            latest_us: ms * 1_000,
        };
        Report {
            disk,
            ..Report::default()
        }
    }

    /// A report of links to these nodes, each with its rate if it is busy, and its peak rate.
    fn links(links: [(NodeId, u64, u64); 2]) -> Report {
        let link = |(node, rate, peak_rate)| LinkReport {
            node,
            rate,
            peak_rate,
            is_busy: rate > 0,
            ..LinkReport::default()
        };
        Report {
            links: links.map(link).to_vec(),
            ..Report::default()
        }
    }

    /// Three nodes, by the links from node 1, those to it, and the peak rate between the others.
    fn triangle(from: (u64, u64), to: (u64, u64), between: u64) -> [Report; 3] {
        [
            links([(2, from.0, from.1), (3, from.0, from.1)]),
            links([(1, to.0, to.1), (3, 0, between)]),
            links([(1, to.0, to.1), (2, 0, between)]),
        ]
    }

    #[track_caller]
    fn check(reports: &[Report], expected: Option<Slowness>) {
        let peers: Vec<&Report> = reports[1..].iter().collect();
        assert_eq!(suspect(1, &reports[0], &peers), expected);
    }

    #[test]
    fn only_a_node_that_is_much_slower_than_most_peers_is_suspected() {
        check(&[disk(6_000), disk(1), disk(2)], Some(Slowness::Disk));
        check(&[disk(6_000), disk(6_000), disk(6_000)], None);
        check(&[disk(6_000), disk(6_000), disk(1)], None);
        check(&[disk(24), disk(1), disk(1)], None);
        check(&[disk(30), disk(30), disk(0), disk(0), disk(0)], None);
        check(&[disk(6_000)], None);
        let five = [disk(900), disk(900), disk(1), disk(1), disk(1)];
        check(&five, Some(Slowness::Disk));

        let idle = (0, 10);
        check(&triangle((100, 110), idle, 800), Some(Slowness::Links));
        check(&triangle(idle, (100, 110), 800), Some(Slowness::Links));
        check(&triangle((100, 110), (100, 110), 120), None);
        check(&triangle((100, 800), idle, 9_000), None);
        check(&triangle(idle, idle, 9_000), None);
        check(&triangle((100, 0), idle, 0), None);
    }

    #[test]
    fn a_verdict_needs_lasting_evidence_and_outlasts_it() {
        let (mut verdict, start, peer) = (SlownessDetector::default(), Instant::now(), disk(1));
        let mut at = |second, ms| {
            let now = start + Duration::from_secs(second);
            verdict.update(1, &disk(ms), &[&peer, &peer], now).is_some()
        };
        assert!(!at(0, 500) && !at(1, 1) && !at(2, 500) && !at(3, 500));
        assert!(at(4, 500) && at(5, 1) && at(13, 1));
        assert!(!at(14, 1));
    }
}
