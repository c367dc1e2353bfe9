//! Reads the whole state, or the changes to it after a position.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::{Place, VersionRow, decode, key_of, scan};
use crate::channel::history::{History, PageLimit};
use crate::channel::message::{Change, ChangeKind, Committed};
use crate::{MachineError, Pos, Text};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StateEntry {
    pub key: Text,
    /// A JSON value on one line.
    pub value: Text,
    pub version: Pos,
}

/// The state at one position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct StateSnapshot {
    /// The channel's newest position.
    pub pos: Pos,
    /// The position of the last state change.
    pub changed_at: Pos,
    /// In order of key.
    pub entries: Vec<StateEntry>,
}

impl StateSnapshot {
    /// Returns the size of the keys and values.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let size = |entry: &StateEntry| entry.key.as_bytes().len() + entry.value.as_bytes().len();
        self.entries.iter().map(size).sum()
    }
}

impl History<'_> {
    /// Returns the keys that start with `prefix`, as a change at the position `at`.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn state(&self, prefix: &str, at: Pos) -> Result<Change, MachineError> {
        let mut entries = Vec::new();
        if self.head.state.keys > 0 {
            for (key, row) in scan(self.view, prefix)? {
                let (key, VersionRow { version, value }) = (key_of(&key)?, decode(&row)?);
                if let Some(value) = value.read(self.view, key)? {
                    entries.push(StateEntry {
                        key: key.into(),
                        value,
                        version,
                    });
                }
            }
        }
        let snapshot = StateSnapshot {
            pos: self.head.pos(),
            changed_at: self.head.state.changed_at,
            entries,
        };
        Ok(Change {
            pos: at,
            seq: 0,
            kind: ChangeKind::Snapshot(Box::new(snapshot)),
        })
    }

    /// Whether single changes cannot update a copy of the state at `known`. Either a later deletion is forgotten,
    /// or their positions may precede the oldest message, and a client could not resume from there.
    #[must_use]
    pub fn needs_snapshot(&self, known: Pos) -> bool {
        let totals = self.head.state;
        let is_trimmed = known.seq + 1 < self.head.oldest();
        known < totals.forgotten_at || is_trimmed && known < totals.changed_at
    }

    /// Adds the state changes that `page` spans, except for those up to `known`. Shortens the page if they
    /// exceed `limit`.
    pub(in crate::channel) fn add_state_changes(
        &self,
        page: &mut Committed,
        known: Pos,
        mut limit: PageLimit,
    ) -> Result<(), MachineError> {
        let last = self.head.state.changed_at;
        // The event at the head is never skipped.
        let is_wanted = |pos: Pos| pos > page.after && (pos > known || pos == self.head.pos());
        if !is_wanted(last) || !is_wanted(page.through) {
            return Ok(());
        }
        let mut keys_at = BTreeMap::<Pos, Vec<(Text, Place)>>::new();
        for (key, row) in scan(self.view, "")? {
            let row: VersionRow = decode(&row)?;
            if is_wanted(row.version) && row.version <= page.through {
                let keys = keys_at.entry(row.version).or_default();
                keys.push((key_of(&key)?.into(), row.value));
            }
        }
        for (pos, keys) in keys_at {
            let mut writes = Vec::with_capacity(keys.len());
            for (key, place) in keys {
                let value = place.read(self.view, &key)?;
                writes.push((key, value));
            }
            let is_partial = pos < last;
            let change = Change {
                pos,
                seq: 0,
                kind: ChangeKind::State { writes, is_partial },
            };
            let flow = limit.take(change.text_bytes());
            page.changes.push(change);
            if flow.is_break() {
                page.through = pos;
                page.changes.retain(|change| change.pos <= pos);
                break;
            }
        }
        page.changes.sort_unstable_by_key(|change| change.pos);
        Ok(())
    }
}
