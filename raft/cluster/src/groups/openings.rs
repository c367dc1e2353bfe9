//! Limits how many replicas open concurrently, and bounds the queue so that waiting clients do not time out.
//!
//! With an unbounded queue, a node that gets requests for more hibernating channels than it can open works
//! only for clients that have already timed out. Its followers also respond so late that their leaders fall
//! back to openraft, which costs several times as much. Measured on two cores that can open 1,800 replicas a
//! second: at 2,000 a second, throughput drops to zero after half a minute.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

/// The maximum number of replicas opening concurrently for clients. The same limit applies separately to
/// peers. Each replica reads its state from the store.
const CONCURRENCY_MAX: usize = 64;
/// The queue length at which client requests for hibernating channels are rejected. Two cores open that many
/// in about two seconds, half of the request timeout. Peers bypass this queue and are never rejected: their
/// work has already started elsewhere, and an election fails if a voter opens too slowly.
const QUEUED_MAX: usize = 4_096;

/// Client requests are also rejected if the last permit took longer than this, which leaves a client one
/// second.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) struct OpeningQueue {
    client_permits: Semaphore,
    /// Permits for replicas that peers are waiting for.
    peer_permits: Semaphore,
    queued: AtomicUsize,
    queued_max: usize,
    /// The queueing time of the last permit, in milliseconds.
    waited_ms: AtomicU64,
}

impl OpeningQueue {
    pub(crate) fn new() -> Self {
        OpeningQueue::with(CONCURRENCY_MAX, QUEUED_MAX)
    }

    fn with(concurrency_max: usize, queued_max: usize) -> Self {
        OpeningQueue {
            client_permits: Semaphore::new(concurrency_max),
            peer_permits: Semaphore::new(concurrency_max),
            queued: AtomicUsize::new(0),
            queued_max,
            waited_ms: AtomicU64::new(0),
        }
    }

    /// Waits for a permit. `wanted` resolves when a peer waits for the replica.
    pub(crate) async fn turn(&self, wanted: impl Future<Output = ()>) -> SemaphorePermit<'_> {
        self.queued.fetch_add(1, Ordering::Relaxed);
        let place = WaitingGuard(&self.queued);
        let since = Instant::now();
        let turn = tokio::select! {
            biased;
            () = wanted => {
                drop(place);
                self.peer_permits.acquire().await
            }
            turn = self.client_permits.acquire() => {
                let waited_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.waited_ms.store(waited_ms, Ordering::Relaxed);
                turn
            }
        };
        turn.expect("the semaphores are never closed")
    }

    /// Whether the queue is so long that a client should retry later or on another node.
    pub(crate) fn is_overloaded(&self) -> bool {
        let queued = self.queued.load(Ordering::Relaxed);
        let waited = Duration::from_millis(self.waited_ms.load(Ordering::Relaxed));
        queued >= self.queued_max || (queued > 0 && waited > WAIT_MAX)
    }
}

/// Decrements the queue length when the wait completes or is cancelled.
struct WaitingGuard<'a>(&'a AtomicUsize);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_line_that_moves_too_slowly_is_overloaded() {
        let openings = OpeningQueue::with(1, 9);
        let first = openings.turn(pending()).await;
        let mut one = Box::pin(openings.turn(pending()));
        let mut two = Box::pin(openings.turn(pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        tokio::time::advance(WAIT_MAX + Duration::from_millis(1)).await;
        assert!(
            !openings.is_overloaded(),
            "nobody has had to wait for long yet"
        );
        drop(first);
        let one = one.await;
        assert!(openings.is_overloaded());
        drop(one);
        let _two = two.await;
        assert!(!openings.is_overloaded(), "nobody waits");
    }

    #[tokio::test]
    async fn only_those_who_wait_are_in_line() {
        let openings = OpeningQueue::with(1, 2);
        let first = openings.turn(pending()).await;
        assert!(!openings.is_overloaded());
        let mut one = Box::pin(openings.turn(pending()));
        let mut two = Box::pin(openings.turn(pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        assert!(openings.is_overloaded());
        let peers = openings.turn(ready(())).now_or_never();
        assert!(peers.is_some(), "what another node waits for has its turn");
        drop(two);
        assert!(
            !openings.is_overloaded(),
            "a caller that gives up is not in line"
        );
        drop(first);
        let _second = one.await;
        assert_eq!(openings.queued.load(Ordering::Relaxed), 0);
    }
}
