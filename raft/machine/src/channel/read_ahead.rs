//! Reads the log entries of consecutive index rows together.
//!
//! In a quiet channel, each message has its own entry. A lookup of each costs several times as much as one scan.

use std::collections::VecDeque;

use accord_types::Order;
use bytes::Bytes;

use super::index::IndexRow;
use crate::{MachineError, Pos, View};

/// The number of entries from which a scan is faster than lookups.
const ENTRIES_MIN: usize = 6;
/// The most entries that a scan may pass for each one with messages.
const SPREAD_MAX: u64 = 4;

pub(super) struct ReadAhead {
    entries: VecDeque<(u64, Bytes)>,
    order: Order,
}

impl ReadAhead {
    pub(super) fn new(order: Order) -> ReadAhead {
        let entries = VecDeque::new();
        ReadAhead { entries, order }
    }

    /// Returns the payload of the first of `rows`. The reader expects to take `messages` more messages from them.
    pub(super) fn payload(
        &mut self,
        view: &dyn View,
        rows: &[(Pos, IndexRow)],
        messages: usize,
    ) -> Result<Bytes, MachineError> {
        let row = &rows[0].1;
        if let Some(payload) = self.take(row.log_index) {
            return Ok(payload);
        }
        let (mut count, mut entries, mut last) = (0, 0, row.log_index);
        for (_, row) in rows.iter().filter(|(_, row)| row.count > 0) {
            if count >= messages {
                break;
            }
            (count, entries, last) = (count + row.count as usize, entries + 1, row.log_index);
        }
        if entries >= ENTRIES_MIN && last.abs_diff(row.log_index) < SPREAD_MAX * entries as u64 {
            let indexes = last.min(row.log_index)..last.max(row.log_index).saturating_add(1);
            self.entries = view.entries(indexes, self.order).into();
        }
        (self.take(row.log_index)).map_or_else(|| row.payload(view), Ok)
    }

    /// Drops the entries before the wanted one, which have no messages.
    fn take(&mut self, wanted: u64) -> Option<Bytes> {
        let mut entries = std::iter::from_fn(|| self.entries.pop_front());
        entries.find_map(|(index, payload)| (index == wanted).then_some(payload))
    }
}
