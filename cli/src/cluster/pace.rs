//! Estimates the time left from the rate at which a count falls.

use std::collections::VecDeque;
use std::time::Duration;

/// The period over which the rate is measured. It evens out moves that end in batches, and bounds the samples.
const WINDOW: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Pace {
    samples: VecDeque<(Duration, u64)>,
}

impl Pace {
    /// Records the count at a time since the start. Returns the time left, if the count has fallen recently.
    pub fn record(&mut self, now: Duration, count: u64) -> Option<Duration> {
        // More work has arrived, so the earlier counts are not comparable.
        if self.samples.back().is_some_and(|(_, last)| count > *last) {
            self.samples.clear();
        }
        self.samples.retain(|(at, _)| now - *at <= WINDOW);
        self.samples.push_back((now, count));
        let &(began, first) = self.samples.front()?;
        let done = Some(first - count).filter(|done| *done > 0)?;
        let left_s = (now - began).as_secs_f64() * count as f64 / done as f64;
        Some(Duration::from_secs(left_s.ceil() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_recent_rate() {
        let mut pace = Pace::default();
        let mut left_s = |now_s, count| {
            let left = pace.record(Duration::from_secs(now_s), count);
            left.map(|left| left.as_secs())
        };
        assert_eq!(left_s(0, 100), None);
        assert_eq!(left_s(2, 80), Some(8));
        assert_eq!(left_s(3, 500), None, "more work");
        assert_eq!(left_s(13, 400), Some(40));
        assert_eq!(left_s(40, 400), None, "stuck");
    }
}
