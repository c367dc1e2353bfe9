//! A [`Ledger`] that tasks share, wait for, and hold permits of.
//!
//! Invariant: a task never waits for a pool while its permit holds some of it, so waiting cannot deadlock.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use tokio::sync::oneshot;

use super::Ledger;
use super::Share;
use super::Ticket;

/// A request with a timeout is refused at once if its server and its user together have this many waiting. Each of
/// them holds an HTTP connection, and one server must not use all of those.
const WAITING_MAX: usize = 1_024;
/// The number of passes for which a turn waits for a backlog of tasks. Other work then cannot starve paced work.
const YIELDS_MAX: usize = 8;

/// A resource that servers and users share fairly.
#[derive(Debug)]
pub struct Pool {
    ledger: Mutex<Ledger<oneshot::Sender<()>>>,
    refusals: AtomicU64,
}

/// An amount of a pool, which may be zero. It is released on drop.
#[derive(Debug)]
pub struct Permit {
    pool: Arc<Pool>,
    share: Share,
    amount: usize,
}

/// A pool's figures for the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolUsage {
    pub capacity: usize,
    pub taken: usize,
    pub waiting: usize,
    /// The number of requests that were refused or timed out since the node started.
    pub refusals: u64,
}

impl Pool {
    #[must_use]
    pub fn new(capacity: usize) -> Arc<Pool> {
        Arc::new(Pool {
            ledger: Mutex::new(Ledger::new(capacity)),
            refusals: AtomicU64::new(0),
        })
    }

    /// Returns a permit that holds nothing yet.
    #[must_use]
    pub fn permit(self: &Arc<Self>, share: Share) -> Permit {
        Permit {
            pool: Arc::clone(self),
            share,
            amount: 0,
        }
    }

    /// Takes `amount` without waiting. A failure counts as a refusal.
    #[must_use]
    pub fn try_take(self: &Arc<Self>, share: Share, amount: usize) -> Option<Permit> {
        let mut permit = self.permit(share);
        permit.resize_or_refuse(amount).then_some(permit)
    }

    /// Waits for `amount`. The caller must limit the number of waiting tasks. Cancel safe.
    pub async fn take(self: &Arc<Self>, share: Share, amount: usize) -> Permit {
        let mut permit = self.permit(share);
        permit.resize(amount).await;
        permit
    }

    /// Waits for `amount`, at most for `wait_max`. Cancel safe.
    pub async fn take_within(
        self: &Arc<Self>,
        share: Share,
        amount: usize,
        wait_max: Duration,
    ) -> Option<Permit> {
        let mut permit = self.permit(share);
        let is_granted = permit.resize_within(amount, wait_max).await;
        is_granted.then_some(permit)
    }

    /// Takes one unit, and then lets the other ready tasks run first. This paces work that does not wait for anything,
    /// and so would never hold two units at once: each pass of the scheduler runs at most `capacity` such tasks.
    pub async fn turn(self: &Arc<Self>, share: Share) -> Permit {
        let turn = self.take(share, 1).await;
        turn.yield_to_others().await;
        turn
    }

    /// Whether a request of this share's server is waiting.
    #[must_use]
    pub fn has_waiting(&self, share: Share) -> bool {
        lock(&self.ledger).waiting_of(share).0 > 0
    }

    /// Estimates how many grants would precede a new request of this share's server.
    #[must_use]
    pub fn place_of(&self, share: Share) -> usize {
        let ledger = lock(&self.ledger);
        (ledger.waiting_of(share).0 + 1) * ledger.waiting_servers()
    }

    #[must_use]
    pub fn usage(&self) -> PoolUsage {
        let ledger = lock(&self.ledger);
        PoolUsage {
            capacity: ledger.capacity(),
            taken: ledger.taken(),
            waiting: ledger.waiting(),
            refusals: self.refusals.load(Ordering::Relaxed),
        }
    }

    /// Changes the ledger, and then grants the requests that have come to fit.
    fn change<R>(&self, change: impl FnOnce(&mut Ledger<oneshot::Sender<()>>) -> R) -> R {
        let mut ledger = lock(&self.ledger);
        let result = change(&mut ledger);
        while let Some(waiter) = ledger.grant() {
            // A cancelled waiter releases its grant in `Waiter::drop`.
            let _ = waiter.send(());
        }
        result
    }

    /// Counts a refusal unless `is_granted`, and returns `is_granted`.
    fn count(&self, is_granted: bool) -> bool {
        if !is_granted {
            self.refusals.fetch_add(1, Ordering::Relaxed);
        }
        is_granted
    }
}

impl Permit {
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amount
    }

    #[must_use]
    pub fn share(&self) -> Share {
        self.share
    }

    /// The second half of [`Pool::turn`], for a caller that limits only its wait in the queue.
    pub async fn yield_to_others(&self) {
        // Tokio moves the tasks of an overfull queue to its global queue, and serves that last. They go first here.
        let runtime = tokio::runtime::Handle::current().metrics();
        for _ in 0..YIELDS_MAX {
            tokio::task::yield_now().await;
            if runtime.global_queue_depth() == 0 {
                break;
            }
        }
    }

    /// Changes the amount if that is possible now. Shrinking always is.
    #[must_use]
    pub fn try_resize(&mut self, amount: usize) -> bool {
        let (share, from) = (self.share, self.amount);
        let is_allowed = from == amount
            || self.pool.change(|ledger| {
                let is_allowed = ledger.allows(share, from, amount);
                if is_allowed {
                    ledger.resize(share, from, amount);
                }
                is_allowed
            });
        if is_allowed {
            self.amount = amount;
        }
        is_allowed
    }

    /// Like [`Permit::try_resize`], for a caller that gives up if it fails.
    #[must_use]
    pub fn resize_or_refuse(&mut self, amount: usize) -> bool {
        let is_granted = self.try_resize(amount);
        self.pool.count(is_granted)
    }

    /// Changes the amount even beyond the limit. It corrects an estimate, once the memory is already in use.
    pub fn force_resize(&mut self, amount: usize) {
        let (share, from) = (self.share, std::mem::replace(&mut self.amount, amount));
        if from != amount {
            self.pool
                .change(|ledger| ledger.resize(share, from, amount));
        }
    }

    /// Changes the amount. If it has to wait, the permit holds nothing meanwhile. Cancel safe.
    pub async fn resize(&mut self, amount: usize) {
        if self.try_resize(amount) {
            return;
        }
        self.force_resize(0);
        let (sender, granted) = oneshot::channel();
        let share = self.share;
        let enqueue = |ledger: &mut Ledger<_>| ledger.enqueue(share, amount, sender);
        let mut waiter = Waiter {
            ticket: Some(self.pool.change(enqueue)),
            permit: self,
            amount,
        };
        // The ledger drops the sender only when the waiter cancels.
        let _ = granted.await;
        waiter.ticket = None;
        waiter.permit.amount = amount;
    }

    /// Like [`Permit::resize`], but returns false after `wait_max`, or at once if the share has too many requests
    /// waiting.
    pub async fn resize_within(&mut self, amount: usize, wait_max: Duration) -> bool {
        if self.try_resize(amount) {
            return true;
        }
        let (of_server, of_user) = lock(&self.pool.ledger).waiting_of(self.share);
        let is_granted = of_server + of_user < WAITING_MAX
            && tokio::time::timeout(wait_max, self.resize(amount))
                .await
                .is_ok();
        self.pool.count(is_granted)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.force_resize(0);
    }
}

/// Withdraws a request whose task has stopped waiting.
struct Waiter<'a> {
    permit: &'a mut Permit,
    /// `None` once the permit holds the amount.
    ticket: Option<Ticket>,
    amount: usize,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.permit.pool.change(|ledger| {
                if ledger.cancel(ticket).is_none() {
                    ledger.resize(self.permit.share, self.amount, 0);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn share(server: u8, user: usize) -> Share {
        Share::of_server(Some(&[server; 16])).with_user(user)
    }

    #[tokio::test]
    async fn a_cancelled_request_holds_nothing_even_if_it_was_granted() {
        let pool = Pool::new(1);
        let first = pool.take(share(1, 1), 1).await;
        let mut waiting = [1, 2, 3].map(|user| Box::pin(pool.take(share(1, user + 1), 1)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        let [granted, queued, last] = waiting;
        drop(queued);
        drop(first);
        drop(granted);
        drop(last.now_or_never().unwrap());
        let usage = pool.usage();
        assert_eq!((usage.taken, usage.waiting), (0, 0));
    }

    #[tokio::test]
    async fn a_permit_holds_nothing_while_it_waits() {
        let pool = Pool::new(100);
        let _one = pool.take(share(1, 1), 50).await;
        let mut two = pool.take(share(2, 1), 10).await;
        assert!(two.resize(50).now_or_never().is_none());
        assert_eq!((two.amount(), pool.usage().taken), (0, 50));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_refuses_only_its_own_server() {
        let (pool, wait_max) = (Pool::new(1), Duration::from_secs(1));
        let _held = pool.take(share(1, 0), 1).await;
        let request = |share| Box::pin(pool.take_within(share, 1, wait_max));
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|it| request(share(1, it))).collect();
        waiting.push(request(share(2, 0)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        let refused = request(share(1, WAITING_MAX)).now_or_never();
        assert!(matches!(refused, Some(None)));
        assert!(waiting.pop().unwrap().await.is_none());
        assert_eq!(pool.usage().refusals, 2);
    }
}
