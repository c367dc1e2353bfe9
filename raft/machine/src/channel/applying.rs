//! Collects the messages and changes of the batch that is being applied, and builds its index row.

use bytes::Bytes;

use super::index::{AcceptedSlots, ChangeRecord, IndexRow, RecordKind};
use super::message::{Change, Committed, Message};
use super::ops::{Acknowledged, Original};
use super::values::results::ResultKeys;
use crate::Pos;

pub(super) struct Applying {
    pub(super) payload: Bytes,
    /// The slot of the command that is running.
    pub(super) slot: usize,
    pub(super) committed: Committed,
    /// The ids of the jobs that the batch has cancelled.
    pub(super) cancelled: Vec<[u8; 16]>,
    pub(super) acknowledged: Vec<Acknowledged>,
    /// The messages of the earlier entry that was read last. Consecutive changes often refer to the same entry.
    pub(super) originals: Vec<Original>,
    /// The size of the texts that edits have written.
    pub(super) edited_bytes: usize,
    /// The number of index rows and changes that were read to compare repeated appends.
    pub(super) compared: usize,
    /// See [`Applied::transaction_bytes`](crate::Applied::transaction_bytes).
    pub(super) transaction_bytes: usize,
    /// The keys under which the batch has stored results of transactions.
    pub(super) result_keys: ResultKeys,
    accepted: AcceptedSlots,
    records: Vec<ChangeRecord>,
}

impl Applying {
    /// Starts a batch of `slots` commands that follows the position `after`.
    pub(super) fn new(payload: &Bytes, slots: usize, after: Pos) -> Applying {
        Applying {
            payload: payload.clone(),
            slot: 0,
            committed: Committed {
                messages: Vec::with_capacity(slots),
                ..Committed::empty(after)
            },
            cancelled: Vec::new(),
            acknowledged: Vec::new(),
            originals: Vec::new(),
            edited_bytes: 0,
            compared: 0,
            transaction_bytes: 0,
            result_keys: Vec::new(),
            accepted: AcceptedSlots::default(),
            records: Vec::new(),
        }
    }

    /// Adds the message of the running command.
    pub(super) fn add_message(&mut self, message: Message) {
        // The state change of the same command follows its message.
        self.committed.through = self.committed.through.max(Pos::of(message.seq));
        self.committed.messages.push(message);
        self.accepted.push(self.slot);
    }

    /// Records the change of the running command for the index row.
    pub(super) fn record(&mut self, change: &Change) {
        self.committed.through = change.pos;
        let Some(kind) = RecordKind::of(&change.kind) else {
            return;
        };
        self.records.push(ChangeRecord {
            slot: self.slot,
            pos: change.pos,
            seq: change.seq,
            kind,
        });
    }

    /// Returns the index row and its key, if the batch needs one, and the batch's events.
    pub(super) fn finish(
        self,
        log_index: u64,
        clock_ms: u64,
        slots: usize,
    ) -> (Option<(Pos, IndexRow)>, Committed) {
        let first_message = self
            .committed
            .messages
            .first()
            .map(|first| Pos::of(first.seq));
        let first_change = self.records.first().map(|first| first.pos);
        let first = first_message.into_iter().chain(first_change).min();
        let row = IndexRow {
            changes: self.records,
            ..IndexRow::new(log_index, clock_ms, self.accepted, slots)
        };
        (first.map(|first| (first, row)), self.committed)
    }
}
