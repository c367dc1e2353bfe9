//! Throttles and counts the history that a leader copies to new replicas.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::pause_until;
use accord_transport::NodeId;
use tokio::time::Instant;

/// Limits the rate at which all groups of a node copy their history.
pub struct Throttle {
    bytes_per_second: Option<u64>,
    /// The time at which the bytes reserved so far are paid for.
    free_at: Mutex<Instant>,
}

impl Throttle {
    /// Creates a throttle. `None` means no limit.
    pub fn new(bytes_per_second: Option<u64>) -> Arc<Throttle> {
        Arc::new(Throttle {
            bytes_per_second: bytes_per_second.filter(|rate| *rate > 0),
            free_at: Mutex::new(Instant::now()),
        })
    }

    /// Reserves `bytes`, and returns the time at which they may be sent.
    fn reserve(&self, bytes: u64, now: Instant) -> Instant {
        let Some(rate) = self.bytes_per_second else {
            return now;
        };
        let mut free_at = lock(&self.free_at);
        let start = now.max(*free_at);
        *free_at = start + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        start
    }
}

/// The copy of a group's history to one new replica.
pub struct ReplicaCopy {
    node: NodeId,
    /// Later entries are not throttled. Otherwise the replica of a busy group might never catch up.
    last: u64,
    throttle: Arc<Throttle>,
    sent: AtomicU64,
}

impl ReplicaCopy {
    pub fn bytes_sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// The copies in progress from one replica.
#[derive(Clone, Default)]
pub(crate) struct Copies(Arc<Mutex<Vec<Weak<ReplicaCopy>>>>);

impl Copies {
    pub(crate) fn begin(
        &self,
        node: NodeId,
        last: u64,
        throttle: &Arc<Throttle>,
    ) -> Arc<ReplicaCopy> {
        let copy = Arc::new(ReplicaCopy {
            node,
            last,
            throttle: Arc::clone(throttle),
            sent: AtomicU64::new(0),
        });
        let mut copies = lock(&self.0);
        copies.retain(|copy| copy.strong_count() > 0);
        copies.push(Arc::downgrade(&copy));
        copy
    }

    /// Waits until `bytes` that start at the log index `first` may be sent to `node`.
    pub(crate) async fn pace(&self, node: NodeId, first: u64, bytes: usize) {
        let is_covered = |copy: &Arc<ReplicaCopy>| copy.node == node && first <= copy.last;
        let found = lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .find(is_covered);
        if let Some(copy) = found {
            pause_until(copy.throttle.reserve(bytes as u64, Instant::now())).await;
            copy.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_history_of_a_copy_in_progress_is_throttled() {
        let (copies, began) = (Copies::default(), Instant::now());
        let copy = copies.begin(4, 100, &Throttle::new(Some(1_000)));
        for first in [0, 50, 100] {
            copies.pace(4, first, 500).await;
        }
        assert_eq!((began.elapsed().as_secs(), copy.bytes_sent()), (1, 1_500));
        copies.pace(4, 101, 9_000).await;
        copies.pace(5, 0, 9_000).await;
        assert_eq!(copy.bytes_sent(), 1_500);
        drop(copy);
        copies.pace(4, 0, 9_000).await;
        assert!(began.elapsed() < Duration::from_millis(1_100));
    }
}
