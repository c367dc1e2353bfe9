//! Stores the results of a session's last parts, so that a resent part gets its original responses.
//!
//! Consecutive results form a *run* if they are equal, or if each added the next message. A part with one small run
//! is stored in its session's row, which every part rewrites anyway. Any other part takes one of the node's
//! [`KEPT_PARTS_MAX`] further rows.
//!
//! Invariants:
//! - Stored results hold no text that erasure must remove.
//! - A further row exists exactly while its session's row refers to it.

use std::collections::VecDeque;

use accord_types::Table;
use bincode::{Decode, Encode};

use crate::{
    BATCH_BYTES_MAX, KEPT_PARTS_MAX, MachineError, Overlay, PartHeader, Response, View, codec,
};

const RUNS_VERSION: u8 = 1;
/// The maximum size of a part's stored results, so that a row is no larger than a log entry. Larger results are
/// dropped. Only a full part of failed conditions on one-letter keys comes near this size.
const ROW_BYTES_MAX: usize = BATCH_BYTES_MAX;
/// The usual size of one part in a session's row.
const PART_BYTES_TYPICAL: usize = 24;
const DAMAGED: MachineError = MachineError::Row("session results");

/// The stored form of a response. It omits the fields that the resent command contains.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum StoredResult {
    Whole(Response),
    /// The command added a message with its own id, and returned [`Posted`](crate::channel::Posted).
    Posted {
        seq: u64,
        timestamp_ms: u64,
    },
    /// The response is a server or channel, whose name is empty here and is the one in the command.
    Unnamed(Response),
}

/// The results of one part, while it is applied. A single run needs no allocation.
#[derive(Debug, Default)]
pub(super) struct Runs {
    earlier: Vec<Run>,
    last: Option<Run>,
}

/// The results of a session's last parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Results {
    /// The oldest is first.
    parts: VecDeque<KeptPart>,
}

/// The keys of one node's further rows.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowKeys {
    pub(super) tag: u8,
    pub(super) node: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct KeptPart {
    /// The counter of the part's first command.
    first: u64,
    place: Place,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
enum Place {
    Inline(Run),
    /// The runs are in the node's further row with this number.
    Row(u8),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct Run {
    count: u16,
    first: StoredResult,
}

impl Runs {
    /// Adds the result of the part's next command.
    pub(super) fn push(&mut self, result: StoredResult) {
        match &mut self.last {
            Some(run) if run.at(run.count) == result => run.count += 1,
            last => self.earlier.extend(last.replace(Run {
                count: 1,
                first: result,
            })),
        }
    }
}

impl Results {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether valid parts could have produced these results.
    pub(super) fn is_valid(&self) -> bool {
        self.parts.len() <= usize::from(KEPT_PARTS_MAX)
    }

    /// Estimates the encoded size.
    pub(super) fn bytes_hint(&self) -> usize {
        self.parts.len() * PART_BYTES_TYPICAL
    }

    /// Returns the results of the part whose first command has the counter `first`, or none if they are not stored.
    pub(super) fn of_part(
        &self,
        view: &dyn View,
        keys: RowKeys,
        first: u64,
    ) -> Result<impl Iterator<Item = StoredResult> + use<>, MachineError> {
        let part = self.parts.iter().find(|part| part.first == first);
        let runs = match part.map(|part| &part.place) {
            None => Vec::new(),
            Some(Place::Inline(run)) => vec![run.clone()],
            Some(Place::Row(number)) => {
                let row = view.get(Table::State, &keys.of(*number))?.ok_or(DAMAGED)?;
                codec::decode_record(RUNS_VERSION, &row).map_err(|_| DAMAGED)?
            }
        };
        let expand = |run: Run| (0..run.count).map(move |offset| run.at(offset));
        Ok(runs.into_iter().flat_map(expand))
    }

    /// Stores the results of a new part, and deletes those that its header confirms.
    pub(super) fn add(
        &mut self,
        rows: &mut Overlay<'_>,
        keys: RowKeys,
        (part, runs): (PartHeader, Runs),
    ) {
        let earlier = match part.first {
            // Any stored results belong to the node's previous session.
            1 => 0,
            _ => part.kept_parts.saturating_sub(1),
        };
        self.keep_last(rows, keys, earlier.into());
        if let Some(place) = self.store(rows, keys, runs) {
            let first = part.first;
            self.parts.push_back(KeptPart { first, place });
        }
    }

    /// Deletes the results of all but the last `count` parts.
    fn keep_last(&mut self, rows: &mut Overlay<'_>, keys: RowKeys, count: usize) {
        for part in self.parts.drain(..self.parts.len().saturating_sub(count)) {
            if let Place::Row(number) = part.place {
                rows.delete(Table::State, keys.of(number));
            }
        }
    }

    /// Writes the runs to a further row, unless they fit into the session's row.
    fn store(&self, rows: &mut Overlay<'_>, keys: RowKeys, runs: Runs) -> Option<Place> {
        let (mut all, last) = (runs.earlier, runs.last?);
        if all.is_empty() && last.is_small() {
            return Some(Place::Inline(last));
        }
        all.push(last);
        let row = codec::encode_record(RUNS_VERSION, &all);
        if row.len() > ROW_BYTES_MAX {
            return None;
        }
        // The lowest free number is usually that of the row just deleted, so that one write replaces it.
        let is_free = |number: &u8| self.parts.iter().all(|it| it.place != Place::Row(*number));
        let number = (0..KEPT_PARTS_MAX).find(is_free);
        let number = number.expect("a header keeps fewer earlier parts than there are rows");
        rows.put(Table::State, keys.of(number), row);
        Some(Place::Row(number))
    }
}

impl RowKeys {
    fn of(self, number: u8) -> Vec<u8> {
        [&[self.tag][..], &self.node.to_be_bytes(), &[number]].concat()
    }
}

impl Run {
    /// Returns the result of the command that follows the first by `offset`.
    fn at(&self, offset: u16) -> StoredResult {
        match self.first {
            StoredResult::Posted { seq, timestamp_ms } => StoredResult::Posted {
                seq: seq.saturating_add(offset.into()),
                timestamp_ms,
            },
            StoredResult::Whole(_) | StoredResult::Unnamed(_) => self.first.clone(),
        }
    }

    fn is_small(&self) -> bool {
        match &self.first {
            StoredResult::Posted { .. } => true,
            StoredResult::Whole(response) | StoredResult::Unnamed(response) => response.is_small(),
        }
    }
}

#[cfg(test)]
mod tests;
