//! Decides when a replica on full Raft may try to return to the fast path. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// The time for which a replica stays on full Raft after an election, a transfer or another event has needed it.
/// Such events come in bursts.
const QUIET_MIN: Duration = Duration::from_secs(1);
/// The bounds of the exponential backoff between attempts. A successful attempt counts too, because the cause of the
/// fall back may persist.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(super) struct ReturnSchedule {
    needed_at: Instant,
    next_attempt_at: Instant,
    backoff: Duration,
}

impl ReturnSchedule {
    pub(super) fn new(now: Instant) -> ReturnSchedule {
        ReturnSchedule {
            needed_at: now,
            next_attempt_at: now,
            backoff: BACKOFF_MIN,
        }
    }

    /// Records an event that only full Raft can handle.
    pub(super) fn record_need(&mut self, now: Instant) {
        self.needed_at = now;
    }

    pub(super) fn record_attempt(&mut self, now: Instant) {
        if now >= self.next_attempt_at + BACKOFF_MAX {
            self.backoff = BACKOFF_MIN;
        }
        self.next_attempt_at = now + self.backoff;
        self.backoff = BACKOFF_MAX.min(self.backoff * 2);
    }

    /// Whether no recent event has needed full Raft.
    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        now >= self.needed_at + QUIET_MIN
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.is_quiet(now) && now >= self.next_attempt_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_need_for_full_raft_postpones_the_return() {
        let start = Instant::now();
        let mut schedule = ReturnSchedule::new(start);
        assert!(!schedule.is_due(start) && schedule.is_due(start + QUIET_MIN));
        schedule.record_need(start + QUIET_MIN / 2);
        assert!(!schedule.is_due(start + QUIET_MIN));
        assert!(schedule.is_due(start + QUIET_MIN * 2));
    }

    #[test]
    fn attempts_back_off_until_the_replica_has_been_stable() {
        let mut now = Instant::now();
        let mut schedule = ReturnSchedule::new(now);
        let mut attempt_after = |seconds| {
            now += Duration::from_secs(seconds);
            assert!(schedule.is_due(now));
            schedule.record_attempt(now);
            (1..).find(|wait| schedule.is_due(now + Duration::from_secs(*wait)))
        };
        let waits = [1, 1, 2, 4, 8, 16, 32, 60, 120].map(|after| attempt_after(after).unwrap());
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60, 1]);
    }
}
