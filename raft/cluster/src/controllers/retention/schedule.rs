//! Orders the groups that need a trim soon. Pure.
//!
//! Invariant: one task at a time trims a group, and the group stays scheduled until a task finds nothing to
//! do.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_storage::GroupId;

/// Groups that are due later than this are not kept, because the next scan finds them in time.
const HORIZON_MS: u64 = 25 * 60_000;
/// The number of groups at which the scan pauses. Groups that are not due yet may take half of it.
const ENTRIES_MAX: usize = 100_000;
/// The number of due groups that counts as a backlog.
const BACKLOG_MIN: usize = 1_024;
/// The minimum time between two trims of one group.
const TRIM_PAUSE_MS: u64 = 500;
/// The time that a replica leaves to the responsible node, and the delay after a failure.
const RETRY_PAUSE_MS: u64 = 5_000;
/// The delay while a stream holds back the trim. Most streams end within seconds.
const STREAMING_PAUSE_MS: u64 = 2_000;
/// The delay while a trim is not possible. It is long because each attempt may wake the channel.
const BLOCKED_PAUSE_MS: u64 = 30_000;

/// The smallest step back of the cluster's time that reschedules the groups.
const JUMP_MS_MIN: u64 = 1_000;

/// The result of one attempt to trim a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Nothing is due before this time, or at all.
    NotDue(Option<u64>),
    Trimmed,
    /// Another node is responsible for the group.
    Elsewhere,
    /// An open stream holds back the trim.
    Streaming,
    /// A job holds back the trim, or too few replicas are up.
    Blocked,
    Failed,
}

#[derive(Clone, Copy, Debug)]
enum Entry {
    Waiting {
        at_ms: u64,
    },
    /// Requests do not shorten a pause. `is_late`: another node has had its turn.
    Paused {
        is_late: bool,
    },
    /// `requested_ms` is the earliest request that arrived meanwhile.
    Running {
        requested_ms: Option<u64>,
    },
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    entries: BTreeMap<GroupId, Entry>,
    /// The groups that are not running, by time.
    order: BTreeSet<(u64, GroupId)>,
    /// The latest time since the clock last went back.
    latest_ms: u64,
}

impl Schedule {
    /// Schedules a group for `due_ms` at the latest.
    pub(super) fn request(&mut self, id: GroupId, due_ms: u64, now_ms: u64) {
        self.set_time(now_ms);
        let is_crowded = self.entries.len() >= ENTRIES_MAX / 2;
        let horizon_ms = now_ms.saturating_add(if is_crowded { 0 } else { HORIZON_MS });
        // Overdue groups take turns, however long they are overdue.
        let due_ms = due_ms.max(now_ms);
        match self.entries.get_mut(&id) {
            Some(Entry::Running { requested_ms }) => {
                *requested_ms = Some(requested_ms.map_or(due_ms, |it| it.min(due_ms)));
            }
            Some(Entry::Waiting { at_ms }) if due_ms < *at_ms => {
                self.order.remove(&(*at_ms, id));
                self.order.insert((due_ms, id));
                *at_ms = due_ms;
            }
            None if due_ms <= horizon_ms => {
                self.order.insert((due_ms, id));
                self.entries.insert(id, Entry::Waiting { at_ms: due_ms });
            }
            Some(Entry::Waiting { .. } | Entry::Paused { .. }) | None => {}
        }
    }

    /// Returns the next due group, and whether this node should trim it even if another is responsible.
    pub(super) fn take(&mut self, now_ms: u64) -> Option<(GroupId, bool)> {
        self.set_time(now_ms);
        let (_, id) = *self.order.first().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        self.order.pop_first();
        let running = Entry::Running { requested_ms: None };
        let before = self.entries.insert(id, running);
        Some((id, matches!(before, Some(Entry::Paused { is_late: true }))))
    }

    pub(super) fn finish(&mut self, id: GroupId, outcome: Outcome, now_ms: u64) {
        self.set_time(now_ms);
        let Some(Entry::Running { requested_ms }) = self.entries.remove(&id) else {
            return;
        };
        let pause_ms = match outcome {
            Outcome::NotDue(due_ms) => {
                for due_ms in due_ms.into_iter().chain(requested_ms) {
                    self.request(id, due_ms, now_ms);
                }
                return;
            }
            Outcome::Trimmed => TRIM_PAUSE_MS,
            Outcome::Elsewhere | Outcome::Failed => RETRY_PAUSE_MS,
            Outcome::Streaming => STREAMING_PAUSE_MS,
            Outcome::Blocked => BLOCKED_PAUSE_MS,
        };
        let is_late = matches!(outcome, Outcome::Elsewhere | Outcome::Failed);
        self.order.insert((now_ms.saturating_add(pause_ms), id));
        self.entries.insert(id, Entry::Paused { is_late });
    }

    /// Moves every group back with a clock that has jumped back. A pause would otherwise last for the whole jump. An
    /// early attempt is harmless, because it checks what is due.
    fn set_time(&mut self, now_ms: u64) {
        let jump_ms = self.latest_ms.saturating_sub(now_ms);
        self.latest_ms = self.latest_ms.max(now_ms);
        if jump_ms < JUMP_MS_MIN {
            return;
        }
        self.latest_ms = now_ms;
        let earlier = |(at_ms, id): &(u64, GroupId)| (at_ms.saturating_sub(jump_ms), *id);
        self.order = self.order.iter().map(earlier).collect();
        for entry in self.entries.values_mut() {
            if let Entry::Waiting { at_ms }
            | Entry::Running {
                requested_ms: Some(at_ms),
            } = entry
            {
                *at_ms = at_ms.saturating_sub(jump_ms);
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX
    }

    pub(super) fn is_behind(&self, now_ms: u64) -> bool {
        let last = self.order.iter().nth(BACKLOG_MIN - 1);
        last.is_some_and(|(at_ms, _)| *at_ms <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_jumps_back_prolongs_no_wait() {
        let (mut schedule, ahead_ms) = (Schedule::default(), 3_600_000);
        schedule.request(GroupId(1), 0, ahead_ms);
        assert_eq!(schedule.take(ahead_ms), Some((GroupId(1), false)));
        schedule.finish(GroupId(1), Outcome::Trimmed, ahead_ms);
        schedule.request(GroupId(2), 0, ahead_ms);
        assert_eq!(schedule.take(10), Some((GroupId(2), false)));
        assert_eq!(schedule.take(10), None);
        assert_eq!(schedule.take(10 + TRIM_PAUSE_MS), Some((GroupId(1), false)));
    }

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn the_earliest_request_counts_also_while_the_group_runs() {
        let mut schedule = Schedule::default();
        for due_ms in [900, 300, 600] {
            schedule.request(GROUP, due_ms, 0);
        }
        assert_eq!(schedule.take(299), None);
        assert_eq!(schedule.take(300), Some((GROUP, false)));
        schedule.request(GROUP, 0, 310);
        assert_eq!(schedule.take(1_000), None, "it is running");
        schedule.finish(GROUP, Outcome::NotDue(Some(9_000)), 320);
        assert_eq!(schedule.take(320), Some((GROUP, false)));
        schedule.finish(GROUP, Outcome::NotDue(None), 330);
        assert!(schedule.entries.is_empty() && schedule.order.is_empty());
    }

    #[test]
    fn a_follower_takes_over_after_a_pause_that_requests_do_not_shorten() {
        let mut schedule = Schedule::default();
        schedule.request(GROUP, 0, 0);
        schedule.take(0);
        schedule.finish(GROUP, Outcome::Elsewhere, 0);
        schedule.request(GROUP, 0, 1);
        assert_eq!(schedule.take(RETRY_PAUSE_MS - 1), None);
        assert_eq!(schedule.take(RETRY_PAUSE_MS), Some((GROUP, true)));
    }

    #[test]
    fn groups_that_are_not_due_leave_room_for_those_that_are() {
        let mut schedule = Schedule::default();
        schedule.request(GROUP, HORIZON_MS + 1, 0);
        assert!(schedule.entries.is_empty());
        for id in 0..ENTRIES_MAX as u64 {
            schedule.request(GroupId(id), 1_000, 0);
        }
        assert!(!schedule.is_full() && !schedule.is_behind(0) && schedule.is_behind(1_000));
        schedule.request(GroupId(u64::MAX), 0, 0);
        assert_eq!(schedule.take(0), Some((GroupId(u64::MAX), false)));
    }
}
