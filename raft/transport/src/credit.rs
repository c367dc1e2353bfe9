//! Flow control of one connection, from protocol version 5 on.
//!
//! The receiver reports how many bytes it has read, soon after that number passes a multiple of [`STEP_BYTES`]. The
//! sender keeps the unreported bytes within a [`Window`]. So frames wait in the sender's scheduler, where they can
//! be ordered and dropped, and not in socket buffers, proxies or routers. Pure: time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::frame::FrameError;
use super::window::{Window, WindowLimits};

/// Part of the protocol. Small messages cost one credit frame per hundred.
const STEP_BYTES: u64 = 16 << 10;

/// The longest time for which a fast connection holds credit back.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// A period's reports count for up to three periods, which must be less than the window's slack.
const PERIOD: Duration = Duration::from_millis(15);

const LIMITS: WindowLimits = WindowLimits {
    // Two steps, because up to one is never reported.
    bytes_min: 32 << 10,
    // Covers a receiver that a busy machine schedules late.
    slack: Duration::from_millis(60),
    base_max: Duration::from_millis(400),
};

/// The sending side.
#[derive(Debug)]
pub(super) struct Credit {
    window: Window,
    sent: u64,
    received: u64,
    steps: VecDeque<Step>,
    /// The highest delivery rate since it was last read, in bytes per second.
    peak_rate: u64,
}

/// A multiple of [`STEP_BYTES`] in flight.
#[derive(Debug)]
struct Step {
    end: u64,
    sent_at: Instant,
    /// The bytes in flight before its start.
    ahead: usize,
}

impl Credit {
    pub(super) fn new() -> Self {
        Self {
            window: Window::new(LIMITS),
            sent: 0,
            received: 0,
            steps: VecDeque::new(),
            peak_rate: 0,
        }
    }

    pub(super) fn window(&mut self, now: Instant) -> usize {
        self.window.size(now)
    }

    pub(super) fn in_flight(&self) -> usize {
        usize::try_from(self.sent - self.received).unwrap_or(usize::MAX)
    }

    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        let before = self.sent / STEP_BYTES;
        self.sent += bytes as u64;
        let steps = before + 1..=self.sent / STEP_BYTES;
        self.steps.extend(steps.map(|step| {
            let end = step * STEP_BYTES;
            let ahead = (end - STEP_BYTES).saturating_sub(self.received);
            Step {
                end,
                sent_at: now,
                ahead: usize::try_from(ahead).unwrap_or(usize::MAX),
            }
        }));
    }

    /// Handles a credit frame: the other end has read `total` bytes.
    ///
    /// # Errors
    /// If that is less than before, or more than was sent.
    pub(super) fn granted(&mut self, total: u64, now: Instant) -> Result<(), FrameError> {
        if !(self.received..=self.sent).contains(&total) {
            return Err(FrameError::BadCredit);
        }
        let covered = self.steps.partition_point(|step| step.end <= total);
        let bytes = usize::try_from(total - self.received).unwrap_or(usize::MAX);
        self.received = total;
        if let Some(step) = self.steps.drain(..covered).next_back() {
            let round_trip = now.saturating_duration_since(step.sent_at);
            self.window.record(bytes, step.ahead, round_trip, now);
            let delivered = self.window.recently_delivered(now) as u128;
            let rate = delivered * 1_000 / self.window.span().as_millis();
            self.peak_rate = self.peak_rate.max(u64::try_from(rate).unwrap_or(u64::MAX));
        }
        Ok(())
    }

    pub(super) fn span(&self) -> Duration {
        self.window.span()
    }

    pub(super) fn take_peak_rate(&mut self) -> u64 {
        std::mem::take(&mut self.peak_rate)
    }
}

/// The receiving side.
///
/// Each credit frame costs both ends a system call, so a fast connection sends fewer. The sender's window is at least
/// what was reported in the last period, and no more than half of that is ever held back.
#[derive(Debug)]
pub(super) struct Receipts {
    read: u64,
    reported: u64,
    reported_at: Instant,
    period_began: Instant,
    /// The bytes reported in this period, and in the one directly before it.
    period_bytes: u64,
    last_period_bytes: u64,
}

impl Receipts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            read: 0,
            reported: 0,
            reported_at: now,
            period_began: now,
            period_bytes: 0,
            last_period_bytes: 0,
        }
    }

    pub(super) fn read(&mut self, bytes: usize) {
        self.read += bytes as u64;
    }

    /// The total for a credit frame, if one is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<u64> {
        let held_until = self.held_until()?;
        let age = now.saturating_duration_since(self.period_began);
        if age >= PERIOD {
            let bytes = std::mem::take(&mut self.period_bytes);
            self.last_period_bytes = if age < 2 * PERIOD { bytes } else { 0 };
            self.period_began = now;
        }
        let bytes = self.read - self.reported;
        if now < held_until && bytes < self.last_period_bytes / 2 {
            return None;
        }
        self.period_bytes += bytes;
        (self.reported, self.reported_at) = (self.read, now);
        Some(self.read)
    }

    /// The latest time for the next credit frame, if a step is unreported.
    pub(super) fn held_until(&self) -> Option<Instant> {
        let has_step = self.read / STEP_BYTES > self.reported / STEP_BYTES;
        has_step.then(|| self.reported_at + HOLD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_receiver_that_reads_everything_leaves_credit(reads in prop::collection::vec(1..100_000_usize, 0..50)) {
            let now = Instant::now();
            let (mut credit, mut receipts) = (Credit::new(), Receipts::new(now));
            for bytes in reads {
                credit.sent(bytes, now);
                receipts.read(bytes);
                if let Some(total) = receipts.take_due(now) {
                    credit.granted(total, now).unwrap();
                }
                prop_assert!(credit.in_flight() < LIMITS.bytes_min / 2);
                prop_assert!(credit.steps.is_empty());
            }
        }

        #[test]
        fn held_credit_leaves_half_the_window_and_is_sent_in_time(
            reads in prop::collection::vec((1..200_000_usize, prop_oneof![9 => 0..3_000_u64, 1 => 0..70_000_u64]), 0..200),
        ) {
            let mut now = Instant::now();
            let (mut credit, mut receipts) = (Credit::new(), Receipts::new(now));
            for (bytes, pause_us) in reads {
                credit.sent(bytes, now);
                receipts.read(bytes);
                let next = now + Duration::from_micros(pause_us);
                loop {
                    if let Some(total) = receipts.take_due(now) {
                        credit.granted(total, now).unwrap();
                    }
                    prop_assert!(credit.in_flight() <= credit.window(now) / 2);
                    let Some(until) = receipts.held_until().filter(|it| *it <= next) else {
                        break;
                    };
                    prop_assert!(until > now && until <= now + HOLD_MAX);
                    now = until;
                }
                now = next;
            }
        }
    }

    #[test]
    fn a_fast_connection_sends_one_credit_for_many_steps() {
        let began = Instant::now();
        let mut receipts = Receipts::new(began);
        let credits = (0..2_000).filter_map(|read| {
            receipts.read(20_000);
            receipts.take_due(began + read * Duration::from_micros(500))
        });
        assert!(credits.count() < 250);
    }

    #[test]
    fn impossible_credit_is_an_error() {
        let (mut credit, now) = (Credit::new(), Instant::now());
        credit.sent(100, now);
        assert_eq!(credit.granted(101, now), Err(FrameError::BadCredit));
        assert_eq!(credit.granted(50, now), Ok(()));
        assert_eq!(credit.granted(49, now), Err(FrameError::BadCredit));
    }
}
