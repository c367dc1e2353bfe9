//! The newest state of each channel that this node has returned, below which it serves no stale read (docs/adr/0061).
//!
//! Only recent watermarks are kept. A forgotten one leaves a bit, until a linearizable read has replaced it. Pure.

use std::collections::BTreeMap;
use std::mem;

use accord_machine::Extent;
use accord_machine::Pos;
use accord_storage::GroupId;
use accord_storage::GroupSet;

use crate::api::Consistency;
use crate::witness::ChannelEra;

/// The watermarks in each of the two generations. Together they take about 5 MB.
const GENERATION_MAX: usize = 16_384;

/// The part of a channel that a read concerns. Each has its own watermark, because jobs change no position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    History,
    Agenda,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Local,
    Remote,
}

/// The state of the replica from which a result comes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Seen {
    History(Extent),
    /// The refusal of a cursor, which has no position.
    Trimmed {
        oldest: u64,
    },
    /// The bounds of the number of applied entries during the read.
    Agenda {
        least: u64,
        most: u64,
    },
    /// A linearizable result from an earlier version, which reports no state.
    Unknown,
}

#[derive(Default)]
pub(super) struct Watermarks {
    recent: BTreeMap<Key, Watermark>,
    older: BTreeMap<Key, Watermark>,
    /// The channels whose watermark may be too low, by subject.
    forgotten: [GroupSet; 2],
    /// The number of times that watermarks were forgotten.
    losses: u64,
    /// The channels that more than one replica may have served. In any other, the local one is never behind.
    mixed: GroupSet,
}

/// The watermark at the start of a read. Reads that overlap may finish in any order.
pub(super) struct Ticket {
    key: Key,
    least: Watermark,
    is_forgotten: bool,
    losses: u64,
}

type Key = (GroupId, Subject, ChannelEra);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Watermark {
    pos: Pos,
    trimmed: u64,
    applied: u64,
}

impl Watermarks {
    pub(super) fn begin(&self, group: GroupId, subject: Subject, era: ChannelEra) -> Ticket {
        let key = (group, subject, era);
        Ticket {
            key,
            least: self.get(&key),
            is_forgotten: self.forgotten[subject as usize].contains(group),
            losses: self.losses,
        }
    }

    /// Whether only a linearizable read from `origin` is sure to reach the watermark.
    pub(super) fn needs_leader(&self, ticket: &Ticket, origin: Origin) -> bool {
        ticket.is_forgotten && (origin == Origin::Remote || self.mixed.contains(ticket.key.0))
    }

    /// Returns whether a result may be served, and if so raises the watermark.
    pub(super) fn accept(
        &mut self,
        ticket: &Ticket,
        origin: Origin,
        consistency: Consistency,
        seen: Seen,
    ) -> bool {
        let is_stale = consistency == Consistency::Stale;
        if is_stale && (self.needs_leader(ticket, origin) || !ticket.least.is_reached_by(seen)) {
            return false;
        }
        let (group, subject, _) = ticket.key;
        if origin == Origin::Remote {
            self.mixed.insert(group);
        }
        match seen {
            Seen::Unknown => self.forget([ticket.key]),
            // A watermark that was forgotten during the read may be above its result.
            Seen::History(_) | Seen::Agenda { .. } if !is_stale && ticket.losses == self.losses => {
                self.forgotten[subject as usize].remove(group);
            }
            Seen::History(_) | Seen::Agenda { .. } | Seen::Trimmed { .. } => {}
        }
        self.set(ticket.key, self.get(&ticket.key).raised_to(seen));
        true
    }

    /// Records that the local replica is about to be deleted. Its successor begins empty.
    pub(super) fn record_release(&mut self, group: GroupId) {
        self.mixed.insert(group);
    }

    fn get(&self, key: &Key) -> Watermark {
        let found = self.recent.get(key).or_else(|| self.older.get(key));
        found.copied().unwrap_or_default()
    }

    fn set(&mut self, key: Key, watermark: Watermark) {
        if watermark == Watermark::default() || self.recent.insert(key, watermark).is_some() {
            return;
        }
        self.older.remove(&key);
        if self.recent.len() == GENERATION_MAX {
            let oldest = mem::replace(&mut self.older, mem::take(&mut self.recent));
            self.forget(oldest.into_keys());
        }
    }

    fn forget(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.losses += 1;
        for (group, subject, _) in keys {
            self.forgotten[subject as usize].insert(group);
        }
    }
}

impl Watermark {
    fn is_reached_by(self, seen: Seen) -> bool {
        match seen {
            Seen::History(extent) => extent.pos >= self.pos && extent.oldest > self.trimmed,
            Seen::Trimmed { oldest } => oldest > self.trimmed,
            Seen::Agenda { least, .. } => least >= self.applied,
            Seen::Unknown => false,
        }
    }

    fn raised_to(mut self, seen: Seen) -> Watermark {
        match seen {
            Seen::History(Extent { pos, oldest, .. }) => {
                self.pos = self.pos.max(pos);
                return self.raised_to(Seen::Trimmed { oldest });
            }
            Seen::Trimmed { oldest } => self.trimmed = self.trimmed.max(oldest.saturating_sub(1)),
            Seen::Agenda { most, .. } => self.applied = self.applied.max(most),
            Seen::Unknown => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::Origin::*;
    use super::*;
    use crate::api::Consistency::*;

    const GROUP: GroupId = GroupId(1);

    fn head(seq: u64) -> Seen {
        Seen::History(Extent::of_posts(seq))
    }

    fn agenda(least: u64, most: u64) -> Seen {
        Seen::Agenda { least, most }
    }

    impl Watermarks {
        fn serves(&mut self, origin: Origin, consistency: Consistency, seen: Seen) -> bool {
            let subject = match seen {
                Seen::History(_) | Seen::Trimmed { .. } => Subject::History,
                Seen::Agenda { .. } | Seen::Unknown => Subject::Agenda,
            };
            let ticket = self.begin(GROUP, subject, ChannelEra::default());
            self.accept(&ticket, origin, consistency, seen)
        }

        fn read_many_other_channels(&mut self) {
            for group in (2..).map(GroupId).take(2 * GENERATION_MAX) {
                let ticket = self.begin(group, Subject::History, ChannelEra::default());
                assert!(self.accept(&ticket, Local, Stale, head(1)));
                assert!(self.recent.len() + self.older.len() < 2 * GENERATION_MAX);
            }
        }
    }

    #[test]
    fn no_replica_serves_less_than_another_has_served() {
        let trimmed = |oldest| Seen::Trimmed { oldest };
        for (first, second) in [
            (Local, Remote),
            (Remote, Local),
            (Remote, Remote),
            (Local, Local),
        ] {
            for (served, older, equal) in [
                (head(5), head(4), head(5)),
                (agenda(3, 5), agenda(4, 6), agenda(5, 5)),
                (trimmed(3), head(9), trimmed(3)),
                (trimmed(3), trimmed(2), trimmed(3)),
            ] {
                let mut marks = Watermarks::default();
                assert!(marks.serves(first, Stale, served));
                assert!(!marks.serves(second, Stale, older), "{older:?}");
                assert!(marks.serves(second, Stale, equal), "{equal:?}");
            }
        }
    }

    #[test]
    fn without_a_watermark_only_the_same_replica_needs_no_leader() {
        let mut marks = Watermarks::default();
        assert!(marks.serves(Local, Stale, head(5)));
        marks.read_many_other_channels();
        assert!(!marks.serves(Remote, Stale, head(4)));
        assert!(marks.serves(Local, Stale, head(5)));
        marks.read_many_other_channels();
        marks.record_release(GROUP);
        assert!(!marks.serves(Local, Stale, head(4)));
        assert!(marks.serves(Remote, Linearizable, head(6)));
        assert!(!marks.serves(Local, Stale, head(5)));
        assert!(marks.serves(Local, Stale, head(6)));
    }

    #[test]
    fn a_slow_read_does_not_replace_a_watermark_that_was_forgotten_meanwhile() {
        let mut marks = Watermarks::default();
        let slow = marks.begin(GROUP, Subject::Agenda, ChannelEra::default());
        assert!(marks.serves(Remote, Linearizable, Seen::Unknown));
        assert!(marks.accept(&slow, Remote, Linearizable, agenda(4, 4)));
        assert!(!marks.serves(Local, Stale, agenda(4, 4)));
        assert!(marks.serves(Local, Linearizable, agenda(5, 5)));
        assert!(marks.serves(Remote, Stale, agenda(5, 5)));
    }
}
