//! Counters of client activity, exported at `/metrics`.
//!
//! The counters are plain atomics with fixed cardinality. There are none per channel, user or address.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Totals since the process started.
#[derive(Debug, Default)]
pub struct Counters {
    /// HTTP responses by status class, 1xx to 5xx.
    pub http_responses: [Counter; 5],
    /// Connections closed because of a malformed HTTP request.
    pub http_rejected_malformed: Counter,
    /// Connections closed because the request head timed out.
    pub http_rejected_slow: Counter,
    /// Connections that ended in the middle of a request.
    pub http_rejected_incomplete: Counter,
    /// Connections whose TLS handshake failed.
    pub http_rejected_tls: Counter,
    /// Connections closed because their address exceeded its connection or handshake limit.
    pub http_rejected_address: Counter,
    /// WebSockets opened.
    pub sockets_opened: Counter,
    /// WebSockets rejected because the socket limit was reached.
    pub sockets_refused: Counter,
    /// Sockets closed because their client did not read.
    pub slow_readers: Counter,
    /// Sockets closed because their client did not answer pings.
    pub silent_sockets: Counter,
    /// Messages that clients submitted, over REST and sockets.
    pub messages_in: Counter,
    /// Transactions that clients submitted, whether or not they were applied.
    pub transactions: Counter,
    /// Signals that clients sent within their rate limits.
    pub signals: Counter,
    /// Read marks that sockets sent, and that passed the first checks.
    pub marks_in: Counter,
    /// Those marks that were committed, after merging.
    pub marks_committed: Counter,
    /// The commands that committed them.
    pub mark_commands: Counter,
    /// Message frames written to sockets.
    pub messages_out: Counter,
    /// Acknowledgements written to sockets.
    pub acks: Counter,
    /// Error frames written to sockets.
    pub errors: Counter,
    /// Pages read from storage for lagging or resuming sockets.
    pub catch_up_pages: Counter,
    /// Ephemeral events dropped because they were rate-limited, too large or not text.
    pub ephemeral_dropped: Counter,
}

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub fn one(&self) {
        self.add(1);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Counters {
    pub fn count_http_response(&self, status: u16) {
        let class = usize::from(status / 100).clamp(1, 5) - 1;
        self.http_responses[class].one();
    }
}
