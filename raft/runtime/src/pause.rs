//! Waiting for nothing but time.

use std::time::Duration;

/// For what gives no sign when it is done: another node that has yet to act, a system that is out of something. A
/// task that can be notified waits for the notification instead.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place in `raft` where time is waited for"
)]
pub async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Waits until `deadline`. A simulation ends this late while the node is frozen, as a real suspension would.
pub async fn pause_until(deadline: tokio::time::Instant) {
    tokio::time::sleep_until(deadline).await;
    #[cfg(feature = "sim")]
    pause(crate::sim::frozen_for()).await;
}
