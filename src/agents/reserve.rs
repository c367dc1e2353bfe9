//! Decides whether a limit on attempts keeps a reserve for other servers. Pure.
//!
//! A running attempt cannot be interrupted, and the limit protects an external service. So a job can start at once
//! only in a slot that was kept free. Slots are kept free only while several servers use them.

use std::time::Duration;

use accord_raft::Ledger;
use accord_raft::Share;
use tokio::time::Instant;
use uuid::Uuid;

/// The time for which a server counts as a user of the slots. It covers the pauses in a conversation with an agent.
pub const RESERVE_DURATION: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub struct Reserve {
    /// The server that has used the slots last, and the time of that use.
    latest: Option<(Uuid, Instant)>,
    /// The time at which the last use by any other server stops counting.
    ends_at: Option<Instant>,
}

impl Reserve {
    /// Records that a server's job waits for a slot, or has got one.
    pub fn record_use(&mut self, server: Uuid, now: Instant) {
        if let Some((previous, at)) = self.latest.replace((server, now))
            && previous != server
        {
            self.ends_at = Some(at + RESERVE_DURATION);
        }
    }

    /// Whether a share may take one of the free slots in `slots`.
    pub fn admits<T>(&self, slots: &Ledger<T>, share: Share, now: Instant) -> bool {
        self.ends_at.is_none_or(|at| now >= at) || slots.has_room(share, 1)
    }
}
