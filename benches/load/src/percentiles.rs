//! Latency histograms, and the percentiles that every load program reports. No I/O.

use std::time::Duration;
use std::time::Instant;

use serde::Serialize;

/// Longer latencies are recorded as this value: 73 minutes, more than any load waits.
const NANOS_MAX: u64 = (1 << 42) - 1;
/// Makes each bucket less than 0.8 % wide.
const SIGNIFICANT_DIGITS: u8 = 2;

/// Latencies in nanoseconds. The histogram has a fixed size, so recording never allocates.
#[derive(Clone, Debug)]
pub struct Histogram {
    buckets: hdrhistogram::Histogram<u64>,
    /// The exact maximum. `buckets` rounds it up.
    max_ns: u64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        let buckets = hdrhistogram::Histogram::new_with_max(NANOS_MAX, SIGNIFICANT_DIGITS);
        Histogram {
            buckets: buckets.expect("the bounds are valid"),
            max_ns: 0,
        }
    }
}

impl Histogram {
    pub fn record(&mut self, nanos: u64) {
        let nanos = nanos.min(NANOS_MAX);
        self.buckets.saturating_record(nanos);
        self.max_ns = self.max_ns.max(nanos);
    }

    pub fn record_since(&mut self, start: Instant) {
        self.record(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn add(&mut self, other: &Histogram) {
        let added = self.buckets.add(&other.buckets);
        added.expect("all histograms have the same bounds");
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// Returns the latency at a quantile between 0 and 1, or `None` if nothing was recorded.
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let nanos = self.buckets.value_at_quantile(quantile).min(self.max_ns);
        (!self.buckets.is_empty()).then_some(nanos as f64 / 1e6)
    }
}

/// A latency summary. Each percentile is less than 0.8 % too high, and the maximum is exact.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Percentiles {
    pub count: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p99_9_ms: f64,
    pub max_ms: f64,
}

impl Percentiles {
    /// Returns `None` if nothing was recorded.
    pub fn recorded(histogram: &Histogram) -> Option<Self> {
        Some(Self {
            count: histogram.buckets.len(),
            p50_ms: histogram.quantile_ms(0.5)?,
            p99_ms: histogram.quantile_ms(0.99)?,
            p99_9_ms: histogram.quantile_ms(0.999)?,
            max_ms: histogram.quantile_ms(1.0)?,
        })
    }

    /// Returns all zeros if `times` is empty.
    pub fn of(times: impl IntoIterator<Item = Duration>) -> Self {
        let mut histogram = Histogram::default();
        for time in times {
            histogram.record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        }
        Self::recorded(&histogram).unwrap_or_default()
    }
}

/// Converts to milliseconds, truncated to whole microseconds. More digits would be noise.
pub fn ms(time: Duration) -> f64 {
    time.as_micros() as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_a_bucket_of_the_times() {
        let found = Percentiles::of((1..=200).rev().map(Duration::from_millis));
        assert!((100.0..100.8).contains(&found.p50_ms), "{found:?}");
        assert!((198.0..199.6).contains(&found.p99_ms), "{found:?}");
        assert_eq!(
            (found.count, found.p99_9_ms, found.max_ms),
            (200, 200.0, 200.0)
        );
    }

    #[test]
    fn histograms_are_merged_and_clamp_their_values() {
        let (mut sum, mut other) = <(Histogram, Histogram)>::default();
        sum.record(0);
        other.record(u64::MAX);
        sum.add(&other);
        let found = Percentiles::recorded(&sum).unwrap();
        let max_ms = NANOS_MAX as f64 / 1e6;
        assert_eq!((found.count, found.p50_ms, found.max_ms), (2, 0.0, max_ms));
    }

    #[test]
    fn one_time_and_none_are_no_special_case() {
        assert_eq!(Percentiles::of([]), Percentiles::default());
        let one = Percentiles::of([Duration::from_micros(1_234)]);
        assert_eq!((one.count, one.p50_ms, one.p99_ms), (1, 1.234, 1.234));
    }
}
