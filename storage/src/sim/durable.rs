//! Decodes a group's state from a simulated disk, so that tests can check what is durable.

use std::ops::Bound;
use std::sync::Arc;

use crate::keys;
use crate::records::{self, Meta};
use crate::sim::Maps;
use crate::step::Family;
use crate::types::{Entry, GroupId, LogId, Vote};

/// A view of one group on a simulated disk. Drop it promptly: while it exists, the next fsync copies the
/// whole disk.
pub struct DurableGroup {
    maps: Arc<Maps>,
    group: GroupId,
    meta: Meta,
    /// The saved vote, which must never regress.
    pub vote: Option<Vote>,
    /// The last applied log entry.
    pub applied: Option<LogId>,
}

impl DurableGroup {
    pub(crate) fn new(maps: Arc<Maps>, group: GroupId) -> Result<Self, String> {
        let found = maps.get(Family::Rows, &keys::hard_state(group));
        let state = found.map(|bytes| records::decode_hard_state(&bytes));
        let state = state.transpose()?.unwrap_or_default();
        Ok(Self {
            meta: state.meta,
            vote: state.vote,
            applied: state.applied,
            maps,
            group,
        })
    }

    /// Returns the id of the last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.meta.purged
    }

    /// Returns the last log id, or the purge mark if no entry follows it.
    pub fn last(&self) -> Option<LogId> {
        let generation = self.meta.layout.last_segment().generation;
        let from = keys::entry(self.group, generation, 0);
        let to = keys::generation_end(self.group, generation);
        let range = self
            .maps
            .range(Family::Log, Bound::Included(&from), Bound::Excluded(&to));
        let last = range.and_then(|mut range| range.next_back());
        let entry = last.and_then(|(key, record)| {
            let index = keys::entry_index(key)?;
            let term = records::entry_term(record).ok()?;
            Some(LogId { term, index })
        });
        entry.max(self.meta.purged)
    }

    /// Returns the entry at `index`, even if it is purged.
    pub fn entry(&self, index: u64) -> Option<Entry> {
        let generation = self.meta.layout.log_generation(index)?;
        let key = keys::entry(self.group, generation, index);
        let record = self.maps.get(Family::Log, &key)?;
        records::decode_entry(index, record).ok()
    }
}
