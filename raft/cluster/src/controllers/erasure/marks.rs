//! Decides when to delete the directory's old log entries, which read marks add without end. Pure.
//!
//! A backup can restore a point in time only if it has the log since the previous backup. So a cluster that
//! takes backups keeps the entries until a backup has them. Changes to relations end that wait at a limit. Read
//! marks do so only on a disk that is short of space.

/// The number of changes to relations and read marks after which the entries before them are due. They take up
/// to about 8 MB.
const STEP_CHANGES: u64 = 100_000;
/// The number of further steps for which due entries wait for a backup.
const BACKUP_STEPS_MAX: u64 = 40;

/// The state of the directory at one pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    /// The revision of the last change to a relation.
    pub(super) revision: u64,
    /// The number of read marks, which the revision does not count.
    pub(super) marks: u64,
    pub(super) is_disk_short: bool,
    pub(super) applied: u64,
    pub(super) now_ms: u64,
    /// The start of the newest finished backup.
    pub(super) backup_ms: Option<u64>,
}

impl Observed {
    fn step(self, counts_marks: bool) -> u64 {
        (self.revision + if counts_marks { self.marks } else { 0 }) / STEP_CHANGES
    }
}

#[derive(Debug, Default)]
pub(super) struct MarkLog {
    /// The step in which the last due entries were found. It is 0 after a restart, so the first pass finds the
    /// entries that the previous process has left.
    step: u64,
    due: Option<Observed>,
}

impl MarkLog {
    /// Returns the index below which entries can be deleted now. It comes from an earlier pass, so that a
    /// follower that is slightly behind still gets its entries from the log.
    pub(super) fn floor(&mut self, now: Observed) -> Option<u64> {
        let step = now.step(true);
        let Some(due) = self.due else {
            if step > self.step {
                (self.step, self.due) = (step, Some(now));
            }
            return None;
        };
        let awaits_backup = now
            .backup_ms
            .is_some_and(|backup_ms| backup_ms <= due.now_ms);
        let waited = now.step(false).saturating_sub(due.step(false));
        let needs_space = now.is_disk_short && now.marks >= STEP_CHANGES;
        if awaits_backup && waited < BACKUP_STEPS_MAX && !needs_space {
            return None;
        }
        self.due = None;
        Some(due.applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses one number as the applied index and as the time.
    fn at(steps: u64, moment: u64, backup_ms: Option<u64>) -> Observed {
        Observed {
            revision: steps * STEP_CHANGES,
            marks: 0,
            is_disk_short: false,
            applied: moment,
            now_ms: moment,
            backup_ms,
        }
    }

    #[test]
    fn entries_go_one_pass_after_each_step() {
        let mut log = MarkLog::default();
        let passes = [
            (0, 1),
            (0, 2),
            (1, 3),
            (1, 4),
            (1, 5),
            (1, 6),
            (3, 7),
            (3, 8),
        ];
        let floors = passes.map(|(steps, moment)| log.floor(at(steps, moment, None)));
        assert_eq!(
            floors,
            [None, None, None, Some(3), None, None, None, Some(7)]
        );
    }

    #[test]
    fn read_marks_wait_for_a_backup_unless_the_disk_is_short() {
        let marked = |steps: u64, moment, backup_ms| Observed {
            marks: steps * STEP_CHANGES,
            ..at(0, moment, Some(backup_ms))
        };
        let mut log = MarkLog::default();
        assert_eq!(log.floor(marked(1, 10, 5)), None);
        assert_eq!(log.floor(marked(1_000, 20, 5)), None);
        assert_eq!(log.floor(marked(1_000, 30, 25)), Some(10));
        assert_eq!(log.floor(marked(1_000, 40, 25)), None);
        let short = |moment| Observed {
            is_disk_short: true,
            ..marked(2_000, moment, 25)
        };
        let floors = [50, 60, 70, 80].map(|moment| log.floor(short(moment)));
        assert_eq!(floors, [Some(40), None, Some(60), None]);
    }

    #[test]
    fn entries_wait_for_a_backup_up_to_a_limit() {
        let mut log = MarkLog::default();
        assert_eq!(log.floor(at(1, 10, Some(5))), None);
        assert_eq!(log.floor(at(2, 20, Some(5))), None);
        assert_eq!(log.floor(at(2, 30, Some(25))), Some(10));
        assert_eq!(log.floor(at(2, 40, Some(25))), None);
        assert_eq!(log.floor(at(1 + BACKUP_STEPS_MAX, 50, Some(25))), None);
        assert_eq!(log.floor(at(2 + BACKUP_STEPS_MAX, 60, Some(25))), Some(40));
    }
}
