//! An in-memory summary of the erasure queue, so that an idle node need not read it. This module does no I/O.

use std::collections::BTreeMap;

use crate::engine::Family;
use crate::keys::TaskKind;
use crate::records::{self, StaleRange};
use crate::types::GroupId;

/// The maximum number of changed groups that are remembered. Their ids fit into one peer response.
const CHANGED_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub struct Ledger {
    /// The number of tasks added so far. A task's stamp is this number after it was added.
    stamp: u64,
    /// The groups with tasks, each with the stamp of its newest task.
    pub pending: BTreeMap<GroupId, u64>,
    /// The stamp of each group's newest review, even if that is finished.
    changed: BTreeMap<GroupId, u64>,
    /// `changed` lacks the reviews up to this stamp.
    forgotten_through: u64,
    /// The ends of the ranges without live keys, by their starts.
    emptied: BTreeMap<(Family, Vec<u8>), Vec<u8>>,
}

impl Ledger {
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Records a task, given its encoded `value`.
    pub fn add(&mut self, kind: TaskKind, group: GroupId, value: &[u8]) {
        if kind == TaskKind::Review && self.changed.len() >= CHANGED_MAX {
            self.changed.clear();
            self.forgotten_through = self.stamp;
        }
        self.stamp += 1;
        self.pending.insert(group, self.stamp);
        match kind {
            TaskKind::Review => drop(self.changed.insert(group, self.stamp)),
            // The erasure that reads a damaged task reports it.
            TaskKind::Stale => self.add_emptied(records::decode_stale(value).ok()),
        }
    }

    /// Records those of `ranges` that have no live keys.
    pub fn add_emptied(&mut self, ranges: impl IntoIterator<Item = StaleRange>) {
        for range in ranges.into_iter().filter(|range| range.is_empty) {
            let end = self.emptied.entry((range.family, range.from)).or_default();
            *end = range.to.max(std::mem::take(end));
        }
    }

    pub fn has_emptied(&self) -> bool {
        !self.emptied.is_empty()
    }

    /// Removes and returns the ranges without live keys.
    pub fn take_emptied(&mut self) -> Vec<StaleRange> {
        let ranges = std::mem::take(&mut self.emptied).into_iter();
        let range = |((family, from), to)| StaleRange {
            family,
            from,
            to,
            is_empty: true,
        };
        ranges.map(range).collect()
    }

    pub fn changed_after(&self, cursor: u64) -> (Option<Vec<GroupId>>, u64) {
        if cursor == self.stamp {
            return (Some(Vec::new()), self.stamp);
        }
        let groups = (cursor >= self.forgotten_through).then(|| {
            let newer = self.changed.iter().filter(|(_, stamp)| **stamp > cursor);
            newer.map(|(group, _)| *group).collect()
        });
        (groups, self.stamp)
    }

    /// Replaces the tasks up to the stamp `began` with those that a scan has `found` since.
    pub fn replace_until(&mut self, began: u64, mut found: Ledger) {
        self.pending.retain(|_, stamp| *stamp > began);
        self.add_emptied(found.take_emptied());
        for group in found.pending.into_keys() {
            self.pending.entry(group).or_insert(began);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_keeps_the_tasks_that_were_added_meanwhile() {
        let mut ledger = Ledger::default();
        ledger.add(TaskKind::Review, GroupId(1), &[]);
        let began = ledger.stamp();
        ledger.add(TaskKind::Review, GroupId(2), &[]);
        let mut found = Ledger::default();
        found.add(TaskKind::Review, GroupId(3), &[]);
        ledger.replace_until(began, found);
        assert!(ledger.pending.keys().eq(&[GroupId(2), GroupId(3)]));
        assert_eq!(ledger.changed_after(began), (Some(vec![GroupId(2)]), 2));
    }

    #[test]
    fn an_old_cursor_is_rejected_once_changes_are_forgotten() {
        let mut ledger = Ledger::default();
        let last = CHANGED_MAX as u64;
        for group in 0..=last {
            ledger.add(TaskKind::Review, GroupId(group), &[]);
        }
        assert_eq!(ledger.changed_after(last - 1).0, None);
        assert_eq!(ledger.changed_after(last).0, Some(vec![GroupId(last)]));
    }
}
