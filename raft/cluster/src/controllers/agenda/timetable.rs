//! Decides when to check each group for due work. Pure: takes index rows and notifications, and yields the
//! groups to process.
//!
//! The on-disk index covers all groups. The timetable caches its earliest rows, up to a horizon that advances
//! page by page. Notifications from the replicas keep the cached rows current.
//!
//! Invariants:
//! - The timetable holds exactly the groups that the index lists up to the horizon.
//! - A group is processed by one task at a time, and is rescheduled until it has no due work.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_storage::GroupId;

/// The index is read `AHEAD_MS` ahead, and again once the horizon is less than `NEAR_MS` away. This avoids a
/// read on every event.
const AHEAD_MS: u64 = 10_000;
const NEAR_MS: u64 = 5_000;
/// The maximum number of cached groups. At this limit, index reads pause until entries are removed.
const ENTRIES_MAX: usize = 100_000;
/// The delay before rechecking a group that another node is responsible for. It is below two seconds, the
/// maximum delivery delay in a healthy cluster.
const LATE_MS: u64 = 1_500;
/// Bounds of the exponential backoff after a check that failed or found no change.
const PAUSE_MIN_MS: u64 = 500;
const PAUSE_MAX_MS: u64 = 30_000;
/// If the clock jumps back by more than this, all checks are rescheduled.
const BACKWARD_JUMP_MS: u64 = 1_000;
/// The delay before offering a job again that the executor rejected or dropped.
const REOFFER_DELAY_MS: u64 = 5_000;
/// The delay before rechecking a job that the executor holds or that another node is responsible for. It is
/// long because each check opens the channel, which may hibernate while its job waits for a slot.
const HELD_JOB_RECHECK_MS: u64 = 60_000;

/// The result of processing a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessResult {
    /// All due work is done, which a notification will confirm. The next check is at `next_ms` at the latest.
    Served { next_ms: Option<u64> },
    /// The executor accepted all due jobs. Other work is due at `next_ms`.
    Accepted { next_ms: Option<u64> },
    /// The executor had no capacity for some due jobs. Other work is due at `next_ms`.
    Refused { next_ms: Option<u64> },
    /// Another live node is responsible for the group.
    Elsewhere,
    /// Processing failed and must be retried.
    Failed,
}

#[derive(Debug)]
struct Entry {
    /// `None` if no work is due before the horizon any more. This occurs only while the group is being
    /// processed.
    due_ms: Option<u64>,
    check_ms: u64,
    /// The number of checks since the last notification.
    checks: u32,
    /// The last time that the group was processed as overdue.
    late_ms: Option<u64>,
    /// The group is being processed.
    is_processing: bool,
    /// A notification arrived during processing.
    stale: bool,
    /// The executor dropped a job during processing.
    job_dropped: bool,
}

/// The groups with work due soon, ordered by the time of their next check.
#[derive(Debug, Default)]
pub(super) struct Timetable {
    entries: BTreeMap<GroupId, Entry>,
    /// The next check of each group that is not being processed.
    checks: BTreeSet<(u64, GroupId)>,
    /// The last index position that was read.
    horizon: Option<(u64, GroupId)>,
    /// The latest time seen, used to detect that the clock jumped back.
    latest_ms: u64,
}

impl Timetable {
    /// Returns the index range to read next, as an exclusive start position and an end time. Returns `None`
    /// if the horizon is far enough ahead or the timetable is full.
    pub(super) fn next_index_range(&self, now_ms: u64) -> Option<(Option<(u64, GroupId)>, u64)> {
        let until_ms = now_ms.saturating_add(AHEAD_MS);
        let is_read = self
            .horizon
            .is_some_and(|(due_ms, _)| due_ms >= now_ms.saturating_add(NEAR_MS));
        let has_capacity = self.entries.len() < ENTRIES_MAX;
        (!is_read && has_capacity).then_some((self.horizon, until_ms))
    }

    /// Adds rows read from the index. `all` means that no further row precedes `until_ms`.
    pub(super) fn read(&mut self, rows: &[(u64, GroupId)], until_ms: u64, all: bool) {
        for (due_ms, group) in rows {
            match self.entries.get_mut(group) {
                None => self.insert(*group, *due_ms),
                Some(entry) if entry.due_ms.is_none() => entry.due_ms = Some(*due_ms),
                // The entry may come from a notification, which is newer than the row.
                Some(_) => {}
            }
        }
        let end = match all {
            true => Some((until_ms, GroupId(u64::MAX))),
            false => rows.last().copied(),
        };
        self.horizon = self.horizon.max(end);
    }

    /// Updates a group's due time after its agenda changed.
    pub(super) fn changed(&mut self, group: GroupId, due_ms: Option<u64>) {
        // A due time beyond the horizon is read from the index later.
        let near = due_ms.filter(|due_ms| self.horizon.is_none_or(|end| (*due_ms, group) <= end));
        match self.entries.get_mut(&group) {
            Some(entry) if entry.is_processing => (entry.due_ms, entry.stale) = (near, true),
            _ => {
                self.remove(group);
                if let Some(due_ms) = near {
                    self.insert(group, due_ms);
                }
            }
        }
    }

    /// Resets a group's backoff, because this node became its leader and is now responsible for its due work.
    pub(super) fn became_leader(&mut self, group: GroupId) {
        if let Some(entry) = self.entries.get_mut(&group) {
            match entry.is_processing {
                true => entry.stale = true,
                false => {
                    let due_ms = entry.due_ms;
                    self.changed(group, due_ms);
                }
            }
        }
    }

    /// Schedules an earlier check of a group, because the executor dropped one of its jobs.
    pub(super) fn job_dropped(&mut self, group: GroupId, now_ms: u64) {
        let Some(entry) = self.entries.get_mut(&group) else {
            return;
        };
        if entry.is_processing {
            entry.job_dropped = true;
            return;
        }
        let check_ms = entry.check_ms.min(now_ms.saturating_add(REOFFER_DELAY_MS));
        self.checks.remove(&(entry.check_ms, group));
        self.checks.insert((check_ms, group));
        entry.check_ms = check_ms;
    }

    /// Sets the current time. Call this before any other method. If the clock jumped back, every check is
    /// rescheduled to its group's due time.
    pub(super) fn set_time(&mut self, now_ms: u64) {
        if now_ms.saturating_add(BACKWARD_JUMP_MS) < self.latest_ms {
            self.latest_ms = now_ms;
            self.checks.clear();
            for (group, entry) in self
                .entries
                .iter_mut()
                .filter(|(_, entry)| !entry.is_processing)
            {
                entry.check_ms = entry.due_ms.unwrap_or(entry.check_ms);
                entry.late_ms = None;
                self.checks.insert((entry.check_ms, *group));
            }
        }
        self.latest_ms = self.latest_ms.max(now_ms);
    }

    /// Returns the time of the next check.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.checks.first().map(|(check_ms, _)| *check_ms)
    }

    /// Returns the next group to process, and whether its work is overdue.
    pub(super) fn take(&mut self, now_ms: u64) -> Option<(GroupId, bool)> {
        let (check_ms, group) = self.checks.first().copied()?;
        if check_ms > now_ms {
            return None;
        }
        self.checks.pop_first();
        let entry = self.entries.get_mut(&group)?;
        let late_ms = entry.due_ms.map(|due_ms| due_ms.saturating_add(LATE_MS));
        // Processing an overdue group opens it, although it may be hibernating because the executor holds
        // its jobs. So that happens at most every `HELD_JOB_RECHECK_MS`. The checks in between only test whether the
        // responsible node is up.
        let again_ms = entry
            .late_ms
            .map(|last_ms| last_ms.saturating_add(HELD_JOB_RECHECK_MS));
        let is_late = entry.checks > 0
            && late_ms.is_some_and(|late_ms| now_ms >= late_ms)
            && again_ms.is_none_or(|again_ms| now_ms >= again_ms);
        if is_late {
            entry.late_ms = Some(now_ms);
        }
        entry.is_processing = true;
        entry.checks = entry.checks.saturating_add(1);
        Some((group, is_late))
    }

    /// Records the result of processing a group, and schedules its next check.
    pub(super) fn finish_processing(&mut self, group: GroupId, what: ProcessResult, now_ms: u64) {
        let Some(entry) = self
            .entries
            .get_mut(&group)
            .filter(|entry| entry.is_processing)
        else {
            return;
        };
        entry.is_processing = false;
        let job_dropped = std::mem::take(&mut entry.job_dropped);
        let Some(due_ms) = entry.due_ms else {
            self.entries.remove(&group);
            return;
        };
        if what == ProcessResult::Failed {
            entry.late_ms = None;
        }
        if std::mem::take(&mut entry.stale) {
            (entry.checks, entry.late_ms) = (0, None);
            entry.check_ms = due_ms;
        } else {
            let doublings = entry.checks.saturating_sub(1).min(16);
            let pause_ms = (PAUSE_MIN_MS << doublings).min(PAUSE_MAX_MS);
            let (pause_ms, next_ms) = match what {
                ProcessResult::Served { next_ms } => (pause_ms, next_ms),
                ProcessResult::Accepted { next_ms } => (HELD_JOB_RECHECK_MS, next_ms),
                ProcessResult::Refused { next_ms } => (REOFFER_DELAY_MS, next_ms),
                ProcessResult::Elsewhere => (pause_ms.max(LATE_MS), None),
                ProcessResult::Failed => (pause_ms, None),
            };
            let pause_ms = if job_dropped {
                pause_ms.min(REOFFER_DELAY_MS)
            } else {
                pause_ms
            };
            let check_ms = now_ms.saturating_add(pause_ms);
            entry.check_ms = next_ms.map_or(check_ms, |next_ms| check_ms.min(next_ms.max(now_ms)));
        }
        self.checks.insert((entry.check_ms, group));
    }

    fn insert(&mut self, group: GroupId, due_ms: u64) {
        let entry = Entry {
            due_ms: Some(due_ms),
            check_ms: due_ms,
            checks: 0,
            late_ms: None,
            is_processing: false,
            stale: false,
            job_dropped: false,
        };
        self.checks.insert((due_ms, group));
        self.entries.insert(group, entry);
    }

    fn remove(&mut self, group: GroupId) {
        if let Some(entry) = self.entries.remove(&group) {
            self.checks.remove(&(entry.check_ms, group));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn read(table: &mut Timetable, rows: &[(u64, GroupId)], until_ms: u64) {
        table.read(rows, until_ms, true);
    }

    #[test]
    fn a_group_comes_at_its_time_and_again_until_it_is_done() {
        let mut table = Timetable::default();
        read(&mut table, &[(100, GROUP)], 10_000);
        assert_eq!(table.take(99), None);
        assert_eq!(table.next_ms(), Some(100));
        assert_eq!(table.take(100), Some((GROUP, false)));
        assert_eq!(table.take(9_000), None, "it is out");
        table.finish_processing(GROUP, ProcessResult::Failed, 200);
        assert_eq!(table.next_ms(), Some(200 + PAUSE_MIN_MS));
        assert_eq!(table.take(5_000), Some((GROUP, true)), "it is late now");
        table.finish_processing(GROUP, ProcessResult::Served { next_ms: None }, 5_001);
        table.changed(GROUP, None);
        assert_eq!(table.next_ms(), None);
    }

    #[test]
    fn what_another_node_leads_is_left_to_it_for_a_while() {
        let mut table = Timetable::default();
        read(&mut table, &[(100, GROUP)], 10_000);
        assert_eq!(table.take(100), Some((GROUP, false)));
        table.finish_processing(GROUP, ProcessResult::Elsewhere, 100);
        assert_eq!(table.next_ms(), Some(100 + LATE_MS));
        table.became_leader(GROUP);
        assert_eq!(
            table.take(101),
            Some((GROUP, false)),
            "until this one leads"
        );
    }

    #[test]
    fn a_group_that_another_node_sees_to_is_opened_rarely_but_looked_at() {
        let mut table = Timetable::default();
        read(&mut table, &[(100, GROUP)], 10_000);
        table.take(100);
        table.finish_processing(GROUP, ProcessResult::Elsewhere, 100);
        let (mut late, mut checks) = (Vec::new(), 0);
        let mut now_ms = 100;
        while now_ms < 200_000 {
            now_ms = table.next_ms().unwrap();
            let (_, is_late) = table.take(now_ms).unwrap();
            table.finish_processing(GROUP, ProcessResult::Elsewhere, now_ms);
            late.extend(is_late.then_some(now_ms));
            checks += 1;
        }
        assert_eq!(late[0], 100 + LATE_MS);
        assert!(
            late.len() >= 2 && checks > 2 * late.len(),
            "{late:?} of {checks}"
        );
        assert!(
            late.windows(2)
                .all(|two| two[1] - two[0] >= HELD_JOB_RECHECK_MS)
        );
        table.take(now_ms + HELD_JOB_RECHECK_MS);
        table.finish_processing(GROUP, ProcessResult::Failed, now_ms + HELD_JOB_RECHECK_MS);
        let soon_ms = table.next_ms().unwrap();
        assert_eq!(table.take(soon_ms), Some((GROUP, true)), "it did not work");
    }

    #[test]
    fn a_job_in_care_does_not_hide_what_is_due_next() {
        let mut table = Timetable::default();
        read(&mut table, &[(100, GROUP)], 10_000);
        table.take(100);
        let next_ms = Some(900);
        table.finish_processing(GROUP, ProcessResult::Accepted { next_ms }, 200);
        assert_eq!(table.next_ms(), Some(900));
        table.take(900);
        table.finish_processing(GROUP, ProcessResult::Accepted { next_ms: None }, 950);
        assert_eq!(table.next_ms(), Some(950 + HELD_JOB_RECHECK_MS));
        table.job_dropped(GROUP, 2_000);
        assert_eq!(table.next_ms(), Some(2_000 + REOFFER_DELAY_MS));
        table.job_dropped(GROUP, 3_000);
        assert_eq!(table.next_ms(), Some(2_000 + REOFFER_DELAY_MS), "no later");
        table.take(7_000);
        table.finish_processing(GROUP, ProcessResult::Refused { next_ms: None }, 7_001);
        assert_eq!(table.next_ms(), Some(7_001 + REOFFER_DELAY_MS));
        table.take(13_000);
        table.job_dropped(GROUP, 13_000);
        table.finish_processing(GROUP, ProcessResult::Accepted { next_ms: None }, 13_001);
        assert_eq!(
            table.next_ms(),
            Some(13_001 + REOFFER_DELAY_MS),
            "it was left meanwhile"
        );
        table.job_dropped(GroupId(8), 13_001);
    }

    #[test]
    fn news_while_it_is_attended_to_bring_it_again() {
        let mut table = Timetable::default();
        read(&mut table, &[(100, GROUP)], 10_000);
        table.take(100);
        table.changed(GROUP, Some(300));
        table.finish_processing(GROUP, ProcessResult::Served { next_ms: None }, 200);
        assert_eq!(table.next_ms(), Some(300));
        table.take(300);
        table.changed(GROUP, Some(99_000));
        table.finish_processing(GROUP, ProcessResult::Served { next_ms: None }, 301);
        assert_eq!(table.next_ms(), None, "that is beyond the horizon");
    }

    #[test]
    fn the_index_is_read_in_pages_and_no_further_than_needed() {
        let mut table = Timetable::default();
        assert_eq!(table.next_index_range(50), Some((None, 50 + AHEAD_MS)));
        table.read(&[(7, GROUP)], 50 + AHEAD_MS, false);
        assert_eq!(
            table.next_index_range(50),
            Some((Some((7, GROUP)), 50 + AHEAD_MS))
        );
        table.read(&[], 50 + AHEAD_MS, true);
        assert_eq!(table.next_index_range(50), None);
        assert_eq!(table.next_index_range(50 + AHEAD_MS - NEAR_MS), None);
        assert!(table.next_index_range(51 + AHEAD_MS - NEAR_MS).is_some());
        // The clock has gone back.
        assert_eq!(table.next_index_range(10), None);
    }

    #[test]
    fn a_clock_that_is_set_back_delays_nothing_but_by_itself() {
        let mut table = Timetable::default();
        table.set_time(90_000);
        read(&mut table, &[(100, GROUP)], 100_000);
        table.take(90_000);
        table.finish_processing(GROUP, ProcessResult::Failed, 90_000);
        table.set_time(89_900);
        assert_eq!(
            table.next_ms(),
            Some(90_000 + PAUSE_MIN_MS),
            "that is no jump"
        );
        table.set_time(2_000);
        assert_eq!(table.take(2_000), Some((GROUP, true)));
    }

    #[derive(Debug, Clone)]
    enum TimetableEvent {
        /// A group's first due time becomes this.
        Change {
            group: u64,
            in_ms: Option<u64>,
        },
        Pass {
            ms: u64,
        },
        Attend {
            fails: bool,
        },
    }

    fn step() -> impl Strategy<Value = TimetableEvent> {
        prop_oneof![
            (0..5_u64, proptest::option::of(0..30_000_u64))
                .prop_map(|(group, in_ms)| TimetableEvent::Change { group, in_ms }),
            (0..9_000_u64).prop_map(|ms| TimetableEvent::Pass { ms }),
            any::<bool>().prop_map(|fails| TimetableEvent::Attend { fails }),
        ]
    }

    proptest! {
        /// Whatever changes, and however late the index is read: what is due is given out, nothing is
        /// before its time, and in the end nothing is left that is due.
        #[test]
        fn what_is_due_is_given_out(steps in proptest::collection::vec(step(), 1..60), page in 1..4_usize) {
            let mut table = Timetable::default();
            let mut index: BTreeMap<u64, u64> = BTreeMap::new();
            let mut now_ms = 1_000;
            let read = |table: &mut Timetable, index: &BTreeMap<u64, u64>, now_ms| {
                while let Some((after, until_ms)) = table.next_index_range(now_ms) {
                    let mut rows: Vec<_> = index.iter().map(|(group, due_ms)| (*due_ms, GroupId(*group))).collect();
                    rows.sort_unstable();
                    rows.retain(|row| Some(*row) > after && row.0 <= until_ms);
                    let all = rows.len() <= page;
                    rows.truncate(page);
                    table.read(&rows, until_ms, all);
                }
            };
            let process = |table: &mut Timetable, index: &mut BTreeMap<u64, u64>, now_ms: u64, fails| {
                let (group, _) = table.take(now_ms)?;
                let due_ms = index.get(&group.0).copied();
                if fails {
                    table.finish_processing(group, ProcessResult::Failed, now_ms);
                } else {
                    index.remove(&group.0);
                    table.changed(group, None);
                    table.finish_processing(group, ProcessResult::Served { next_ms: None }, now_ms);
                }
                Some(due_ms)
            };
            for step in steps {
                read(&mut table, &index, now_ms);
                match step {
                    TimetableEvent::Change { group, in_ms } => {
                        let due_ms = in_ms.map(|in_ms| now_ms + in_ms - in_ms.min(500));
                        match due_ms {
                            Some(due_ms) => index.insert(group, due_ms),
                            None => index.remove(&group),
                        };
                        table.changed(GroupId(group), due_ms);
                    }
                    TimetableEvent::Pass { ms } => now_ms += ms,
                    TimetableEvent::Attend { fails } => {
                        if let Some(due_ms) = process(&mut table, &mut index, now_ms, fails) {
                            prop_assert!(due_ms.is_some_and(|due_ms| due_ms <= now_ms), "{due_ms:?}");
                        }
                    }
                }
            }
            now_ms += PAUSE_MAX_MS;
            read(&mut table, &index, now_ms);
            while process(&mut table, &mut index, now_ms, false).is_some() {}
            prop_assert!(index.values().all(|due_ms| *due_ms > now_ms), "{index:?}");
        }
    }
}
