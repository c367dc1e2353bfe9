//! Computes the cluster's time from the nodes' clocks, and classifies each clock's accuracy. Pure.
//!
//! A clock is represented by its *offset*: its reading minus this node's monotonic clock, in microseconds.
//!
//! The median of three clocks is correct as long as two of them are. If fewer clocks are known, the
//! previously agreed offset substitutes for the missing ones, so a clock that jumps is still outvoted.
//! Without a previous offset, the lower of two clocks wins. A timestamp in the future does more harm: a
//! channel's time never goes back, and the jump would expire the last day's idempotency keys.

use std::iter;

/// The maximum skew from the median. A clock beyond it is ignored, and its node should not lead.
const SKEW_MAX_US: u64 = 10_000_000;
/// The skew above which a warning is logged.
const SKEW_WARNING_US: u64 = 500_000;
/// The number of peer clocks needed to form a median with this node's clock.
pub const OTHERS_MIN: usize = 2;
/// The time after which a node that reaches no peer accepts a jump of its own clock as intentional.
const TRUST_JUMP_AFTER_US: i64 = 60_000_000;

/// Returns the offset to use: this node's own, unless it is too far from the expected offset.
pub(super) fn effective_offset(own: i64, expected: Option<i64>) -> i64 {
    expected
        .filter(|expected| own.abs_diff(*expected) > SKEW_MAX_US)
        .unwrap_or(own)
}

/// Returns the median offset. For an even number of clocks, returns the lower of the two middle values.
fn median(own: i64, others: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<_> = others.chain([own]).collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2]
}

/// Tracks the agreed offset.
#[derive(Debug)]
pub struct OffsetTracker {
    /// The cluster has only this node.
    is_alone: bool,
    agreed: Option<i64>,
    /// This node's own offset, when it last trusted its clock without a peer. It reveals a jump, but it has
    /// no weight against the peers' clocks.
    own_before: Option<i64>,
    /// The time since which this node's clock has disagreed with the expected offset while no peer was
    /// reachable.
    jumped_at_us: Option<i64>,
}

impl OffsetTracker {
    pub fn new(is_alone: bool) -> OffsetTracker {
        OffsetTracker {
            is_alone,
            agreed: None,
            own_before: None,
            jumped_at_us: None,
        }
    }

    pub fn set_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    /// Returns the median from the last call to [`OffsetTracker::judge`], or `None` if this node has no clock to
    /// compare with.
    pub fn agreed(&self) -> Option<i64> {
        self.agreed
    }

    /// Returns the offset that this node's clock is checked against: the agreed one, or else its own earlier one.
    pub fn expected(&self) -> Option<i64> {
        self.agreed.or(self.own_before)
    }

    /// Updates the agreed offset, and returns the expected one. `others` holds the peers' offsets, and
    /// `now_us` is monotonic time.
    pub fn judge(&mut self, own: i64, others: &[i64], now_us: i64) -> Option<i64> {
        if others.is_empty() && self.trusts_own_clock(own, now_us) {
            // In a cluster, there is no agreed time until a peer's clock has been read.
            self.agreed = self.is_alone.then_some(own);
            self.own_before = Some(own);
        }
        if !others.is_empty() {
            let missing = OTHERS_MIN.saturating_sub(others.len());
            let remembered = iter::repeat_n(self.agreed, missing).flatten();
            self.jumped_at_us = None;
            // Pad with the agreed offset, not with this node's own: a small error would shift the median
            // step by step.
            self.agreed = Some(median(own, others.iter().copied().chain(remembered)));
        }
        self.expected()
    }

    /// Whether a node that reaches no peer trusts its own clock. After a jump, it does so only after a delay.
    fn trusts_own_clock(&mut self, own: i64, now_us: i64) -> bool {
        let is_set = |expected: i64| own.abs_diff(expected) > SKEW_MAX_US;
        if !self.expected().is_some_and(is_set) {
            self.jumped_at_us = None;
            return self.is_alone || self.agreed.is_none();
        }
        let since_us = *self.jumped_at_us.get_or_insert(now_us);
        now_us.saturating_sub(since_us) >= TRUST_JUMP_AFTER_US
    }
}

/// The accuracy class of a clock. A clock returns to a better class only at half the threshold. This
/// hysteresis prevents repeated warnings and leadership transfers for a clock near a threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accuracy {
    #[default]
    Right,
    Skewed,
    Wrong,
}

impl Accuracy {
    pub fn next(self, off_us: u64) -> Accuracy {
        let is_beyond = |bound_us, was| off_us > if was { bound_us / 2 } else { bound_us };
        if is_beyond(SKEW_MAX_US, self == Accuracy::Wrong) {
            Accuracy::Wrong
        } else if is_beyond(SKEW_WARNING_US, self != Accuracy::Right) {
            Accuracy::Skewed
        } else {
            Accuracy::Right
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: i64 = 1_000_000;
    const DAY: i64 = 25 * 3_600 * SECOND;

    fn errors() -> impl Strategy<Value = i64> {
        prop_oneof![Just(0), -2 * DAY..2 * DAY, Just(DAY), any::<i64>()]
    }

    #[test]
    fn a_clock_that_jumps_is_not_used_and_one_that_is_a_little_off_is() {
        let mut judge = OffsetTracker::new(false);
        let agreed = judge.judge(0, &[-3, 5], 0);
        for own in [0, 10 * SECOND, -10 * SECOND] {
            assert_eq!(effective_offset(own, agreed), own);
        }
        assert_eq!(effective_offset(DAY, agreed), 0);
        assert_eq!(effective_offset(-DAY, agreed), 0);
    }

    #[test]
    fn of_two_clocks_that_nobody_can_compare_the_lower_counts_on_both_nodes() {
        assert_eq!(
            effective_offset(DAY, OffsetTracker::new(false).judge(DAY, &[0], 0)),
            0
        );
        assert_eq!(
            effective_offset(0, OffsetTracker::new(false).judge(0, &[DAY], 0)),
            0
        );
    }

    #[test]
    fn what_was_agreed_before_decides_between_two() {
        let (mut ahead, mut other) = (OffsetTracker::new(false), OffsetTracker::new(false));
        ahead.judge(0, &[0, 0], 0);
        other.judge(0, &[0, 0], 0);
        // The third node has died, and one of the two clocks jumps, one way or the other.
        for now_us in 1..100 {
            for jump in [DAY, -DAY] {
                assert_eq!(
                    effective_offset(jump, ahead.judge(jump, &[0], now_us * SECOND)),
                    0
                );
                assert_eq!(
                    effective_offset(0, other.judge(0, &[jump], now_us * SECOND)),
                    0
                );
            }
        }
        // Both are set at once: they agree.
        assert_eq!(
            effective_offset(DAY, other.judge(DAY, &[DAY], 100 * SECOND)),
            DAY
        );
    }

    #[test]
    fn a_node_alone_believes_its_clock_when_it_stays_set() {
        let mut judge = OffsetTracker::new(true);
        judge.judge(0, &[], 0);
        for glitch in [DAY, 0, -DAY, 0] {
            assert_eq!(
                effective_offset(glitch, judge.judge(glitch, &[], SECOND)),
                0
            );
        }
        let jump_at = 5 * SECOND;
        assert_eq!(effective_offset(DAY, judge.judge(DAY, &[], jump_at)), 0);
        let agreed = judge.judge(DAY, &[], jump_at + TRUST_JUMP_AFTER_US - 1);
        assert_eq!(effective_offset(DAY, agreed), 0);
        let agreed = judge.judge(DAY, &[], jump_at + TRUST_JUMP_AFTER_US);
        assert_eq!(effective_offset(DAY, agreed), DAY);
        assert_eq!(
            effective_offset(0, agreed),
            DAY,
            "the clock that was left is the jump"
        );
    }

    #[test]
    fn a_node_that_knows_no_other_clock_has_nothing_to_hold_against_them() {
        let mut judge = OffsetTracker::new(false);
        assert_eq!(effective_offset(DAY, judge.judge(DAY, &[], 0)), DAY);
        assert_eq!(effective_offset(DAY, judge.judge(DAY, &[0], SECOND)), 0);
    }

    #[test]
    fn a_node_that_has_read_no_other_clock_notices_a_jump_of_its_own() {
        let mut judge = OffsetTracker::new(false);
        judge.judge(0, &[], 0);
        for jump in [DAY, -DAY] {
            assert_eq!(effective_offset(jump, judge.judge(jump, &[], SECOND)), 0);
        }
        let expected = judge.judge(DAY, &[], SECOND + TRUST_JUMP_AFTER_US);
        assert_eq!(effective_offset(DAY, expected), DAY);
        assert_eq!(judge.agreed(), None, "no peer has confirmed this time");
    }

    #[test]
    fn a_clock_on_the_border_is_reported_once() {
        let mut accuracy = Accuracy::Right;
        let mut reported = Vec::new();
        for off_us in [
            499, 501, 499, 501, 251, 250, 499, 10_001, 9_999, 5_001, 5_000, 0,
        ] {
            let next = accuracy.next(off_us * 1_000);
            if next != accuracy {
                reported.push((off_us, next));
            }
            accuracy = next;
        }
        let expected = [
            (501, Accuracy::Skewed),
            (250, Accuracy::Right),
            (10_001, Accuracy::Wrong),
            (5_000, Accuracy::Skewed),
            (0, Accuracy::Right),
        ];
        assert_eq!(reported, expected);
    }

    proptest! {
        #[test]
        fn it_is_the_lower_median(own: i64, others in proptest::collection::vec(any::<i64>(), 0..8)) {
            let median = median(own, others.iter().copied());
            let all = || others.iter().chain([&own]);
            prop_assert!(2 * all().filter(|offset| **offset < median).count() <= others.len());
            prop_assert!(2 * all().filter(|offset| **offset <= median).count() > others.len());
        }

        /// Any wrong clocks, this node's among them, as long as most are right.
        #[test]
        fn the_time_is_right_while_most_clocks_are(
            wrong in proptest::collection::vec(errors(), 1..4),
            right in 1..4_usize,
            own_is_wrong: bool,
            before in proptest::collection::vec((errors(), proptest::collection::vec(errors(), 0..4)), 0..4),
        ) {
            let mut judge = OffsetTracker::new(false);
            for (own, others) in before {
                judge.judge(own, &others, 0);
            }
            let mut all = wrong.clone();
            all.resize(2 * wrong.len() + right, 0);
            let own = if own_is_wrong { all.remove(0) } else { all.pop().unwrap() };
            let agreed = judge.judge(own, &all, SECOND);
            prop_assert!(effective_offset(own, agreed).unsigned_abs() <= SKEW_MAX_US);
        }

        /// Two nodes that once had a third: one clock at a time is wrong, for as long as it likes.
        #[test]
        fn the_time_stays_right_while_one_of_two_clocks_is(
            steps in proptest::collection::vec((any::<bool>(), errors()), 1..40),
        ) {
            let mut judge = OffsetTracker::new(false);
            judge.judge(0, &[0, 0], 0);
            for (step, (own_is_wrong, error)) in (1..).zip(steps) {
                let (own, other) = if own_is_wrong { (error, 0) } else { (0, error) };
                let agreed = effective_offset(own, judge.judge(own, &[other], step * SECOND));
                prop_assert!(agreed.unsigned_abs() <= SKEW_MAX_US, "{}", agreed);
            }
        }
    }
}
