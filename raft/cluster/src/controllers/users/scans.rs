//! Chooses the next work of the unfinished deletions, and remembers the channels that their scans have skipped.
//!
//! The directory has one cursor, which belongs to the running deletion and stays at its first unfinished channel.
//! Only the leader's memory holds the progress beyond it, so the next leader scans from that cursor again.
//!
//! Invariant: a scan has cleared all channels before its `next` cursor, except those in `skipped`.

use std::collections::BTreeMap;
use std::time::Duration;

use accord_machine::ScanCursor;
use accord_machine::ScanPlace;
use accord_machine::directory::Scanned;
use accord_machine::directory::user_deletions::Removed;
use bincode::Decode;
use bincode::Encode;
use tokio::time::Instant;

/// The pause after a failed retry, for all deletions together. A retry may wake its channel.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The number of skipped channels, in all deletions, at which the scans wait for the retries. It bounds the memory.
const SKIPPED_MAX: usize = 100_000;
/// The maximum number of skipped channels that a report names.
const NAMED_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Scans {
    /// By the number of the deletion.
    scans: BTreeMap<u64, Scan>,
    /// The place at which to continue, by the deletion and the group.
    skipped: BTreeMap<(u64, u64), ScanPlace>,
    /// The retries take turns, from this key of `skipped` on.
    turn: (u64, u64),
    retry_at: Option<Instant>,
    /// Whether channels were cleared since the last [`Task::Erase`].
    needs_erasure: bool,
}

struct Scan {
    /// `None` after the last channel.
    next: Option<ScanCursor>,
    /// The items that the directory has not counted yet.
    removed: Removed,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Stores the running deletion's progress in the directory.
    Record(Scanned),
    /// Clears a page of channels for the deletion with this number.
    Scan(u64, ScanCursor),
    /// Clears a page of one skipped channel.
    Retry(u64, ScanCursor),
    /// Requests an erasure, because no deletion can finish and do so.
    Erase,
    Wait(Instant),
}

/// The result of clearing one page.
pub(super) struct Cleared {
    pub(super) removed: Removed,
    /// The channels that have failed. All are before `next`.
    failed: Vec<ScanCursor>,
    next: Option<ScanCursor>,
}

/// The progress of one deletion's scan.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// `None` after the last channel.
    pub(crate) next_group: Option<u64>,
    pub(crate) skipped: u64,
    /// The groups of the first skipped channels.
    pub(crate) named: Vec<u64>,
}

impl Scans {
    /// `running` is the oldest unfinished deletion, `stored` its cursor in the directory, and `last` the newest.
    pub(super) fn next_task(
        &mut self,
        (running, stored): (u64, ScanCursor),
        last: u64,
        now: Instant,
    ) -> Task {
        self.scans = self.scans.split_off(&running);
        self.skipped = self.skipped.split_off(&(running, 0));
        let first_skipped = self.skipped_by(running).next();
        let scan = self.scans.entry(running).or_insert(Scan::at(stored));
        let (to, removed) = (
            first_skipped.or(scan.next),
            std::mem::take(&mut scan.removed),
        );
        if to != Some(stored) || removed != Removed::default() {
            return Task::Record(Scanned {
                number: running,
                from: stored,
                to,
                removed,
            });
        }
        let retry_at = self.retry_at.unwrap_or(now);
        let mut turns = self.skipped.range(self.turn..).chain(&self.skipped);
        if let Some((&(number, group), &place)) = turns.next().filter(|_| retry_at <= now) {
            return Task::Retry(number, ScanCursor { group, place });
        }
        // A later deletion starts once those before it have only skipped channels left.
        for number in (running..=last).take_while(|_| self.skipped.len() < SKIPPED_MAX) {
            let first = Scan::at(ScanCursor::FIRST);
            if let Some(from) = self.scans.entry(number).or_insert(first).next {
                return Task::Scan(number, from);
            }
        }
        match self.needs_erasure {
            true => Task::Erase,
            false => Task::Wait(retry_at),
        }
    }

    pub(super) fn record_scan(&mut self, number: u64, cleared: &Cleared) {
        if let Some(scan) = self.scans.get_mut(&number) {
            scan.next = cleared.next;
            scan.removed.add(cleared.removed);
            let failed = cleared.failed.iter();
            self.skipped
                .extend(failed.map(|it| ((number, it.group), it.place)));
            self.needs_erasure = true;
        }
    }

    pub(super) fn record_retry(&mut self, key: (u64, u64), cleared: &Cleared, now: Instant) {
        let (number, group) = key;
        if !cleared.failed.is_empty() {
            (self.turn, self.retry_at) = ((number, group + 1), Some(now + RETRY_INTERVAL));
        } else if let Some(scan) = self.scans.get_mut(&number) {
            scan.removed.add(cleared.removed);
            match cleared.next.filter(|next| next.group == group) {
                Some(rest) => self.skipped.insert(key, rest.place),
                None => self.skipped.remove(&key),
            };
            (self.turn, self.needs_erasure) = (key, true);
        }
    }

    pub(super) fn record_erasure(&mut self) {
        self.needs_erasure = false;
    }

    pub(super) fn report(&self, number: u64) -> Option<Report> {
        let named = self.skipped_by(number).take(NAMED_MAX);
        Some(Report {
            next_group: self.scans.get(&number)?.next.map(|it| it.group),
            skipped: self.skipped_by(number).count() as u64,
            named: named.map(|it| it.group).collect(),
        })
    }

    fn skipped_by(&self, number: u64) -> impl Iterator<Item = ScanCursor> {
        let own = self.skipped.range((number, 0)..=(number, u64::MAX));
        own.map(|(&(_, group), &place)| ScanCursor { group, place })
    }
}

impl Cleared {
    pub(super) fn up_to(next: Option<ScanCursor>) -> Cleared {
        Cleared {
            removed: Removed::default(),
            failed: Vec::new(),
            next,
        }
    }

    /// Leaves the rest of a channel to the retries. `from` is the start of the page.
    pub(super) fn skip(&mut self, group: u64, from: ScanCursor) {
        self.failed.push(match from.group == group {
            true => from,
            false => ScanCursor::start_of(group),
        });
        if self.next.is_some_and(|next| next.group == group) {
            self.next = Some(ScanCursor::start_of(group + 1));
        }
    }
}

impl Scan {
    fn at(cursor: ScanCursor) -> Scan {
        Scan {
            next: Some(cursor),
            removed: Removed::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANNELS: u64 = 3;

    /// A directory with two deletions. Each page is one channel, in which each user has one message.
    struct World {
        scans: Scans,
        running: u64,
        stored: ScanCursor,
        messages: u64,
        now: Instant,
    }

    impl World {
        fn new() -> World {
            World {
                scans: Scans::default(),
                running: 1,
                stored: ScanCursor::FIRST,
                messages: 0,
                now: Instant::now(),
            }
        }

        /// Works until it must wait or both deletions have finished, and then lets that time pass. Returns the work.
        fn run(&mut self, unreadable: &[u64]) -> String {
            let clear = |from: ScanCursor| {
                let next = ScanCursor::start_of(from.group + 1);
                let mut cleared = Cleared::up_to((from.group < CHANNELS).then_some(next));
                match unreadable.contains(&from.group) {
                    true => cleared.skip(from.group, from),
                    false => cleared.removed.messages = 1,
                }
                cleared
            };
            let mut work = Vec::new();
            while self.running <= 2 {
                let running = (self.running, self.stored);
                match self.scans.next_task(running, 2, self.now) {
                    Task::Record(scanned) => {
                        self.messages += scanned.removed.messages;
                        self.running += u64::from(scanned.to.is_none());
                        self.stored = scanned.to.unwrap_or(ScanCursor::FIRST);
                    }
                    Task::Scan(number, from) => {
                        work.push(format!("{number}.{}", from.group));
                        self.scans.record_scan(number, &clear(from));
                    }
                    Task::Retry(number, from) => {
                        work.push(format!("({number}.{})", from.group));
                        let key = (number, from.group);
                        self.scans.record_retry(key, &clear(from), self.now);
                    }
                    Task::Erase => {
                        work.push("erase".to_owned());
                        self.scans.record_erasure();
                    }
                    Task::Wait(until) => {
                        assert_eq!(until - self.now, RETRY_INTERVAL);
                        self.now = until;
                        break;
                    }
                }
            }
            work.join(" ")
        }
    }

    #[test]
    fn without_failures_the_deletions_run_in_order() {
        let mut world = World::new();
        assert_eq!(world.run(&[]), "1.1 1.2 1.3 2.1 2.2 2.3");
        assert_eq!(world.messages, 6);
    }

    #[test]
    fn an_unreadable_channel_delays_no_other_and_is_retried_alone() {
        let mut world = World::new();
        assert_eq!(world.run(&[2]), "1.1 1.2 (1.2) 1.3 2.1 2.2 2.3 erase");
        assert_eq!((world.running, world.stored.group), (1, 2));
        assert_eq!(world.scans.report(2).unwrap().named, [2]);
        assert_eq!(world.run(&[2]), "(2.2)");
        assert_eq!(world.run(&[2]), "(1.2)");
        assert_eq!(world.run(&[]), "(2.2) (1.2)");
        assert_eq!((world.running, world.messages), (3, 6));
    }

    #[test]
    fn the_next_leader_continues_at_the_first_skipped_channel() {
        let mut world = World::new();
        world.run(&[2]);
        world.scans = Scans::default();
        assert_eq!(world.run(&[]), "1.2 1.3 2.1 2.2 2.3");
    }
}
