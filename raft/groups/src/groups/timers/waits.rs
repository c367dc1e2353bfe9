//! Decides when a waiting job is due. Pure.
//!
//! The time of a job's next attempt comes from the clock of the leader that scheduled it. If that clock was
//! ahead and was corrected later, the job would be delayed by the clock's error. No executor delays a job by
//! more than [`RETRY_MS_MAX`], so a job with a longer wait is treated as due.

use accord_machine::channel::AgendaSummary;

use crate::api::RETRY_MS_MAX;

/// The maximum tolerated clock skew between two nodes.
const SKEW_MS_MAX: u64 = 60_000;

/// Whether an attempt is due, or is scheduled implausibly far in the future.
pub fn is_over(due_ms: u64, now_ms: u64) -> bool {
    due_ms.saturating_sub(now_ms) > RETRY_MS_MAX + SKEW_MS_MAX || due_ms <= now_ms
}

/// Returns a group's next due time, treating jobs with an implausible due time as due now.
///
/// This correction applies when the group's agenda changes or the group opens. For an unused group, the
/// on-disk index keeps the uncorrected time.
pub fn due(agenda_summary: &AgendaSummary, now_ms: u64) -> Option<u64> {
    match agenda_summary.jobs_due_ms {
        Some(due_ms) if is_over(due_ms, now_ms) => agenda_summary.due_ms.min(Some(now_ms)),
        Some(_) | None => agenda_summary.due_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn a_time_that_is_too_far_away_is_over() {
        for over in [0, NOW_MS - 1, NOW_MS, NOW_MS + 2 * RETRY_MS_MAX, u64::MAX] {
            assert!(is_over(over, NOW_MS), "{over}");
        }
        for ahead in [NOW_MS + 1, NOW_MS + RETRY_MS_MAX] {
            assert!(!is_over(ahead, NOW_MS), "{ahead}");
        }
    }

    #[test]
    fn messages_may_be_scheduled_for_any_time() {
        let far = NOW_MS + 100 * RETRY_MS_MAX;
        let agenda_summary = |due_ms, jobs_due_ms| AgendaSummary {
            due_ms,
            jobs_due_ms,
            ..AgendaSummary::default()
        };
        let check = |agenda_summary: AgendaSummary, expected| {
            assert_eq!(due(&agenda_summary, NOW_MS), expected)
        };
        check(agenda_summary(None, None), None);
        check(agenda_summary(Some(far), None), Some(far));
        check(agenda_summary(Some(far), Some(far)), Some(NOW_MS));
        check(agenda_summary(Some(0), Some(0)), Some(0));
        check(agenda_summary(Some(NOW_MS + 5), Some(far)), Some(NOW_MS));
        check(
            agenda_summary(Some(NOW_MS + 5), Some(NOW_MS + 5)),
            Some(NOW_MS + 5),
        );
    }
}
