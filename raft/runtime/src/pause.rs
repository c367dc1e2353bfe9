//! Timed sleeps.

use std::time::Duration;

/// Sleeps for `duration`. Use this only when there is no event to wait for, as when polling a peer or
/// retrying after resource exhaustion.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place in `raft` where time is waited for"
)]
pub async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Sleeps until `deadline`. In a simulation, a frozen node wakes late, as a suspended process would.
pub async fn pause_until(deadline: tokio::time::Instant) {
    tokio::time::sleep_until(deadline).await;
    #[cfg(feature = "sim")]
    pause(crate::sim::frozen_for()).await;
}
