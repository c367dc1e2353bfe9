//! Decides whether this node is much slower than its peers. Pure: time is an argument.
//!
//! Every test is relative to the median peer, so nodes that are equally slow are not slow.

use std::time::Duration;

use accord_transport::NodeId;
use tokio::time::Instant;

use super::report::Delay;
use super::report::LinkReport;
use super::report::Report;
use super::report::Slowness;

/// A delay must be so many times that of the peers, plus a margin that no client would mind.
const DELAY_FACTOR: u64 = 5;
const DISK_MARGIN_US: u64 = 20_000;
const PAUSES_MARGIN_US: u64 = 50_000;
/// The peers' links must have shown so many times the capacity of this node's.
const CAPACITY_FACTOR: u64 = 4;
/// Links are the bottleneck if they never carried so many times their present rate, probes included.
const HEADROOM_FACTOR: u64 = 3;

/// Two report periods: peers that became slow at the same moment have said so by then.
const CONFIRMED_AFTER: Duration = Duration::from_secs(2);
/// How long a verdict outlasts its evidence.
const CLEARED_AFTER: Duration = Duration::from_secs(10);
/// The same for links, which may show nothing once this node has stopped leading.
const LINKS_CLEARED_AFTER: Duration = Duration::from_secs(60);

/// The links of one node in one direction, while at least two of them are busy. One alone is the other node's matter.
pub(super) struct Bottleneck {
    /// What each of two links carries, in bytes per second.
    pub(super) rate: u64,
    /// The most that any of the links has carried lately.
    capacity: u64,
}

#[derive(Default)]
pub(super) struct Verdict {
    suspected_since: Option<Instant>,
    /// The verdict in force, and its end.
    slow: Option<(Slowness, Instant)>,
}

impl Verdict {
    /// Takes the latest reports of this node and of its peers, and returns the verdict in force.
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
        // The latest sample too: a peer that has had fewer samples may be just as slow.
        let worst = |peer: &&Report| delay(peer).typical_us.max(delay(peer).latest_us);
        // An idle disk has no samples, and is no measure.
        let measured = sorted(peers.iter().map(worst).filter(|us| *us > 0));
        let usual = measured.get(measured.len() / 2).copied();
        usual.is_some_and(|usual| {
            u64::from(delay(own).typical_us) > u64::from(usual) * DELAY_FACTOR + margin_us
        })
    };
    // Pauses first: they also delay the return of a sync.
    if exceeds(|report| report.pauses, PAUSES_MARGIN_US) {
        Some(Slowness::Pauses)
    } else if exceeds(|report| report.disk, DISK_MARGIN_US) {
        Some(Slowness::Disk)
    } else {
        has_narrow_links(node, own, peers).then_some(Slowness::Links)
    }
}

/// The bottlenecks of a node: its outgoing links by its `own` report, its incoming ones by the others.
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
        let (mut verdict, start, peer) = (Verdict::default(), Instant::now(), disk(1));
        let mut at = |second, ms| {
            let now = start + Duration::from_secs(second);
            verdict.update(1, &disk(ms), &[&peer, &peer], now).is_some()
        };
        assert!(!at(0, 500) && !at(1, 1) && !at(2, 500) && !at(3, 500));
        assert!(at(4, 500) && at(5, 1) && at(13, 1));
        assert!(!at(14, 1));
    }
}
