//! Limits how many replicas open concurrently, and bounds the queue so that waiting clients do not time out.
//!
//! With an unbounded queue, a node that gets requests for more hibernating channels than it can open works
//! only for clients that have already timed out. Its followers also respond so late that their leaders fall
//! back to openraft, which costs several times as much. Measured on two cores that can open 1,800 replicas a
//! second: at 2,000 a second, throughput drops to zero after half a minute.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::Either;
use tokio::sync::Semaphore;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use crate::fair::{Permit, Pool, PoolUsage, Share, capacity_for_one_user};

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

/// A peer's or a client's permit to open a replica.
pub type Turn<'a> = Either<SemaphorePermit<'a>, Permit>;

pub(crate) struct OpeningQueue {
    client_permits: Arc<Pool>,
    /// Permits for replicas that peers are waiting for.
    peer_permits: Semaphore,
    concurrency_max: usize,
    queued_max: usize,
    /// The queueing time of the last permit, in milliseconds.
    waited_ms: AtomicU64,
}

impl OpeningQueue {
    pub fn new() -> Self {
        OpeningQueue::with(CONCURRENCY_MAX, QUEUED_MAX)
    }

    fn with(concurrency_max: usize, queued_max: usize) -> Self {
        OpeningQueue {
            client_permits: Pool::new(capacity_for_one_user(concurrency_max)),
            peer_permits: Semaphore::new(concurrency_max),
            concurrency_max,
            queued_max,
            waited_ms: AtomicU64::new(0),
        }
    }

    /// Waits for a permit. Servers take turns. `wanted` resolves when a peer waits for the replica.
    pub async fn turn(&self, share: Share, wanted: impl Future<Output = ()>) -> Turn<'_> {
        let since = Instant::now();
        tokio::select! {
            biased;
            () = wanted => {
                let turn = self.peer_permits.acquire().await;
                Either::Left(turn.expect("the semaphore is never closed"))
            }
            turn = self.client_permits.take(share, 1) => {
                let waited_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.waited_ms.store(waited_ms, Ordering::Relaxed);
                Either::Right(turn)
            }
        }
    }

    /// Whether the queue is so long that a client should retry later or on another node. A server whose turn would
    /// come soon is not refused, however many requests other servers have.
    pub(crate) fn is_overloaded(&self, share: Share) -> bool {
        let queued = self.usage().waiting;
        let waited = Duration::from_millis(self.waited_ms.load(Ordering::Relaxed));
        let is_long = queued >= self.queued_max || (queued > 0 && waited > WAIT_MAX);
        is_long && self.client_permits.place_of(share) > self.concurrency_max
    }

    pub fn usage(&self) -> PoolUsage {
        self.client_permits.usage()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    fn busy() -> Share {
        Share::of_server(Some(&[1; 16]))
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_that_moves_too_slowly_is_overloaded() {
        let openings = OpeningQueue::with(1, 9);
        let first = openings.turn(busy(), pending()).await;
        let mut one = Box::pin(openings.turn(busy(), pending()));
        let mut two = Box::pin(openings.turn(busy(), pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        tokio::time::advance(WAIT_MAX + Duration::from_millis(1)).await;
        assert!(
            !openings.is_overloaded(busy()),
            "nobody has had to wait for long yet"
        );
        drop(first);
        let one = one.await;
        assert!(openings.is_overloaded(busy()));
        drop(one);
        let _two = two.await;
        assert!(!openings.is_overloaded(busy()), "nobody waits");
    }

    #[tokio::test]
    async fn only_those_who_wait_are_in_line() {
        let openings = OpeningQueue::with(1, 2);
        let first = openings.turn(busy(), pending()).await;
        assert!(!openings.is_overloaded(busy()));
        let mut one = Box::pin(openings.turn(busy(), pending()));
        let mut two = Box::pin(openings.turn(busy(), pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        assert!(openings.is_overloaded(busy()));
        let quiet = Share::of_server(Some(&[2; 16]));
        assert!(!openings.is_overloaded(quiet), "its turn would come next");
        let peers = openings.turn(busy(), ready(())).now_or_never();
        assert!(peers.is_some(), "what another node waits for has its turn");
        drop(two);
        assert!(
            !openings.is_overloaded(busy()),
            "a caller that gives up is not in line"
        );
        drop(first);
        let _second = one.await;
        assert_eq!(openings.usage().waiting, 0);
    }
}
