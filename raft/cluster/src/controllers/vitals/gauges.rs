//! Aggregates samples of this node's delays into values that are robust against outliers. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use accord_storage::WriteProgress;
use tokio::time::Instant;

use crate::health::vitals::report::Delay;
use crate::health::vitals::report::micros;

/// The size of the sample window: about four seconds at one sample per beat.
const SAMPLES_MAX: usize = 12;
/// The maximum age of a sample. Samples need to expire because an idle disk produces no new ones.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(30);

/// The recent samples of one delay.
pub(super) struct DelayGauge {
    samples: VecDeque<(Instant, Duration)>,
    /// The typical delay is the `rank`-th highest sample.
    rank: usize,
}

impl DelayGauge {
    /// Creates a gauge for fsync latency. A disk counts as slow only if most samples are slow, which takes a
    /// stall of over two seconds.
    pub(super) fn of_disk() -> DelayGauge {
        DelayGauge {
            samples: VecDeque::new(),
            rank: 7,
        }
    }

    /// Creates a gauge for process pauses. A process that is paused half of the time misses a third of its
    /// timers.
    pub(super) fn of_pauses() -> DelayGauge {
        DelayGauge {
            samples: VecDeque::new(),
            rank: 4,
        }
    }

    pub(super) fn record(&mut self, delay: Duration, now: Instant) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now, delay));
    }

    pub(super) fn read(&self, now: Instant) -> Delay {
        let recent = self
            .samples
            .iter()
            .filter(|(at, _)| now - *at < SAMPLE_AGE_MAX);
        let mut delays: Vec<u32> = recent.map(|(_, delay)| micros(*delay).max(1)).collect();
        let latest_us = delays.last().copied().unwrap_or(0);
        delays.sort_unstable();
        Delay {
            typical_us: delays.into_iter().nth_back(self.rank - 1).unwrap_or(0),
            latest_us,
        }
    }
}

/// Derives fsync latency samples from the store's counters, even while an fsync is stalled.
#[derive(Default)]
pub(super) struct DiskSampler {
    before: WriteProgress,
    /// The time since which writes have been pending without any completing.
    stalled_since: Option<Instant>,
}

impl DiskSampler {
    /// Returns the mean fsync latency since the last call, or the duration of the current stall. Returns
    /// `None` if the disk was idle.
    pub(super) fn sample(&mut self, progress: WriteProgress, now: Instant) -> Option<Duration> {
        let before = std::mem::replace(&mut self.before, progress);
        if progress.batches == before.batches && progress.is_busy && before.is_busy {
            return Some(now - *self.stalled_since.get_or_insert(now));
        }
        self.stalled_since = progress.is_busy.then_some(now);
        let sync_us = progress.sync_us.saturating_sub(before.sync_us);
        let mean_us = sync_us.checked_div(progress.syncs.saturating_sub(before.syncs));
        mean_us.map(Duration::from_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Duration = Duration::from_millis(320);

    /// The typical delay after a sync has hung for so many beats.
    fn after_a_stall_of(beats: u32) -> u32 {
        let (mut gauge, mut sampler) = (DelayGauge::of_disk(), DiskSampler::default());
        let start = Instant::now();
        for beat in 0..20 + beats {
            let done = u64::from(beat.min(19));
            let progress = WriteProgress {
                batches: done,
                syncs: done,
                sync_us: done * 500,
                is_busy: true,
            };
            let now = start + BEAT * beat;
            if let Some(delay) = sampler.sample(progress, now) {
                gauge.record(delay, now);
            }
        }
        assert_eq!(gauge.read(start + 2 * SAMPLE_AGE_MAX), Delay::default());
        gauge.read(start + BEAT * (20 + beats)).typical_us
    }

    #[test]
    fn a_sync_that_hangs_counts_before_it_returns_but_a_short_stall_does_not() {
        assert_eq!(after_a_stall_of(6), 500);
        assert_eq!(after_a_stall_of(7), 320_000);
    }
}
