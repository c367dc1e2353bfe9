//! Decides when to measure the capacity of this node's links. Pure: time is an argument.
//!
//! A node whose links are a bottleneck cannot know whether the links between the others are any better, since those
//! may be idle. So while any node has a bottleneck, all send a few probes of padding, as catch-up traffic.

use std::time::Duration;

use tokio::time::Instant;

/// Links that carry this much, in bytes per second, are not suspected.
const RATE_MAX: u64 = 12_500_000;
/// The largest probe.
pub(super) const BYTES_MAX: usize = 4 << 20;
/// Probes of one round, one in each report period. A busy machine may delay one of them.
const PROBES: u32 = 3;
const ROUND_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Probes {
    /// When the last round began, and for which rate.
    round: Option<(Instant, u64)>,
    left: u32,
}

impl Probes {
    /// Takes the rates of all bottlenecks. Returns the rate to compare with, if a probe is due.
    pub(super) fn due(&mut self, rates: impl Iterator<Item = u64>, now: Instant) -> Option<u64> {
        if let Some(rate) = rates.filter(|rate| (1..RATE_MAX).contains(rate)).min() {
            // A rate that has halved may be a link that has just become narrow.
            let is_due = |(began, known)| now - began >= ROUND_EVERY || rate < known / 2;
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
