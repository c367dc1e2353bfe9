//! Measures the link to one peer. Pure: time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use accord_transport::LinkLoad;
use accord_transport::NodeId;

use crate::health::vitals::report::LinkReport;
use crate::health::vitals::report::micros;

/// The size of the round-trip window. The distance is the window's minimum, and is unknown until the window
/// is half full.
const ROUND_TRIPS: usize = 8;
/// The rate, in bytes per second, above which a longer round trip may be queueing delay. Such samples are
/// discarded; otherwise a busy leader would look distant, and so would each of its successors.
const UNLOADED_RATE_MAX: u64 = 125_000;
/// The number of periods for which a peak rate is reported.
const PEAK_PERIODS: usize = 6;
/// The number of consecutive periods after which a link is reported as saturated or busy.
const PERSISTENT_PERIODS: u32 = 3;
/// A round trip indicates queueing if it exceeds one and a half times the distance, plus this margin.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct LinkGauge {
    round_trips: VecDeque<Duration>,
    latest_round_trip: Duration,
    peak_rates: VecDeque<u64>,
    rate: u64,
    load: LinkLoad,
    saturated_periods: u32,
    busy_periods: u32,
}

impl LinkGauge {
    /// Records a round-trip sample. `reverse_rate` is the rate at which the peer sends to this node.
    pub(super) fn record_round_trip(&mut self, round_trip: Duration, reverse_rate: u64) {
        self.latest_round_trip = round_trip;
        let is_calm = self.rate.max(reverse_rate) <= UNLOADED_RATE_MAX;
        if is_calm || self.distance().is_none_or(|known| round_trip < known) {
            push_bounded(&mut self.round_trips, round_trip, ROUND_TRIPS);
        }
    }

    /// Records the link's load during the last `period`.
    pub(super) fn record_load(&mut self, load: LinkLoad, period: Duration) {
        self.rate = load.sent_bytes * 1_000_000 / u64::from(micros(period).max(1));
        self.load = load;
        push_bounded(&mut self.peak_rates, load.peak_rate, PEAK_PERIODS);
        let is_saturated = load.backlogged > period / 2;
        let queued = self.distance().map(|it| it * 3 / 2 + QUEUE_DELAY_MIN);
        let is_delayed = queued.is_some_and(|queued| self.latest_round_trip > queued);
        let is_busy = is_saturated || is_delayed && self.rate > UNLOADED_RATE_MAX;
        let count = |periods: u32, goes_on| {
            if goes_on {
                periods.saturating_add(1)
            } else {
                0
            }
        };
        self.saturated_periods = count(self.saturated_periods, is_saturated);
        self.busy_periods = count(self.busy_periods, is_busy);
    }

    /// Returns the probe size needed to measure a bandwidth of eight times `rate`. Returns `None` for a
    /// saturated link, whose capacity is already known.
    pub(super) fn probe_bytes(&self, rate: u64) -> Option<usize> {
        let bytes = u128::from(rate) * 8 * self.load.span.as_millis() / 1_000;
        usize::try_from(bytes)
            .ok()
            .filter(|_| self.saturated_periods < PERSISTENT_PERIODS)
    }

    pub(super) fn report(&self, node: NodeId, groups_behind: u64) -> LinkReport {
        LinkReport {
            node,
            distance_us: self.distance().map(micros),
            rate: self.rate,
            peak_rate: self.peak_rates.iter().copied().max().unwrap_or(0),
            queued_bytes: self.load.queued_bytes as u64,
            is_busy: self.busy_periods >= PERSISTENT_PERIODS,
            is_saturated: self.saturated_periods >= PERSISTENT_PERIODS,
            groups_behind,
        }
    }

    fn distance(&self) -> Option<Duration> {
        let shortest = self.round_trips.iter().copied().min();
        shortest.filter(|_| self.round_trips.len() >= ROUND_TRIPS / 2)
    }
}

fn push_bounded<T>(values: &mut VecDeque<T>, value: T, bound: usize) {
    if values.len() == bound {
        values.pop_front();
    }
    values.push_back(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten seconds at this rate and round trip.
    fn run(gauge: &mut LinkGauge, sent_bytes: u64, round_trip_ms: u64) -> LinkReport {
        for _ in 0..10 {
            let load = LinkLoad {
                sent_bytes,
                ..LinkLoad::default()
            };
            gauge.record_load(load, Duration::from_secs(1));
            gauge.record_round_trip(Duration::from_millis(round_trip_ms), 0);
        }
        gauge.report(2, 0)
    }

    #[test]
    fn a_queue_is_no_distance_but_a_longer_route_is() {
        let mut gauge = LinkGauge::default();
        assert_eq!(run(&mut gauge, 1_000, 30).distance_us, Some(30_000));
        assert_eq!(run(&mut gauge, 1_250_000, 120).distance_us, Some(30_000));
        assert!(gauge.report(2, 0).is_busy);
        assert_eq!(run(&mut gauge, 1_000, 150).distance_us, Some(150_000));
        assert_eq!(run(&mut gauge, 1_250_000, 2).distance_us, Some(2_000));
        assert!(!gauge.report(2, 0).is_busy);
    }
}
