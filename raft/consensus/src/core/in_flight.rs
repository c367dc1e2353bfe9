//! The in-flight window: the requests that a leader has sent a follower without a response.
//!
//! The majority commits without a slow follower, so without a bound its queues would grow as fast as the channel.

/// The number of unanswered requests at which a follower starts lagging. It covers an fsync of 100 ms in a busy
/// channel, and is a quarter of the follower's queue.
pub(super) const REQUESTS_MAX: usize = 64;
/// The same limit in bytes: two of the largest batches.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// Requests in flight to a lagging follower: one travels while the other is written.
const CATCH_UP_REQUESTS_MAX: usize = 2;

/// A follower's unanswered requests. Commit notifications are not counted, because each entry causes at most two.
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

    pub(super) fn answered(&mut self, bytes: usize) {
        assert!(
            self.requests > 0 && self.bytes >= bytes,
            "only a request in flight is answered"
        );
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
