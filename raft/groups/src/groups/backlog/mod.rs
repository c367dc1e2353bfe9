//! The channels in which this node has events for durable subscriptions (docs/adr/0054). Replicas report to it, the
//! controllers in `controllers/subscriptions` complete it, and pulls take from it.
//!
//! The queues are only a cache of the channels' rows. A channel that is queued in vain costs a read, but one that is
//! missing is not delivered.
//!
//! Invariants, while the node knows a subscription:
//! - A group is marked in the store before its replica appends an entry. It stays marked until its replica is closed and no
//!   subscription is behind in it.
//! - A finding about a closed replica is dropped if the replica has opened since it was read.

mod queue;
mod replica;
mod retries;
mod sleeping;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::directory::subscriptions::SubscriptionId;
use accord_machine::directory::subscriptions::Version;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::BatchAction;
use crate::api::FailingBatch;
use crate::api::Lag;
use crate::api::Receipt;
use crate::api::Subscription;
use crate::api::SubscriptionStats;
use crate::api::Topic;
use crate::api::Visibility;
use crate::context::Context;
use crate::groups::timers::Timers;
use queue::Queue;

pub use queue::{Behind, Kind, Turn, TurnEnd};
pub(crate) use replica::ReplicaReports;
pub use sleeping::Finding;

/// The fact that records how far the node has compared its channels with the subscriptions. It exists while there are any.
pub const PROGRESS_FACT: &str = "subscriptions checked";

pub struct Backlog {
    ctx: Arc<Context>,
    timers: Arc<Timers>,
    /// Whether the node may have subscriptions. It changes only under the lock of `state`.
    is_active: AtomicBool,
    state: Mutex<State>,
    /// Changes under the lock of `state`, together with the queues.
    subscriptions: watch::Sender<Arc<Subscriptions>>,
    /// These wake the controllers of the open replicas and of the closed ones.
    pub leader_work: Notify,
    pub sweep_work: Notify,
    batches: AtomicU64,
    failed_batches: AtomicU64,
}

/// The subscriptions of the local directory, by server.
#[derive(Default)]
pub struct Subscriptions(BTreeMap<Option<[u8; 16]>, Vec<Subscription>>);

/// The properties of a channel that decide which subscriptions include it.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub server: [u8; 16],
    pub visibility: Visibility,
}

#[derive(Default)]
struct State {
    queues: BTreeMap<SubscriptionId, Queue>,
    /// No delay or lease ends before this.
    next_timer: Option<Instant>,
    /// The subscriptions whose queues may have room for more of their overflow.
    to_refill: BTreeSet<SubscriptionId>,
    open: BTreeMap<GroupId, replica::Open>,
    opened_count: u64,
    /// The groups that this node leads, and has not compared with the subscriptions since it began to.
    unchecked: BTreeSet<GroupId>,
    marked: GroupSet,
    /// The groups whose replicas have closed, and that no sweep has taken yet.
    closed: GroupSet,
    /// The groups that were open at any time since the current sweep began to read, unless they still are.
    was_open: GroupSet,
    /// The version of the directory for which the queues are complete.
    complete_for: Option<Version>,
}

impl Subscriptions {
    pub fn new(all: Vec<Subscription>) -> Subscriptions {
        let mut by_server = BTreeMap::<_, Vec<_>>::new();
        for subscription in all {
            let of_server = by_server.entry(subscription.server).or_default();
            of_server.push(subscription);
        }
        Subscriptions(by_server)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.0.values().flatten()
    }

    pub fn of_server(&self, server: [u8; 16]) -> impl Iterator<Item = &Subscription> {
        let scopes = [None, Some(server)].into_iter();
        scopes.filter_map(|scope| self.0.get(&scope)).flatten()
    }

    pub fn covering(&self, place: Place) -> impl Iterator<Item = &Subscription> {
        (self.of_server(place.server)).filter(move |it| it.covers(place.visibility))
    }
}

impl Backlog {
    pub fn new(ctx: &Arc<Context>, timers: &Arc<Timers>) -> Arc<Backlog> {
        // Replicas may open before the subscriptions are loaded. Without the fact, all channels are compared anyway.
        let is_active = !matches!(ctx.store.fact(PROGRESS_FACT), Ok(None));
        Arc::new(Backlog {
            ctx: Arc::clone(ctx),
            timers: Arc::clone(timers),
            is_active: AtomicBool::new(is_active),
            state: Mutex::default(),
            subscriptions: watch::Sender::default(),
            leader_work: Notify::new(),
            sweep_work: Notify::new(),
            batches: AtomicU64::new(0),
            failed_batches: AtomicU64::new(0),
        })
    }

    pub fn subscriptions(&self) -> Arc<Subscriptions> {
        Arc::clone(&self.subscriptions.borrow())
    }

    pub fn watch_subscriptions(&self) -> watch::Receiver<Arc<Subscriptions>> {
        self.subscriptions.subscribe()
    }

    /// Replaces the subscriptions, and has the groups that this node leads compared with those above `known_revision`.
    pub fn set_subscriptions(&self, subscriptions: Subscriptions, known_revision: u64) {
        let state = &mut *lock(&self.state);
        let mut gone = std::mem::take(&mut state.queues);
        for subscription in subscriptions.iter() {
            let queue = gone.remove(&subscription.id).unwrap_or_default();
            state.queues.insert(subscription.id, queue);
        }
        for id in gone.into_keys() {
            self.timers.offers.set(Topic(id), false);
        }
        let is_active = !state.queues.is_empty();
        if !is_active {
            self.ctx.store.delete_fact_unsynced(PROGRESS_FACT);
        }
        self.is_active.store(is_active, Ordering::SeqCst);
        for (group, open) in state.open.iter().filter(|_| is_active) {
            self.mark(&mut state.marked, *group);
            let is_new = |it: &Subscription| it.revision > known_revision;
            let has_new = |place| subscriptions.covering(place).any(is_new);
            if open.is_leader && open.place.is_none_or(has_new) {
                state.unchecked.insert(*group);
            }
        }
        self.subscriptions.send_replace(Arc::new(subscriptions));
        self.leader_work.notify_one();
    }

    pub fn add(&self, subscription: SubscriptionId, behind: Behind) {
        self.with_queue(&mut lock(&self.state), subscription, |it| it.add(behind));
    }

    /// Takes the subscription's next channel. See [`Queue::begin_turn`].
    pub fn take(self: &Arc<Self>, subscription: SubscriptionId, is_first: bool) -> Option<Ticket> {
        let lease = u32::try_from(accord_runtime::random() >> 32).expect("32 bits remain");
        let begin = |queue: &mut Queue| queue.begin_turn(lease, is_first);
        let turn = self.with_queue(&mut lock(&self.state), subscription, begin)??;
        Some(Ticket {
            backlog: Arc::clone(self),
            subscription,
            turn,
            end: TurnEnd::Stalled,
        })
    }

    /// Ends a lease without an acknowledgement, unless it has ended.
    pub fn fail(
        &self,
        subscription: SubscriptionId,
        lease: (GroupId, u32),
        delay: Option<Duration>,
        error: Option<&str>,
    ) {
        let fail = |queue: &mut Queue| queue.fail(lease, delay, error, Instant::now());
        if self.with_queue(&mut lock(&self.state), subscription, fail) == Some(true) {
            self.failed_batches.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Changes a receipt's batch. Returns false if that is not its channel's current one.
    pub fn act(&self, id: SubscriptionId, receipt: &Receipt, action: BatchAction) -> bool {
        let act = |queue: &mut Queue| queue.act(receipt, action, Instant::now());
        self.with_queue(&mut lock(&self.state), id, act) == Some(true)
    }

    pub fn failing(&self, id: &SubscriptionId) -> Vec<FailingBatch> {
        (lock(&self.state).queues.get(id)).map_or_else(Vec::new, Queue::failing)
    }

    pub fn is_leased(&self, id: &SubscriptionId, group: GroupId, lease: u32) -> bool {
        (lock(&self.state).queues.get(id)).is_some_and(|it| it.is_leased(group, lease))
    }

    /// Ends the delays and leases that are due. Returns the time at which the next may be.
    pub fn expire(&self, now: Instant) -> Option<Instant> {
        let state = &mut *lock(&self.state);
        if state.next_timer.is_some_and(|at| at <= now) {
            let is_due = |queue: &Queue| queue.next_timer().is_some_and(|at| at <= now);
            let due = state.queues.iter().filter(|(_, queue)| is_due(queue));
            for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
                let expired = self.with_queue(state, id, |it| it.expire(now));
                (self.failed_batches).fetch_add(expired.unwrap_or(0), Ordering::Relaxed);
            }
            state.next_timer = state.queues.values().filter_map(Queue::next_timer).min();
        }
        state.next_timer
    }

    pub fn count_batches(&self, count: usize) {
        self.batches.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Whether the queues have every channel that is behind in this version of the directory.
    pub fn is_complete_for(&self, version: Version) -> bool {
        let state = lock(&self.state);
        let covers = |own: Version| own.iter().zip(version).all(|(own, asked)| *own >= asked);
        state.unchecked.is_empty() && state.complete_for.is_some_and(covers)
    }

    pub fn set_complete_for(&self, version: Option<Version>) {
        lock(&self.state).complete_for = version;
    }

    /// Returns a subscription's channels that are behind, the time of their oldest event, and the last error.
    pub fn behind(&self, id: &SubscriptionId) -> (GroupSet, Option<u64>, Option<String>) {
        let state = lock(&self.state);
        state.queues.get(id).map_or_else(Default::default, |queue| {
            let error = queue.last_error().map(str::to_owned);
            (queue.groups(), queue.since_ms(), error)
        })
    }

    pub fn stats(&self) -> SubscriptionStats {
        let lag_of = |subscription: &Subscription| {
            let state = lock(&self.state);
            let queue = state.queues.get(&subscription.id)?;
            let lag = Lag {
                channels: queue.len(),
                since_ms: Some(queue.since_ms()?),
                ..Lag::default()
            };
            Some((subscription.clone(), lag))
        };
        SubscriptionStats {
            batches: self.batches.load(Ordering::Relaxed),
            failed_batches: self.failed_batches.load(Ordering::Relaxed),
            behind: self.subscriptions().iter().filter_map(lag_of).collect(),
        }
    }

    fn mark(&self, marked: &mut GroupSet, group: GroupId) {
        if !marked.contains(group) && group != accord_machine::DIRECTORY {
            marked.insert(group);
            self.ctx.store.set_marked(group, true);
        }
    }

    /// Changes a queue, and tells those who wait for it. Returns `None` for an unknown subscription.
    fn with_queue<T>(
        &self,
        state: &mut State,
        id: SubscriptionId,
        change: impl FnOnce(&mut Queue) -> T,
    ) -> Option<T> {
        let queue = state.queues.get_mut(&id)?;
        let had_ready = queue.has_ready();
        let result = change(queue);
        if queue.has_ready() != had_ready {
            self.timers.offers.set(Topic(id), !had_ready);
        }
        if let Some(at) = queue.next_timer()
            && state.next_timer.is_none_or(|known| at < known)
        {
            state.next_timer = Some(at);
            self.leader_work.notify_one();
        }
        if queue.needs_refill() && state.to_refill.insert(id) {
            self.sweep_work.notify_one();
        }
        Some(result)
    }
}

/// Whether the planted bug is enabled: a node queues a channel only for the commits that it sees as its leader.
#[cfg(any(feature = "planted-bugs", feature = "sim"))]
pub fn forgets_sleepers() -> bool {
    #[cfg(feature = "sim")]
    if crate::planted_membership::is_planted(crate::planted_membership::Bug::ForgottenSleepers) {
        return true;
    }
    #[cfg(feature = "planted-bugs")]
    if crate::planted::subscription_forgets_sleepers() {
        return true;
    }
    false
}

/// The turn of a channel. Dropping it without [`Ticket::end`] counts as a stall.
pub struct Ticket {
    backlog: Arc<Backlog>,
    subscription: SubscriptionId,
    pub turn: Turn,
    end: TurnEnd,
}

impl Ticket {
    pub fn end(mut self, end: TurnEnd) {
        self.end = end;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let end = |queue: &mut Queue| queue.end_turn(self.turn, self.end, Instant::now());
        let state = &mut lock(&self.backlog.state);
        self.backlog.with_queue(state, self.subscription, end);
    }
}
