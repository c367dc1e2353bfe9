//! The in-flight window: how much a leader sends a follower ahead of its answers.
//!
//! Without a bound a follower whose disk is slow would make the leader's queue to it, and its own to
//! its disk, as long as a busy channel likes, since the others commit without it.

/// Requests without an answer from which on a follower lags: those of a tenth of a second of a busy
/// channel, in which an fsync may take that long, and a quarter of what a follower lets wait.
pub(super) const REQUESTS_MAX: usize = 64;
/// Bytes of them: two of the largest batches.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// Requests in flight to a lagging follower: one travels while the other is written.
const CATCH_UP_REQUESTS_MAX: usize = 2;

/// What a follower has been sent and has not answered. Commit notifications are not counted: there are no
/// more than two for each entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct InFlight {
    requests: usize,
    bytes: usize,
}

impl InFlight {
    pub(super) fn sent(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes;
    }

    /// A request of so many bytes that was sent before.
    pub(super) fn answered(&mut self, bytes: usize) {
        self.requests -= 1;
        self.bytes -= bytes;
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests >= REQUESTS_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests == 0
    }

    pub(super) fn admits_catch_up(&self) -> bool {
        self.requests < CATCH_UP_REQUESTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_full_by_requests_or_by_bytes() {
        let mut in_flight = InFlight::default();
        (0..REQUESTS_MAX - 1).for_each(|_| in_flight.sent(1));
        assert!(!in_flight.is_full());
        in_flight.sent(1);
        assert!(in_flight.is_full());
        in_flight.answered(1);
        assert!(!in_flight.is_full() && !in_flight.admits_catch_up());
        in_flight = InFlight::default();
        in_flight.sent(BYTES_MAX);
        assert!(in_flight.is_full());
        in_flight.answered(BYTES_MAX);
        assert!(in_flight.is_empty() && in_flight.admits_catch_up());
    }
}
