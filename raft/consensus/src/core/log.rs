//! How far a replica's log is appended, committed and applied, in any role. None of the three goes back.

use accord_types::Entry;
use accord_types::LogId;

use super::action::Action;
use super::action::Deferred;
use super::unapplied::Unapplied;
use crate::payload::ENTRIES_PER_WRITE_MAX;

/// More than this may take half a millisecond to apply, and is left to a task: the caller has requests or answers of
/// other groups in its hands.
const APPLIED_AT_ONCE_BYTES_MAX: usize = 64 * 1024;
/// A follower without listeners applies so many entries together, which takes fewer rows than one after the other.
const APPLIED_TOGETHER_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// What is queued for the disk included.
    pub(super) last: LogId,
    pub(super) committed: LogId,
    unapplied: Unapplied,
    /// Rows are on their way to the store, and the next entries must be able to read them.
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

    /// Whether so little is unapplied that it may wait for more.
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
        self.is_applying = false;
        if self.is_due() {
            actions.push(Action::Defer(Deferred::Apply));
        }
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
