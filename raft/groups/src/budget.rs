//! A memory budget for in-flight requests.
//!
//! A task reserves memory for the bytes that it accepts, and releases it when they are no longer needed. When
//! the budget is exhausted, tasks stop reading, which applies backpressure to the senders.
//!
//! Invariants:
//! - A task reserves all that it needs at once. It never waits for more while it holds a reservation.
//! - Only the last admitted reservation may exceed the limit, unless others grow. So a request larger than the whole
//!   budget is still admitted eventually.
//! - Waiters are admitted in FIFO order.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

/// The approximate number of copies of an in-flight message on one node: for its acknowledgement, as a
/// command, in the outgoing part, and in the log.
const COPIES: usize = 4;
/// The approximate fixed overhead of an in-flight message.
const COMMAND_BYTES: usize = 512;

/// Estimates the memory that a client request of `bytes` bytes uses until it is answered.
#[must_use]
pub fn memory_of(bytes: usize) -> usize {
    COMMAND_BYTES + COPIES * bytes
}

/// A limit on the bytes in flight, shared by many tasks.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    taken: AtomicUsize,
    /// The number of waiters. While it is zero, a release takes no lock.
    waiting: AtomicUsize,
    released: Notify,
}

/// A reservation from a budget, released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Budget> {
        Arc::new(Budget {
            bytes_max,
            taken: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            released: Notify::new(),
        })
    }

    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns the number of bytes currently reserved.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Whether at least three quarters of the budget are reserved.
    ///
    /// The last quarter is kept for clients with no request in flight. The other clients may all be waiting
    /// for one stalled channel, and each resumes when it receives its response.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.taken() >= self.bytes_max / 4 * 3
    }

    /// Reserves `bytes`, or returns `None` if the budget is exhausted.
    #[must_use]
    pub fn try_hold(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        self.try_take(bytes).then(|| Reservation {
            budget: Arc::clone(self),
            bytes,
        })
    }

    /// Reserves `bytes`, waiting while the budget is exhausted. Cancel safe.
    pub async fn hold(self: Arc<Self>, bytes: usize) -> Reservation {
        if let Some(hold) = self.try_hold(bytes) {
            return hold;
        }
        let _waiting = Waiting::begin(&self);
        loop {
            let mut released = std::pin::pin!(self.released.notified());
            // Register before checking again, so that any later release wakes this task.
            released.as_mut().enable();
            if let Some(hold) = self.try_hold(bytes) {
                // One release may have freed enough for several waiters.
                self.wake_next_waiter();
                return hold;
            }
            released.await;
        }
    }

    /// Like [`Budget::try_hold`], but the caller must release the bytes explicitly.
    pub(crate) fn try_take(&self, bytes: usize) -> bool {
        let more = |taken: usize| (taken < self.bytes_max).then_some(taken + bytes);
        let order = Ordering::SeqCst;
        self.taken.fetch_update(order, order, more).is_ok()
    }

    /// Reserves `bytes` even if that exceeds the limit. Only for callers that were already admitted.
    pub fn take(&self, bytes: usize) {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release_bytes(&self, bytes: usize) {
        self.taken.fetch_sub(bytes, Ordering::SeqCst);
        self.wake_next_waiter();
    }

    /// Wakes the next waiter if the budget allows.
    fn wake_next_waiter(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0
            && self.taken.load(Ordering::SeqCst) < self.bytes_max
        {
            self.released.notify_one();
        }
    }
}

impl Reservation {
    /// Enlarges the reservation at once, even beyond the limit. Waiting for more could deadlock.
    pub fn grow_to(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.bytes);
        self.budget.take(more);
        self.bytes += more;
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release_bytes(self.bytes);
    }
}

/// Counts as one waiter until dropped.
struct Waiting<'a>(&'a Budget);

impl Waiting<'_> {
    fn begin(budget: &Budget) -> Waiting<'_> {
        budget.waiting.fetch_add(1, Ordering::SeqCst);
        Waiting(budget)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_last_one_may_exceed_it_and_nobody_after_that() {
        let budget = Budget::new(100);
        let small = budget.try_hold(99).unwrap();
        assert!(budget.is_nearly_full());
        let large = budget.try_hold(1_000).unwrap();
        assert!(budget.try_hold(0).is_none());
        drop(small);
        assert!(budget.try_hold(0).is_none());
        drop(large);
        assert_eq!(budget.taken(), 0);
        assert!(!budget.is_nearly_full() && budget.try_hold(1_000).is_some());
    }

    #[test]
    fn those_who_wait_are_let_in_in_their_order() {
        let budget = Budget::new(100);
        let all = budget.try_hold(100).unwrap();
        let mut waiting: Vec<_> = (0..4)
            .map(|_| Box::pin(Arc::clone(&budget).hold(60)))
            .collect();
        for hold in &mut waiting {
            assert!(hold.now_or_never().is_none());
        }
        // One that gives up leaves its turn to the next.
        drop(waiting.remove(0));
        drop(all);
        let first = (&mut waiting[0]).now_or_never().unwrap();
        let second = (&mut waiting[1]).now_or_never().unwrap();
        assert!((&mut waiting[2]).now_or_never().is_none());
        drop(first);
        let third = (&mut waiting[2]).now_or_never().unwrap();
        drop((second, third));
        drop(waiting);
        assert_eq!(budget.taken(), 0);
        assert_eq!(budget.waiting.load(Ordering::SeqCst), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn nobody_is_forgotten() {
        const HOLDERS: usize = 64;
        const ROUNDS: usize = 500;
        let budget = Budget::new(10);
        let holders = (0..HOLDERS).map(|holder| {
            let budget = Arc::clone(&budget);
            tokio::spawn(async move {
                for round in 0..ROUNDS {
                    let hold = Arc::clone(&budget).hold((holder + round) % 7).await;
                    tokio::task::yield_now().await;
                    drop(hold);
                }
            })
        });
        for holder in holders.collect::<Vec<_>>() {
            holder.await.unwrap();
        }
        assert_eq!(budget.taken(), 0);
    }
}
