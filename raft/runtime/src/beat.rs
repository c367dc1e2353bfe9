//! A shared schedule for periodic work, so that an idle node handles all of it in one wake-up.
//!
//! Wake-ups are nearly the whole cost of an idle node, and an unaligned timer causes more than one. Tokio
//! keeps timers in a hierarchical wheel with 64 slots per level (1 ms, 64 ms and so on), and wakes early to
//! move a distant timer down a level. A timer due at the start of a 64 ms slot is rarely moved. So beats
//! count from the start of the runtime, and their periods are multiples of [`WHEEL_SLOT`]. If Tokio changes
//! its wheel, only this optimisation is lost.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

/// The slot length of the second level of Tokio's timer wheel (`tokio::runtime::time::wheel`).
pub const WHEEL_SLOT: Duration = Duration::from_millis(64);

static RUNTIME: OnceLock<Beat> = OnceLock::new();

/// The common origin from which beats of any period are counted.
#[derive(Debug, Clone, Copy)]
pub struct Beat {
    start: Instant,
}

impl Beat {
    /// Sets the process-wide origin. Call this immediately before building the runtime: a gap of a
    /// millisecond or more misaligns beats with the wheel's slots.
    pub fn begin() {
        // Keep the first origin. Beats are not aligned with the wheel of a second runtime.
        let _ = RUNTIME.set(Beat::new(Instant::now()));
    }

    /// Returns the process-wide origin, if it has been set.
    pub fn process_wide() -> Option<Beat> {
        RUNTIME.get().copied()
    }

    pub fn new(start: Instant) -> Self {
        Self { start }
    }

    pub fn start(&self) -> Instant {
        self.start
    }

    /// Returns the last beat of period `length` at or before `at`, or `at` itself if there is none.
    pub fn last(&self, length: Duration, at: Instant) -> Instant {
        let since = nanos(at.saturating_duration_since(self.start));
        let into = since.checked_rem(nanos(length)).unwrap_or_default();
        at - Duration::from_nanos(into)
    }

    /// Returns the first beat of period `length` after `at`.
    pub fn next(&self, length: Duration, at: Instant) -> Instant {
        self.last(length, at + length)
    }
}

/// Converts to nanoseconds, saturating at 584 years.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn beats_are_those_of_everyone(length in 1_u64..2_000, at in 0_u64..100_000, after in 0_u64..100_000) {
            let start = Instant::now();
            let beat = Beat::new(start);
            let length = Duration::from_millis(length);
            let at = start + Duration::from_millis(at);
            let (last, next) = (beat.last(length, at), beat.next(length, at));
            prop_assert!(last <= at && at < next && next - last == length);
            let later = start + Duration::from_millis(after);
            let apart = beat.next(length, later).max(next) - beat.next(length, later).min(next);
            prop_assert_eq!(apart.as_nanos() % length.as_nanos(), 0);
        }
    }

    #[test]
    fn before_the_first_beat_and_without_a_length_every_moment_is_one() {
        let start = Instant::now() + Duration::from_secs(5);
        let beat = Beat::new(start);
        let before = start - Duration::from_millis(1_300);
        assert_eq!(beat.last(Duration::from_secs(1), before), before);
        assert_eq!(beat.next(Duration::ZERO, start), start);
    }
}
