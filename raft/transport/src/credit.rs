//! Flow control of one connection, from protocol version 5 on.
//!
//! The receiver reports how many bytes it has read, each time that number passes a multiple of [`STEP_BYTES`]. The
//! sender keeps the unreported bytes within a [`Window`]. So frames wait in the sender's scheduler, where they can
//! be ordered and dropped, and not in socket buffers, proxies or routers. Pure: time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::frame::FrameError;
use super::window::{Window, WindowLimits};

/// Part of the protocol. Small messages cost one credit frame per hundred.
const STEP_BYTES: u64 = 16 << 10;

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
#[derive(Debug, Default)]
pub(super) struct Receipts {
    read: u64,
    reported: u64,
}

impl Receipts {
    pub(super) fn read(&mut self, bytes: usize) {
        self.read += bytes as u64;
    }

    /// The total for a credit frame, if one is due.
    pub(super) fn take_due(&mut self) -> Option<u64> {
        let is_due = self.read / STEP_BYTES > self.reported / STEP_BYTES;
        is_due.then(|| {
            self.reported = self.read;
            self.read
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_receiver_that_reads_everything_leaves_credit(reads in prop::collection::vec(1..100_000_usize, 0..50)) {
            let (mut credit, mut receipts, now) = (Credit::new(), Receipts::default(), Instant::now());
            for bytes in reads {
                credit.sent(bytes, now);
                receipts.read(bytes);
                if let Some(total) = receipts.take_due() {
                    credit.granted(total, now).unwrap();
                }
                prop_assert!(credit.in_flight() < LIMITS.bytes_min / 2);
                prop_assert!(credit.steps.is_empty());
            }
        }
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
