//! Per-agent counters for `/metrics`. The configuration bounds the number of series.

use std::time::Duration;

use super::retry::FailureKind;
use crate::telemetry::counters::Counter;

/// The upper bounds of the attempt duration histogram, in seconds. They range from milliseconds for the
/// built-in agent to minutes for a large model.
pub const SECONDS_BOUNDS: [f64; 13] = [
    0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 180.0, 600.0,
];

/// The counters of one agent since the process started.
#[derive(Debug, Default)]
pub struct AgentCounters {
    /// Attempts started.
    pub attempts: Counter,
    /// Attempts that posted a reply.
    pub replies: Counter,
    /// Jobs that failed permanently.
    pub given_up: Counter,
    /// Failed attempts, indexed like [`FailureKind::NAMES`].
    pub failures: [Counter; FailureKind::NAMES.len()],
    /// Attempts aborted by cancellation or loss of leadership.
    pub stopped: Counter,
    /// The attempt duration histogram. Buckets are not cumulative, and the last one is unbounded.
    pub seconds: [Counter; SECONDS_BOUNDS.len() + 1],
    pub micros_sum: Counter,
}

impl AgentCounters {
    pub fn failed(&self, kind: FailureKind) {
        self.failures[kind.index()].one();
    }

    /// Records the duration of an attempt, regardless of its outcome.
    pub fn record_duration(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        let bucket = SECONDS_BOUNDS.iter().position(|bound| seconds <= *bound);
        self.seconds[bucket.unwrap_or(SECONDS_BOUNDS.len())].one();
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.micros_sum.add(micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_fall_into_their_buckets() {
        let counters = AgentCounters::default();
        counters.record_duration(Duration::from_millis(5));
        counters.record_duration(Duration::from_secs(7));
        counters.record_duration(Duration::from_secs(3_600));
        let counts: Vec<u64> = counters.seconds.iter().map(Counter::get).collect();
        assert_eq!(counts, [1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1]);
        assert_eq!(counters.micros_sum.get(), 3_607_005_000);
    }
}
