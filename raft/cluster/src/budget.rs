//! Memory for what is under way, and its bound.
//!
//! A task that accepts bytes from outside counts them here until they are no longer needed. When all is taken, the
//! next ones wait before they read on, and their bytes wait with those who send them.
//!
//! Invariants:
//! - What a holder needs is taken at once: nobody waits for more while it holds some.
//! - Only what is let in last exceeds the bound. So what is larger than all of it gets its turn, too.
//! - Those who wait are let in in the order in which they came.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

/// How often the bytes of a message on its way are in memory of one node, about: for its acknowledgement, as a
/// command, in the part that is sent, and in the log.
const COPIES: usize = 4;
/// What a message on its way takes besides, about.
const COMMAND_BYTES: usize = 512;

/// What so many bytes from a client take up in memory until they are answered.
#[must_use]
pub fn memory_of(bytes: usize) -> usize {
    COMMAND_BYTES + COPIES * bytes
}

/// See the module.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    taken: AtomicUsize,
    /// How many wait: giving back takes no lock while nobody does.
    waiting: AtomicUsize,
    relieved: Notify,
}

/// A part of a budget, given back when dropped.
#[derive(Debug)]
pub struct Hold {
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
            relieved: Notify::new(),
        })
    }

    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Bytes that are taken now.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Whether the last quarter has been begun. It is for those who have nothing under way: the others may
    /// all wait for one channel that does not get on, and each of them goes on when it is answered.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        self.taken() >= self.bytes_max / 4 * 3
    }

    /// Takes so much, unless all is taken.
    #[must_use]
    pub fn try_hold(self: &Arc<Self>, bytes: usize) -> Option<Hold> {
        self.try_take(bytes).then(|| Hold {
            budget: Arc::clone(self),
            bytes,
        })
    }

    /// Takes so much as soon as not all is taken. May be dropped at will.
    pub async fn hold(self: Arc<Self>, bytes: usize) -> Hold {
        if let Some(hold) = self.try_hold(bytes) {
            return hold;
        }
        let _waiting = Waiting::begin(&self);
        loop {
            let mut relieved = std::pin::pin!(self.relieved.notified());
            // Before looking again: what is given back from now on wakes this task.
            relieved.as_mut().enable();
            if let Some(hold) = self.try_hold(bytes) {
                // One release may have freed enough for several waiters.
                self.let_in();
                return hold;
            }
            relieved.await;
        }
    }

    /// As [`Budget::try_hold`], to be given back by hand.
    pub(crate) fn try_take(&self, bytes: usize) -> bool {
        let more = |taken: usize| (taken < self.bytes_max).then_some(taken + bytes);
        let order = Ordering::SeqCst;
        self.taken.fetch_update(order, order, more).is_ok()
    }

    /// Takes the bytes even beyond the budget, for a caller that was admitted before.
    pub(crate) fn take(&self, bytes: usize) {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn give_back(&self, bytes: usize) {
        self.taken.fetch_sub(bytes, Ordering::SeqCst);
        self.let_in();
    }

    /// Wakes the next waiter if the budget allows.
    fn let_in(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0
            && self.taken.load(Ordering::SeqCst) < self.bytes_max
        {
            self.relieved.notify_one();
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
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
        assert!(budget.is_tight());
        let large = budget.try_hold(1_000).unwrap();
        assert!(budget.try_hold(0).is_none());
        drop(small);
        assert!(budget.try_hold(0).is_none());
        drop(large);
        assert_eq!(budget.taken(), 0);
        assert!(!budget.is_tight() && budget.try_hold(1_000).is_some());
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
