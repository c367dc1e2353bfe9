//! Estimates a peer's clock offset from the send and receive times of a request. Pure.

/// The maximum short-term drift between synchronised clocks, as a divisor: one part in a thousand.
const DRIFT: i64 = 1_000;

/// An interval that contains a peer's clock offset from this node's monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    low_us: i64,
    high_us: i64,
    at_us: i64,
}

impl Reading {
    /// Creates a reading of a clock that showed `shown_us` at some point between two monotonic times.
    pub fn new(shown_us: i64, asked_us: i64, answered_us: i64) -> Reading {
        Reading {
            low_us: shown_us.saturating_sub(answered_us),
            high_us: shown_us.saturating_sub(asked_us.min(answered_us)),
            at_us: answered_us,
        }
    }

    /// Returns the best estimate of the offset: the midpoint of the interval.
    pub fn offset_us(&self) -> i64 {
        self.low_us.midpoint(self.high_us)
    }

    /// Returns the minimum possible distance between this clock's offset and `other`.
    pub fn off_us(&self, other: i64) -> u64 {
        other.abs_diff(other.clamp(self.low_us, self.high_us))
    }

    /// Intersects this reading with a newer one, so that one fast response compensates for many slow ones. If
    /// the intervals do not overlap, the clock has jumped and the newer reading is returned.
    pub(super) fn refined_by(self, newer: Reading) -> Reading {
        let drift_us = newer.at_us.saturating_sub(self.at_us) / DRIFT;
        let refined = Reading {
            low_us: newer.low_us.max(self.low_us.saturating_sub(drift_us)),
            high_us: newer.high_us.min(self.high_us.saturating_add(drift_us)),
            at_us: newer.at_us,
        };
        match refined.low_us <= refined.high_us {
            true => refined,
            false => newer,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_quick_answer_makes_up_for_slow_ones() {
        let slow = Reading::new(1_000_000, 0, 400_000);
        assert_eq!(slow.offset_us(), 800_000);
        let quick = Reading::new(1_600_100, 600_000, 600_200);
        assert_eq!(slow.refined_by(quick).offset_us(), 1_000_000);
        let slow = Reading::new(1_900_000, 700_000, 900_000);
        let refined = slow.refined_by(quick).refined_by(slow);
        assert!(
            refined.offset_us().abs_diff(1_000_000) <= 400,
            "{refined:?}"
        );
    }

    proptest! {
        /// Whatever the way there and back takes, and however often the clock is set.
        #[test]
        fn the_true_value_is_never_excluded(
            steps in proptest::collection::vec(
                (0..5_000_000_i64, 0..900_000_i64, 0..900_000_i64, proptest::option::of(any::<i32>())),
                1..40,
            ),
        ) {
            let (mut now_us, mut ahead_us) = (0, 0);
            let mut known: Option<Reading> = None;
            for (pause_us, there_us, back_us, set) in steps {
                let asked_us = now_us + pause_us;
                if let Some(set) = set {
                    // By less than a way there and back it may not show, and then does not matter.
                    ahead_us = i64::from(set) * 10_000_000;
                }
                let at_us = asked_us + there_us;
                now_us = at_us + back_us;
                let newer = Reading::new(at_us + ahead_us, asked_us, now_us);
                let reading = known.map_or(newer, |known| known.refined_by(newer));
                prop_assert!(reading.low_us <= ahead_us && ahead_us <= reading.high_us);
                prop_assert!(reading.high_us - reading.low_us <= there_us + back_us);
                known = Some(reading);
            }
        }

        #[test]
        fn any_answer_is_taken(shown: i64, asked: i64, answered: i64, then: i64) {
            let reading = Reading::new(shown, asked, answered);
            let newer = Reading::new(then, answered, shown);
            reading.refined_by(newer).offset_us();
        }
    }
}
