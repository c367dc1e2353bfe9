//! Tracks how current this node's copy of the directory is.
//!
//! A partitioned node does not learn that a member was removed. So it serves private channels only while its last
//! linearizable read of the directory began less than [`STALE_AFTER`] ago.

use std::pin::pin;
use std::time::Duration;

use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::ReadError;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::timeout;
use tokio::time::timeout_at;

/// This limit is part of the protocol.
const STALE_AFTER: Duration = Duration::from_secs(5);

pub struct Contact {
    /// The start of the last successful read, or `None` before the first since startup.
    confirmed: watch::Sender<Option<Instant>>,
}

impl Contact {
    pub fn new() -> Contact {
        Contact {
            confirmed: watch::Sender::new(None),
        }
    }

    /// Whether the directory has caught up with its leader at least once since startup.
    pub fn has_caught_up(&self) -> bool {
        self.confirmed.borrow().is_some()
    }

    pub fn is_current(&self) -> bool {
        self.confirmed
            .borrow()
            .is_some_and(|at| at.elapsed() < STALE_AFTER)
    }

    /// Waits until the local directory has every change that was committed before this call.
    pub async fn catch_up(&self, node: &Node) -> Result<(), ReadError> {
        let began = Some(Instant::now());
        node.catch_up_directory(Consistency::Linearizable).await?;
        self.confirmed.send_modify(|at| *at = began.max(*at));
        Ok(())
    }

    /// Catches up once after startup, and then on every beat if the cluster has private channels. Never returns.
    pub async fn maintain(&self, node: &Node) {
        while self.catch_up(node).await.is_err() {
            tokio::time::sleep_until(node.next_beat()).await;
        }
        // A slow read still confirms the time at which it began, so it neither gives way to the next one nor delays it.
        // The timeout limits their number.
        let mut reads = FuturesUnordered::new();
        let mut beat = pin!(tokio::time::sleep_until(node.next_beat()));
        loop {
            tokio::select! {
                () = &mut beat => {
                    beat.as_mut().reset(node.next_beat());
                    if node.has_private_channels() != Ok(false) {
                        reads.push(timeout(STALE_AFTER, self.catch_up(node)));
                    }
                }
                // A failure shows as a contact that is no longer current.
                Some(_) = reads.next() => {}
            }
        }
    }

    /// Calls `on_loss` whenever the contact stops being current. Never returns.
    pub async fn watch(&self, on_loss: impl Fn()) {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            let last = *confirmed.borrow_and_update();
            if let Some(at) = last {
                if timeout_at(at + STALE_AFTER, confirmed.changed())
                    .await
                    .is_ok()
                {
                    continue;
                }
                on_loss();
            }
            // The sender is part of `self`.
            let _ = confirmed.changed().await;
        }
    }
}
