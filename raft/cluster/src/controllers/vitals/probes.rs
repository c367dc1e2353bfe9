//! Decides when to measure the capacity of this node's links. Pure: time is an argument.
//!
//! A node with congested links cannot know whether the links between its peers are faster, because those may
//! be idle. So while any node has a bottleneck, all nodes send a few padding probes as catch-up traffic.

use std::time::Duration;

use tokio::time::Instant;

/// The rate, in bytes per second, at or above which a bottleneck triggers no probes.
const RATE_MAX: u64 = 12_500_000;
/// The maximum size of a probe.
pub(super) const BYTES_MAX: usize = 4 << 20;
/// The number of probes per round, one per report period. Several are sent because a busy machine may delay
/// one.
const PROBES: u32 = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Probes {
    /// The start time and the bottleneck rate of the last round.
    round: Option<(Instant, u64)>,
    left: u32,
}

impl Probes {
    /// Returns the bottleneck rate to probe against, if a probe is due. `rates` holds the rates of all
    /// bottlenecks.
    pub(super) fn due(&mut self, rates: impl Iterator<Item = u64>, now: Instant) -> Option<u64> {
        if let Some(rate) = rates.filter(|rate| (1..RATE_MAX).contains(rate)).min() {
            // A halved rate may mean that a link has just lost bandwidth, so start a new round early.
            let is_due = |(began, known)| now - began >= ROUND_INTERVAL || rate < known / 2;
            if self.round.is_none_or(is_due) {
                (self.round, self.left) = (Some((now, rate)), PROBES);
            }
        }
        self.left = self.left.checked_sub(1)?;
        self.round.map(|(_, rate)| rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_short_and_rare() {
        let (mut probes, start) = (Probes::default(), Instant::now());
        let rate_at = |second| match second {
            0..10 => RATE_MAX,
            10..100 => 1_000_000,
            _ => 400_000,
        };
        let is_due = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            probes.due([0, rate_at(*second)].into_iter(), now).is_some()
        };
        let seconds: Vec<u64> = (0..120).filter(is_due).collect();
        assert_eq!(seconds, [10, 11, 12, 70, 71, 72, 100, 101, 102]);
    }
}
