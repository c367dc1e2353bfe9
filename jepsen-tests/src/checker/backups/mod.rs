//! P25 to P27: the properties of backups, and of the clusters that were restored from them.
//!
//! Each restore costs as much as one pass over the history.

mod figures;
mod prefix;
mod state;

pub use figures::BackupFigures;

use super::facts::Facts;
use super::report::{Anomaly, Property, Report};
use super::{changes, state::Channel as StateChannel};
use crate::history::backups::{Backups, Gaps, Restore, Source};
use crate::history::{History, Nanos};

/// A full backup and two increments.
const TAKEN_MIN: u64 = 3;
/// Timestamps are whole milliseconds, so a write this soon after a time may have the same timestamp.
const ROUNDING: Nanos = 1_000_000;

/// The part of the run that a restore must hold, and the part that it may hold.
#[derive(Debug, Clone, Copy)]
pub struct Cut<'h> {
    /// The restore has everything that a client saw before this.
    pub from: Nanos,
    /// The restore has nothing that was requested after this.
    pub until: Nanos,
    /// Replaces `from` for the parts that return as of the previous backup.
    earlier: Nanos,
    /// These parts do, and so does a channel whose deletion was requested by `deleted_by`.
    gaps: &'h Gaps,
    deleted_by: Nanos,
    /// No message has a later timestamp.
    pub timestamp_max: u64,
}

pub fn check(facts: &Facts<'_>, state_channels: &[StateChannel<'_>], report: &mut Report) {
    let history = facts.history;
    let Some(backups) = &history.backups else {
        return;
    };
    check_commands(backups, report);
    let changing = changes::Restorable::all(history);
    for restore in &history.restores {
        let cut = Cut::of(history, backups, restore);
        let mut add = |property, what: &str| {
            let what = format!(
                "the restore of {} on {} nodes: {what}",
                restore.source, restore.nodes
            );
            let at = cut.map_or(0, |cut| cut.from);
            report.add(Anomaly::new(property, what).at(at, at));
        };
        match (&restore.result, cut) {
            (Err(error), _) => add(Property::P27, error),
            (Ok(_), None) => add(Property::P27, "the history has no such backup"),
            (Ok(contents), Some(cut)) => {
                let mut add_prefix = |what: &str| add(Property::P25, what);
                prefix::check(facts, contents, cut, &mut add_prefix);
                for channel in &changing {
                    channel.check(contents, cut, &mut add_prefix);
                }
                for channel in state_channels {
                    channel.check_restore(contents, cut, &mut add_prefix);
                }
                state::check(backups, restore, contents, &mut add);
            }
        }
    }
    report.figures.backups = BackupFigures::count(history, backups);
    note_unproven(history, report);
}

impl<'h> Cut<'h> {
    /// Returns the cut for the lists of servers and channels.
    pub fn of_directory(self) -> Self {
        self.earlier_if(self.gaps.except_directory)
    }

    /// Returns the cut for a channel's contents. `doomed_at` is the first request to delete it.
    pub fn of_channel(self, id: &str, doomed_at: Option<Nanos>) -> Self {
        let is_named = self.gaps.has_channel(id);
        let has_unnamed = self.gaps.except_unnamed > 0;
        let is_deleted = doomed_at.is_some_and(|at| at <= self.deleted_by || has_unnamed);
        self.earlier_if(is_named || is_deleted)
    }

    fn earlier_if(self, is_earlier: bool) -> Self {
        let from = if is_earlier { self.earlier } else { self.from };
        Self { from, ..self }
    }

    fn of(history: &History, backups: &Backups, restore: &'h Restore) -> Option<Self> {
        let between = |from, until| Self {
            from,
            until,
            earlier: from,
            gaps: &restore.gaps,
            deleted_by: 0,
            timestamp_max: u64::MAX,
        };
        let mut taken = backups.taken();
        match restore.source {
            Source::Backup(number) => {
                let (_, attempt) = taken.find(|(other, _)| *other == number)?;
                Some(between(attempt.invoked, attempt.returned))
            }
            // The cluster's time says nothing about the run's clock, so any prefix is correct.
            Source::Time(_) if has_clock_fault(history) => {
                Some(between(0, taken.next_back()?.1.returned))
            }
            Source::Time(time) => {
                let previous = backups.taken().rfind(|(_, it)| it.returned <= time.before);
                let next = taken.find(|(_, it)| it.invoked > time.after + ROUNDING);
                Some(Self {
                    earlier: previous.map_or(0, |(_, it)| it.invoked),
                    deleted_by: next.map_or(Nanos::MAX, |(_, it)| it.returned),
                    timestamp_max: time.unix_ms,
                    ..between(time.before, time.after + ROUNDING)
                })
            }
        }
    }
}

/// Checks that the last backup succeeded, and that no failed command damaged an earlier backup.
fn check_commands(backups: &Backups, report: &mut Report) {
    let mut errors = backups.errors.clone();
    if let Some(Err(error)) = backups.last.as_ref().map(|last| &last.result) {
        errors.push(format!("the backup after healing: {error}"));
    }
    let mut previous = 0;
    for (number, _) in backups.taken() {
        if number <= previous {
            errors.push(format!("backup {number} follows backup {previous}"));
        } else if !backups.listed.contains(&number) {
            errors.push(format!("backup {number} succeeded, and is not listed"));
        }
        previous = number;
    }
    for error in errors {
        report.add(Anomaly::new(Property::P27, error));
    }
}

fn note_unproven(history: &History, report: &mut Report) {
    let figures = report.figures.backups;
    let has_changes = !history.changes.is_empty();
    let unproven = [
        (
            figures.taken < TAKEN_MIN,
            "fewer than three backups succeeded under load",
        ),
        (
            figures.restored_backups < 2,
            "fewer than two backups were restored",
        ),
        (
            figures.restored_times == 0 && !has_clock_fault(history),
            "no time was restored",
        ),
        (
            figures.trims == 0 && has_changes,
            "retention removed nothing between the backups",
        ),
        (
            figures.erasures == 0 && has_changes,
            "no erasure ran between the backups",
        ),
    ];
    for (_, why) in unproven.iter().filter(|(is_unproven, _)| *is_unproven) {
        report.unchecked.push((Property::P25, (*why).to_owned()));
    }
}

pub(super) fn has_clock_fault(history: &History) -> bool {
    let mut kinds = history.faults.iter().map(|fault| fault.kind.as_str());
    kinds.any(|kind| matches!(kind, "clock_jump" | "clock_skew"))
}
