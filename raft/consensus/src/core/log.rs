//! A replica's last, committed and applied positions, in any role. None of them falls.

use accord_types::Entry;
use accord_types::LogId;

use super::action::Action;
use super::action::Deferred;
use super::unapplied::Unapplied;
use crate::payload::ENTRIES_PER_WRITE_MAX;

/// The most that is applied inline. More may take half a millisecond, and would delay the caller's other groups.
const APPLIED_AT_ONCE_BYTES_MAX: usize = 64 * 1024;
/// The number of entries that a follower without listeners applies together, which writes fewer rows.
const APPLIED_TOGETHER_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// Includes entries that are not durable yet.
    pub(super) last: LogId,
    pub(super) committed: LogId,
    unapplied: Unapplied,
    /// Whether rows are being written. The next entries must wait, because they read those rows.
    is_applying: bool,
}

impl Log {
    pub(super) fn new(applied: LogId) -> Log {
        Log {
            last: applied,
            committed: applied,
            unapplied: Unapplied::default(),
            is_applying: false,
        }
    }

    pub(super) fn can_hold(&self, entries: usize, bytes: usize) -> bool {
        self.unapplied.can_hold(entries, bytes)
    }

    pub(super) fn push(&mut self, entry: Entry) {
        assert!(
            entry.log_id.index == self.last.index + 1,
            "the log has no gap"
        );
        self.last = entry.log_id;
        self.unapplied.push(entry);
    }

    /// Returns whether the commit index rises.
    pub(super) fn commit(&mut self, upto: LogId) -> bool {
        let rises = upto.index > self.committed.index;
        if rises {
            self.committed = upto;
        }
        rises
    }

    pub(super) fn is_committed(&self) -> bool {
        self.committed == self.last
    }

    pub(super) fn has_applied_commits(&self) -> bool {
        !self.is_applying && !self.is_due()
    }

    /// Whether the unapplied entries are few enough to wait for a larger batch.
    pub(super) fn may_gather(&self) -> bool {
        self.unapplied.len() < APPLIED_TOGETHER_MAX && !self.takes_long()
    }

    pub(super) fn apply_or_defer(&mut self, actions: &mut Vec<Action>) {
        match self.takes_long() {
            true => actions.push(Action::Defer(Deferred::Apply)),
            false => self.apply(actions),
        }
    }

    pub(super) fn apply(&mut self, actions: &mut Vec<Action>) {
        if !self.is_applying && self.is_due() {
            self.is_applying = true;
            let due = self
                .unapplied
                .take(self.committed.index, ENTRIES_PER_WRITE_MAX);
            actions.push(Action::Apply(due));
        }
    }

    pub(super) fn applied(&mut self, actions: &mut Vec<Action>) {
        assert!(self.is_applying, "an apply completes only once");
        self.is_applying = false;
        if self.is_due() {
            actions.push(Action::Defer(Deferred::Apply));
        }
    }

    /// Asserts that applied <= committed <= last. The decoders reject a request that would violate this.
    pub(super) fn assert_order(&self) {
        let applied = self.last.index - self.unapplied.len() as u64;
        assert!(
            applied <= self.committed.index,
            "only committed entries are applied"
        );
        assert!(
            self.committed.index <= self.last.index,
            "committed entries are in the log"
        );
    }

    pub(super) fn forget_unapplied(&mut self) {
        self.unapplied = Unapplied::default();
    }

    fn is_due(&self) -> bool {
        self.unapplied.is_due(self.committed.index)
    }

    fn takes_long(&self) -> bool {
        self.unapplied.bytes() > APPLIED_AT_ONCE_BYTES_MAX
    }
}
