//! The channels in which this node has events to deliver to one subscription. No I/O; time is an argument.
//!
//! Invariants:
//! - A channel has at most one lease.
//! - A channel is in `entries` or in `overflow`, never in both.
//! - An event that arrives during a lease is not forgotten when the lease ends.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use accord_machine::Pos;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use tokio::time::Instant;

use super::retries::Retries;
use super::retries::Retry;
use crate::api::BatchAction;
use crate::api::FAILING_BATCHES_MAX;
use crate::api::FailingBatch;
use crate::api::Receipt;
use crate::api::SentBatch;

/// The number of entries, at about 300 bytes each, from which a sleeping channel takes only a bit.
pub(super) const ENTRIES_MAX: usize = 16_384;
/// The bounds of the delay before a batch that has failed more than once is sent again.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The bounds of the delay before a channel that could not be read is tried again.
const STALL_MIN: Duration = Duration::from_millis(25);
const STALL_MAX: Duration = Duration::from_secs(3);
/// The number of stalls from which a channel must pass a probe before each turn, so that no worker waits for it.
const PROBED_STALLS: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Awake,
    Asleep,
    Deleted,
}

/// A channel with events to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind {
    pub group: GroupId,
    pub server: [u8; 16],
    /// The time of its oldest such event.
    pub since_ms: u64,
    pub kind: Kind,
}

/// A channel whose next batch is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub group: GroupId,
    pub lease: u32,
    pub is_deleted: bool,
    /// The number of its deliveries that have failed since the last acknowledgement.
    pub failures: u32,
    /// The size to which failures have reduced its batches.
    pub events_max: Option<usize>,
    /// The number of consecutive turns in which it could not be read.
    pub stalls: u32,
    /// Whether this turn only checks that the channel can be read again.
    pub is_probe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEnd {
    /// A worker has the batch. The events after it begin at `next_since_ms`.
    Leased {
        batch: SentBatch,
        lease_ms: u64,
        next_since_ms: u64,
    },
    /// This node has nothing to deliver.
    Empty,
    Stalled,
    ProbePassed,
    /// The response had no room for the batch.
    Unused,
}

#[derive(Default)]
pub(super) struct Queue {
    entries: BTreeMap<GroupId, Entry>,
    /// The ready channels of each server, in order. Servers take turns.
    ready: BTreeMap<[u8; 16], BTreeMap<i64, GroupId>>,
    last_server: Option<[u8; 16]>,
    last_place: i64,
    /// The ends of delays and leases.
    timers: BTreeSet<(Instant, GroupId)>,
    overflow: GroupSet,
    /// A lower bound on the times of the events in `overflow`.
    overflow_since_ms: Option<u64>,
    /// The group at which the next refill begins.
    refill_from: u64,
    last_error: Option<(GroupId, String)>,
}

struct Entry {
    server: [u8; 16],
    since_ms: u64,
    state: State,
    retries: Retries,
    /// The length of its last lease.
    lease_ms: u64,
    stalls: u32,
    /// Whether the channel was added again since its turn began.
    has_news: bool,
    is_deleted: bool,
    /// Whether its last turn was for its deletion.
    has_sent_deletion: bool,
    has_passed_probe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready {
        place: i64,
    },
    Delayed {
        until: Instant,
    },
    Reading {
        lease: u32,
    },
    Leased {
        lease: u32,
        until: Instant,
        next_since_ms: u64,
    },
}

impl State {
    fn lease(self) -> Option<u32> {
        match self {
            State::Reading { lease } | State::Leased { lease, .. } => Some(lease),
            State::Ready { .. } | State::Delayed { .. } => None,
        }
    }
}

impl Queue {
    pub(super) fn add(&mut self, behind: Behind) {
        let (group, is_deleted) = (behind.group, behind.kind == Kind::Deleted);
        let known = self.entries.get(&group);
        let others = self.entries.len() - usize::from(known.is_some());
        let must_stay = known.is_some_and(|it| it.state.lease().is_some() || it.is_deleted);
        if behind.kind == Kind::Asleep && others >= ENTRIES_MAX && !must_stay {
            self.remove(group);
            self.overflow.insert(group);
            let oldest_ms = self.overflow_since_ms.unwrap_or(u64::MAX);
            self.overflow_since_ms = Some(oldest_ms.min(behind.since_ms));
            return;
        }
        match self.entries.get_mut(&group) {
            Some(entry) if is_deleted && !entry.is_deleted => {
                // The batch that may have been failing is gone.
                (entry.is_deleted, entry.has_news) = (true, true);
                entry.retries = Retries::default();
                if entry.state.lease().is_none() {
                    self.make_ready(group, false);
                }
            }
            Some(entry) => entry.has_news = true,
            None => {
                self.remove_overflow(group);
                let entry = Entry {
                    server: behind.server,
                    since_ms: behind.since_ms,
                    state: State::Reading { lease: 0 },
                    retries: Retries::default(),
                    lease_ms: 0,
                    stalls: 0,
                    has_news: false,
                    is_deleted,
                    has_sent_deletion: false,
                    has_passed_probe: false,
                };
                self.entries.insert(group, entry);
                self.make_ready(group, false);
            }
        }
    }

    /// Forgets a channel in which this node has nothing to deliver, unless it is leased or deleted.
    pub(super) fn dismiss(&mut self, group: GroupId) {
        let known = self.entries.get(&group);
        if known.is_none_or(|it| it.state.lease().is_none() && !it.is_deleted) {
            self.remove(group);
        }
    }

    /// Forgets a deleted channel, even if it is leased.
    pub(super) fn remove_deleted(&mut self, group: GroupId) {
        if self.entries.get(&group).is_some_and(|it| it.is_deleted) {
            self.remove(group);
        }
    }

    /// Begins the turn of the next channel. One that has failed goes alone, so it waits unless it `is_first`.
    pub(super) fn begin_turn(&mut self, lease: u32, is_first: bool) -> Option<Turn> {
        let after = self.last_server.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.ready.range((after, Bound::Unbounded));
        let (server, groups) = later.chain(&self.ready).next()?;
        let (server, group) = (*server, *groups.values().next()?);
        let entry = self.entries.get_mut(&group)?;
        if entry.retries.failures > 0 && !is_first {
            return None;
        }
        (entry.has_news, entry.has_sent_deletion) = (false, entry.is_deleted);
        let turn = Turn {
            group,
            lease,
            is_deleted: entry.is_deleted,
            failures: entry.retries.failures,
            events_max: entry.retries.events_max,
            stalls: entry.stalls,
            is_probe: entry.stalls >= PROBED_STALLS && !entry.has_passed_probe,
        };
        self.last_server = Some(server);
        self.set_state(group, State::Reading { lease });
        Some(turn)
    }

    pub(super) fn end_turn(&mut self, turn: Turn, end: TurnEnd, now: Instant) {
        let (group, lease) = (turn.group, turn.lease);
        let entry = self.entries.get_mut(&group);
        let Some(entry) = entry.filter(|it| it.state == State::Reading { lease }) else {
            return;
        };
        match end {
            TurnEnd::Leased {
                batch,
                lease_ms,
                next_since_ms,
            } => {
                let until = now + Duration::from_millis(lease_ms);
                entry.lease_ms = lease_ms;
                entry.retries.sent = Some(Box::new(batch));
                (entry.stalls, entry.has_passed_probe) = (0, false);
                let state = State::Leased {
                    lease,
                    until,
                    next_since_ms,
                };
                self.set_state(group, state);
            }
            TurnEnd::Empty if entry.has_news => self.make_ready(group, false),
            TurnEnd::Empty => self.remove(group),
            TurnEnd::Stalled => {
                (entry.stalls, entry.has_passed_probe) = (entry.stalls.saturating_add(1), false);
                let until = now + backoff(STALL_MIN, STALL_MAX, turn.stalls);
                self.set_state(group, State::Delayed { until });
            }
            TurnEnd::ProbePassed => {
                entry.has_passed_probe = true;
                self.make_ready(group, true);
            }
            TurnEnd::Unused => self.make_ready(group, true),
        }
    }

    /// Handles a committed acknowledgement. Another node may have issued its lease.
    pub(super) fn acknowledge(&mut self, group: GroupId, lease: u32, pos: Pos, is_caught_up: bool) {
        let Some(entry) = self.entries.get_mut(&group) else {
            return;
        };
        entry.retries.acknowledge(pos);
        self.last_error.take_if(|(failed, _)| *failed == group);
        // After a late acknowledgement, the next batch still waits for the worker that has the repeat.
        if entry.state.lease().is_some_and(|own| own != lease) {
            return;
        }
        if let State::Leased { next_since_ms, .. } = entry.state {
            entry.since_ms = next_since_ms;
        }
        match is_caught_up && !entry.is_deleted {
            true => self.remove(group),
            false => self.make_ready(group, false),
        }
    }

    /// Changes a receipt's batch. Returns false if that is not the channel's current one.
    pub(super) fn act(&mut self, receipt: &Receipt, action: BatchAction, now: Instant) -> bool {
        let group = GroupId(receipt.group);
        let Some(entry) = self.entries.get_mut(&group) else {
            return false;
        };
        let mut state = entry.state;
        match (action, &mut state) {
            (BatchAction::Extend { lease_ms }, State::Leased { lease, until, .. })
                if *lease == receipt.lease =>
            {
                *until = now + Duration::from_millis(lease_ms.unwrap_or(entry.lease_ms));
                self.set_state(group, state);
                true
            }
            (BatchAction::Extend { .. }, _) => false,
            (BatchAction::Halve | BatchAction::Isolate, _) => {
                let is_current = entry.retries.request(receipt, action);
                if is_current && matches!(state, State::Delayed { .. }) {
                    self.make_ready(group, false);
                }
                is_current
            }
        }
    }

    /// Ends a lease without an acknowledgement. Returns false if it is not the channel's current one.
    pub(super) fn fail(
        &mut self,
        (group, lease): (GroupId, u32),
        delay: Option<Duration>,
        error: Option<&str>,
        now: Instant,
    ) -> bool {
        let entry = self.entries.get_mut(&group);
        let Some(entry) = entry.filter(|it| it.state.lease() == Some(lease)) else {
            return false;
        };
        if entry.is_deleted && !entry.has_sent_deletion {
            // The deletion is another batch, which has not failed.
            self.make_ready(group, false);
            return true;
        }
        let Retry::Again(repeats) = entry.retries.fail() else {
            self.make_ready(group, false);
            return true;
        };
        let usual = repeats.checked_sub(1);
        let delay = delay.or(usual.map(|it| backoff(RETRY_MIN, RETRY_MAX, it)));
        match delay.filter(|it| !it.is_zero()) {
            Some(delay) => self.set_state(group, State::Delayed { until: now + delay }),
            None => self.make_ready(group, false),
        }
        if let Some(error) = error {
            self.last_error = Some((group, error.to_owned()));
        }
        true
    }

    /// Ends the delays and leases that are due. Returns the number of those leases.
    pub(super) fn expire(&mut self, now: Instant) -> u64 {
        let mut expired = 0;
        while let Some(&(_, group)) = self.timers.first().filter(|(at, _)| *at <= now) {
            let entry = &self.entries[&group];
            match entry.state.lease() {
                Some(lease) => expired += u64::from(self.fail((group, lease), None, None, now)),
                // A stalled channel has been woken, and must have its turn before it sleeps again.
                None => self.make_ready(group, entry.stalls > 0),
            }
        }
        expired
    }

    /// Returns up to `limit` channels of the overflow for which there is room. They stay until they are added or dismissed.
    pub(super) fn refill(&mut self, limit: usize) -> Vec<GroupId> {
        if !self.needs_refill() {
            return Vec::new();
        }
        if (self.overflow.starting_at(GroupId(self.refill_from)).next()).is_none() {
            self.refill_from = 0;
        }
        let next = self.overflow.starting_at(GroupId(self.refill_from));
        let groups: Vec<_> = next.take(limit).collect();
        self.refill_from = groups.last().map_or(0, |last| last.0 + 1);
        groups
    }

    pub(super) fn needs_refill(&self) -> bool {
        !self.overflow.is_empty() && self.entries.len() < ENTRIES_MAX - ENTRIES_MAX / 16
    }

    pub(super) fn remove_overflow(&mut self, group: GroupId) {
        if self.overflow.remove(group) && self.overflow.is_empty() {
            self.overflow_since_ms = None;
        }
    }

    pub(super) fn is_leased(&self, group: GroupId, lease: u32) -> bool {
        (self.entries.get(&group)).is_some_and(|it| it.state.lease() == Some(lease))
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.overflow.len()
    }

    pub(super) fn groups(&self) -> GroupSet {
        let mut groups = self.overflow.clone();
        self.entries.keys().for_each(|group| groups.insert(*group));
        groups
    }

    pub(super) fn since_ms(&self) -> Option<u64> {
        let times = self.entries.values().map(|it| it.since_ms);
        times.chain(self.overflow_since_ms).min()
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_ref().map(|(_, error)| error.as_str())
    }

    pub(super) fn failing(&self) -> Vec<FailingBatch> {
        let failing = self.entries.values().filter_map(|entry| {
            Some(FailingBatch {
                server: entry.server,
                batch: entry.retries.failing()?,
                attempts: entry.retries.failures,
            })
        });
        failing.take(FAILING_BATCHES_MAX).collect()
    }

    fn remove(&mut self, group: GroupId) {
        self.set_state(group, State::Reading { lease: 0 });
        self.entries.remove(&group);
        self.remove_overflow(group);
        self.last_error.take_if(|(failed, _)| *failed == group);
    }

    fn make_ready(&mut self, group: GroupId, is_urgent: bool) {
        self.last_place += 1;
        let place = match is_urgent {
            true => i64::MIN + self.last_place,
            false => self.last_place,
        };
        self.set_state(group, State::Ready { place });
    }

    /// Keeps `ready` and `timers` in step with the entry.
    fn set_state(&mut self, group: GroupId, state: State) {
        let Some(entry) = self.entries.get_mut(&group) else {
            return;
        };
        match std::mem::replace(&mut entry.state, state) {
            State::Ready { place } => {
                let groups = self.ready.entry(entry.server).or_default();
                groups.remove(&place);
                if groups.is_empty() {
                    self.ready.remove(&entry.server);
                }
            }
            State::Delayed { until } | State::Leased { until, .. } => {
                self.timers.remove(&(until, group));
            }
            State::Reading { .. } => {}
        }
        match state {
            State::Ready { place } => {
                let groups = self.ready.entry(entry.server).or_default();
                groups.insert(place, group);
            }
            State::Delayed { until } | State::Leased { until, .. } => {
                self.timers.insert((until, group));
            }
            State::Reading { .. } => {}
        }
    }
}

fn backoff(least: Duration, most: Duration, doublings: u32) -> Duration {
    most.min(least * (1 << doublings.min(16)))
}

#[cfg(test)]
mod tests {
    use super::super::retries::tests::sent;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn behind(group: u64, server: u8, kind: Kind) -> Behind {
        Behind {
            group: GroupId(group),
            server: [server; 16],
            since_ms: group,
            kind,
        }
    }

    /// Leases the next channel for a second.
    fn lease(queue: &mut Queue, number: u32, now: Instant) -> Option<Turn> {
        let turn = queue.begin_turn(number, true)?;
        let end = TurnEnd::Leased {
            batch: sent(0, 1),
            lease_ms: 1_000,
            next_since_ms: 500,
        };
        queue.end_turn(turn, end, now);
        Some(turn)
    }

    #[test]
    fn servers_take_turns() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for (group, server) in [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2)] {
            queue.add(behind(group, server, Kind::Asleep));
        }
        let order = std::iter::from_fn(|| lease(&mut queue, 1, now)).map(|it| it.group.0);
        assert_eq!(order.collect::<Vec<_>>(), [1, 4, 2, 5, 3]);
    }

    #[test]
    fn a_leased_channel_waits_for_its_own_acknowledgement() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        lease(&mut queue, 7, now).unwrap();
        queue.add(behind(1, 1, Kind::Awake));
        queue.dismiss(GroupId(1));
        queue.acknowledge(GroupId(1), 6, Pos::of(1), true);
        assert_eq!((queue.has_ready(), queue.since_ms()), (false, Some(1)));
        queue.acknowledge(GroupId(1), 7, Pos::of(1), false);
        assert_eq!((queue.has_ready(), queue.since_ms()), (true, Some(500)));
        lease(&mut queue, 8, now).unwrap();
        queue.acknowledge(GroupId(1), 8, Pos::of(1), true);
        assert_eq!((queue.len(), queue.next_timer()), (0, None));
    }

    #[test]
    fn only_a_running_lease_is_extended() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let (receipt, extend) = (sent(0, 1).receipt, |lease_ms| BatchAction::Extend {
            lease_ms,
        });
        queue.add(behind(1, 1, Kind::Awake));
        lease(&mut queue, receipt.lease, now).unwrap();
        assert!(queue.act(&receipt, extend(Some(5_000)), now));
        assert_eq!(queue.expire(now + 4 * SECOND), 0);
        assert!(queue.act(&receipt, extend(None), now + 2 * SECOND));
        assert_eq!(queue.expire(now + 3 * SECOND), 1);
        assert!(!queue.act(&receipt, extend(None), now));
        lease(&mut queue, receipt.lease + 1, now).unwrap();
        assert!(!queue.act(&receipt, extend(None), now));
    }

    #[test]
    fn an_event_during_an_empty_read_keeps_the_channel() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        let turn = queue.begin_turn(1, true).unwrap();
        queue.add(behind(1, 1, Kind::Awake));
        queue.end_turn(turn, TurnEnd::Empty, now);
        let turn = queue.begin_turn(2, true).unwrap();
        queue.end_turn(turn, TurnEnd::Empty, now);
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn a_failing_batch_goes_alone_and_ever_later() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        let mut delays = Vec::new();
        for attempt in 0..9 {
            assert!(attempt == 0 || queue.begin_turn(1, false).is_none());
            assert_eq!(lease(&mut queue, 1, now).unwrap().failures, attempt);
            now += SECOND;
            assert_eq!(queue.expire(now), 1);
            let due = queue.next_timer().unwrap_or(now);
            delays.push((due - now).as_secs());
            now = due;
            assert_eq!(queue.expire(now), 0);
        }
        assert_eq!(delays, [0, 1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn sleeping_channels_overflow_and_all_get_their_turn() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let count = 2 * ENTRIES_MAX as u64;
        (1..=count).for_each(|group| queue.add(behind(group, 1, Kind::Asleep)));
        queue.add(behind(count, 2, Kind::Awake));
        assert_eq!(queue.entries.len(), ENTRIES_MAX + 1);
        assert_eq!(queue.groups().len() as u64, count);
        let mut served = Vec::new();
        while let Some(turn) = lease(&mut queue, 1, now) {
            served.push(turn.group.0);
            queue.acknowledge(turn.group, 1, Pos::of(1), true);
            for group in queue.refill(256) {
                queue.add(behind(group.0, 1, Kind::Asleep));
            }
        }
        assert_eq!(served[..2], [1, count], "a live channel does not wait");
        served.sort_unstable();
        assert!(served.into_iter().eq(1..=count));
        assert_eq!((queue.len(), queue.since_ms()), (0, None));
    }

    #[test]
    fn a_channel_that_keeps_stalling_is_read_only_after_a_probe() {
        use TurnEnd::{ProbePassed, Stalled};
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        let probes = [Stalled, Stalled, Stalled, ProbePassed, Stalled, ProbePassed].map(|end| {
            let turn = queue.begin_turn(1, true).unwrap();
            queue.end_turn(turn, end, now);
            now += STALL_MAX;
            queue.expire(now);
            turn.is_probe
        });
        assert_eq!(probes, [false, false, true, true, false, true]);
        assert!(!lease(&mut queue, 2, now).unwrap().is_probe);
    }

    #[test]
    fn a_deletion_inherits_no_failure() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        lease(&mut queue, 1, now).unwrap();
        queue.add(behind(1, 1, Kind::Deleted));
        for (number, failures) in [(1, 0), (2, 1)] {
            assert!(queue.fail((GroupId(1), number), None, None, now));
            let turn = lease(&mut queue, number + 1, now).unwrap();
            assert_eq!((turn.is_deleted, turn.failures), (true, failures));
        }
    }

    #[test]
    fn a_deletion_follows_the_batch_that_is_out() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(behind(1, 1, Kind::Awake));
        lease(&mut queue, 1, now).unwrap();
        queue.add(behind(1, 1, Kind::Deleted));
        assert!(!queue.has_ready());
        queue.acknowledge(GroupId(1), 1, Pos::of(1), true);
        queue.dismiss(GroupId(1));
        assert!(lease(&mut queue, 2, now).unwrap().is_deleted);
        queue.remove_deleted(GroupId(1));
        assert_eq!((queue.len(), queue.next_timer()), (0, None));
    }
}
