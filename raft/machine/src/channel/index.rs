//! The index of a channel's history. A position leads to an index row, which points to a log entry.
//!
//! Invariant: [`messages_of`] returns exactly the messages that applying the entry added. Whether a command was
//! accepted depends on the state at that time, so the index row records it.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::keys;
use super::message::{ChangeKind, Message};
use super::ops::{Command, Content};
use super::parts::PartRank;
use crate::batch::{Batch, COMMANDS_PER_BATCH_MAX};
use crate::{DecodeError, MachineError, Pos, Row, View, codec};

const INDEX_VERSION: u8 = 1;
/// Adds the changes.
const CHANGES_INDEX_VERSION: u8 = 2;

/// The location of one batch's messages and changes in the log. The row's key is the first of their positions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexRow {
    /// The index of the batch's log entry.
    pub log_index: u64,
    /// The channel's clock after the batch, in Unix milliseconds. It is the timestamp of all the messages,
    /// except imported ones.
    pub timestamp_ms: u64,
    /// The number of messages.
    pub count: u32,
    pub accepted: Accepted,
    /// In order of slot.
    pub changes: Vec<ChangeRecord>,
}

/// The slots of a batch whose commands added a message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Accepted {
    /// Every slot. This is the common case.
    All,
    /// A bitmap of slots. Slot 0 is the lowest bit of the first byte. Missing bytes are zero.
    Some(Vec<u8>),
}

/// A change without its texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ChangeRecord {
    /// The slot of the command that made the change.
    pub slot: usize,
    pub pos: Pos,
    /// The message that changed, or the oldest message after a trim.
    pub seq: u64,
    pub kind: RecordKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RecordKind {
    Edited,
    Deleted,
    Reaction {
        count: u32,
    },
    Appended {
        index: u64,
        part: PartRank,
        is_end: bool,
    },
    Interrupted {
        index: u64,
    },
    Trimmed,
    Restarted,
}

impl RecordKind {
    /// Returns `None` for a change to the state, which a replay finds without the index.
    pub(super) fn of(kind: &ChangeKind) -> Option<RecordKind> {
        Some(match *kind {
            ChangeKind::Edited { .. } => RecordKind::Edited,
            ChangeKind::Deleted | ChangeKind::ReplyDeleted(_) => RecordKind::Deleted,
            ChangeKind::Reaction { count, .. } => RecordKind::Reaction { count },
            ChangeKind::Appended {
                index,
                ref parts,
                is_end,
                ..
            } => RecordKind::Appended {
                index,
                part: parts.first_rank(),
                is_end,
            },
            ChangeKind::Interrupted { index } => RecordKind::Interrupted { index },
            ChangeKind::Trimmed => RecordKind::Trimmed,
            ChangeKind::Restarted { .. } => RecordKind::Restarted,
            ChangeKind::State { .. } | ChangeKind::Snapshot(_) => return None,
        })
    }
}

impl Accepted {
    pub(super) fn has(&self, slot: usize) -> bool {
        match self {
            Self::All => true,
            Self::Some(bits) => bits
                .get(slot / 8)
                .is_some_and(|byte| byte >> (slot % 8) & 1 == 1),
        }
    }
}

/// Collects the slots of a batch that became messages. It allocates only if a slot is skipped.
#[derive(Debug, Default)]
pub(super) struct AcceptedSlots {
    /// The slots `0..leading` were all accepted.
    leading: usize,
    later: Vec<usize>,
}

impl AcceptedSlots {
    /// Adds a slot. Slots arrive in ascending order.
    pub(super) fn push(&mut self, slot: usize) {
        match slot == self.leading {
            true => self.leading += 1,
            false => self.later.push(slot),
        }
    }
}

impl IndexRow {
    /// Builds the row for the messages of a batch of `slots` commands.
    pub(super) fn new(
        log_index: u64,
        timestamp_ms: u64,
        accepted: AcceptedSlots,
        slots: usize,
    ) -> Self {
        let count = accepted.leading + accepted.later.len();
        let accepted = match count {
            _ if count == slots => Accepted::All,
            0 => Accepted::Some(Vec::new()),
            _ => {
                let mut bits = vec![0_u8; slots.div_ceil(8)];
                for slot in (0..accepted.leading).chain(accepted.later) {
                    bits[slot / 8] |= 1 << (slot % 8);
                }
                Accepted::Some(bits)
            }
        };
        Self {
            log_index,
            timestamp_ms,
            count: u32::try_from(count).expect("COMMANDS_PER_BATCH_MAX fits 32 bits"),
            accepted,
            changes: Vec::new(),
        }
    }

    /// Returns the `seq`s of the row's messages, given its key.
    #[must_use]
    pub fn seqs(&self, first: Pos) -> std::ops::Range<u64> {
        let first_seq = first.seq.saturating_add(u64::from(first.change > 0));
        first_seq..first_seq.saturating_add(self.count.into())
    }

    /// Returns the position of the row's last message or change, given its key.
    #[must_use]
    pub fn last(&self, first: Pos) -> Pos {
        let message = self.seqs(first).next_back().map(Pos::of);
        let change = self.changes.last().map(|change| change.pos);
        message.max(change).unwrap_or(first)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let messages = (
            self.log_index,
            self.timestamp_ms,
            self.count,
            &self.accepted,
        );
        match self.changes.is_empty() {
            true => codec::encode_record(INDEX_VERSION, &messages),
            false => codec::encode_record(CHANGES_INDEX_VERSION, &(messages, &self.changes)),
        }
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let ((log_index, timestamp_ms, count, accepted), changes) = match row.first() {
            Some(&CHANGES_INDEX_VERSION) => codec::decode_record(CHANGES_INDEX_VERSION, row)?,
            _ => (codec::decode_record(INDEX_VERSION, row)?, Vec::new()),
        };
        Ok(Self {
            log_index,
            timestamp_ms,
            count,
            accepted,
            changes,
        })
    }

    /// Reads the payload of the row's log entry.
    pub(super) fn payload(&self, view: &dyn View) -> Result<Bytes, MachineError> {
        view.entry(self.log_index)?.ok_or(self.damaged_entry())
    }

    pub(super) fn damaged_entry(&self) -> MachineError {
        MachineError::Entry {
            log_index: self.log_index,
        }
    }
}

/// Returns the index row that covers `pos`, with its key. Returns `None` if there is no such position.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_at(view: &dyn View, pos: Pos) -> Result<Option<(Pos, IndexRow)>, MachineError> {
    let found = index_up_to(view, pos, 1)?.pop();
    Ok(found.filter(|(first, row)| row.last(*first) >= pos))
}

/// Returns up to `limit` index rows in ascending order, starting with the row that covers `pos`, or else with
/// the next one.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_from(
    view: &dyn View,
    pos: Pos,
    limit: usize,
) -> Result<Vec<(Pos, IndexRow)>, MachineError> {
    // Seek backwards first, because `pos` may be in the middle of a batch.
    let from = keys::index(index_at(view, pos)?.map_or(pos, |(first, _)| first));
    let (from, to) = (Bound::Included(&*from), Bound::Unbounded);
    decode_rows(view.scan(Table::Index, from, to, Order::Ascending, limit)?)
}

/// Returns up to `limit` index rows in descending order, starting with the last row that begins at or before
/// `pos`.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_up_to(
    view: &dyn View,
    pos: Pos,
    limit: usize,
) -> Result<Vec<(Pos, IndexRow)>, MachineError> {
    let to = keys::index(pos);
    let (from, to) = (Bound::Unbounded, Bound::Included(&*to));
    decode_rows(view.scan(Table::Index, from, to, Order::Descending, limit)?)
}

/// Reconstructs a batch's messages, as they were posted, from its index row and the payload of its log entry.
///
/// # Errors
/// If the payload does not contain the messages, which means that the log or the row is damaged.
pub fn messages_of(
    first: Pos,
    row: &IndexRow,
    payload: &Bytes,
) -> Result<Vec<Message>, MachineError> {
    map_messages(first, row, payload, |message, _| message)
}

/// Like [`messages_of`], but converts each message with `map`.
pub(super) fn map_messages<T>(
    first: Pos,
    row: &IndexRow,
    payload: &Bytes,
    map: impl Fn(Message, &Content<'_>) -> T,
) -> Result<Vec<T>, MachineError> {
    map_contents(first, row, payload, |seq, content| {
        map(content.to_message(payload, seq, row.timestamp_ms), content)
    })
}

/// Converts the fields of each message with `map`, which also gets its `seq`. This costs less than building messages.
pub(super) fn map_contents<T>(
    first: Pos,
    row: &IndexRow,
    payload: &Bytes,
    mut map: impl FnMut(u64, &Content<'_>) -> T,
) -> Result<Vec<T>, MachineError> {
    let mut seqs = row.seqs(first).filter(|seq| *seq > 0);
    let mut messages = Vec::with_capacity(COMMANDS_PER_BATCH_MAX.min(row.count as usize));
    let is_message = |slot| row.accepted.has(slot);
    let read = visit_commands(payload, is_message, |_, command| {
        messages.push(map(seqs.next()?, &command.content()?));
        Some(())
    });
    match read.is_some() && messages.len() as u64 == u64::from(row.count) {
        true => Ok(messages),
        false => Err(row.damaged_entry()),
    }
}

/// Calls `visit` for the commands in the wanted slots, in order. Returns `None` if one cannot be decoded, or
/// if `visit` does.
pub(super) fn visit_commands(
    payload: &Bytes,
    is_wanted: impl Fn(usize) -> bool,
    mut visit: impl FnMut(usize, Command<'_>) -> Option<()>,
) -> Option<()> {
    let batch = Batch::read(payload).ok()?;
    let mut first_slot = 0;
    for part in batch.parts() {
        let slots = first_slot..first_slot + part.slots();
        first_slot = slots.end;
        // Skip the other parts: they may be duplicates, or impossible to decode.
        if !slots.clone().any(&is_wanted) {
            continue;
        }
        for (slot, command) in slots.zip(part.commands_with(super::split_post::split_post)?) {
            if is_wanted(slot) {
                visit(slot, command)?;
            }
        }
    }
    Some(())
}

fn decode_rows(rows: Vec<Row>) -> Result<Vec<(Pos, IndexRow)>, MachineError> {
    let damaged = MachineError::Row("message index");
    let decoded: Option<Vec<_>> = rows
        .into_iter()
        .map(|(key, value)| Some((keys::parse_index(&key)?, IndexRow::decode(&value).ok()?)))
        .collect();
    decoded.ok_or(damaged)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn index_row(log_index: u64, timestamp_ms: u64, slots: &[bool]) -> IndexRow {
        let mut accepted = AcceptedSlots::default();
        for slot in (0..slots.len()).filter(|slot| slots[*slot]) {
            accepted.push(slot);
        }
        IndexRow::new(log_index, timestamp_ms, accepted, slots.len())
    }

    #[test]
    fn golden() {
        assert_eq!(
            index_row(300, 5, &[true, true]).encode(),
            [1, 251, 44, 1, 5, 2, 0]
        );
        let mut slots = [false; 9];
        (slots[1], slots[8]) = (true, true);
        assert_eq!(
            index_row(300, 5, &slots).encode(),
            [1, 251, 44, 1, 5, 2, 1, 2, 2, 1]
        );
        let record = ChangeRecord {
            slot: 1,
            pos: Pos { seq: 7, change: 3 },
            seq: 6,
            kind: RecordKind::Appended {
                index: 9,
                part: PartRank::default(),
                is_end: true,
            },
        };
        let row = IndexRow {
            changes: vec![record],
            ..index_row(4, 5, &[false, false])
        };
        assert_eq!(row.encode(), [2, 4, 5, 0, 1, 0, 1, 1, 7, 3, 6, 3, 9, 1]);
        assert_eq!(IndexRow::decode(&row.encode()), Ok(row));
    }

    proptest! {
        #[test]
        fn round_trip(log_index: u64, timestamp_ms: u64, accepted in proptest::collection::vec(any::<bool>(), 1..70)) {
            let row = index_row(log_index, timestamp_ms, &accepted);
            prop_assert_eq!(&IndexRow::decode(&row.encode()).unwrap(), &row);
            for (slot, accepted) in accepted.iter().enumerate() {
                prop_assert_eq!(row.accepted.has(slot), *accepted);
            }
        }

        #[test]
        fn any_bytes_decode_or_fail(
            row in proptest::collection::vec(any::<u8>(), 0..40),
            payload in proptest::collection::vec(any::<u8>(), 0..80),
            first_seq: u64,
        ) {
            let payload = Bytes::from(payload);
            if let Ok(row) = IndexRow::decode(&row) {
                let _ = messages_of(Pos::of(first_seq), &row, &payload);
            }
            let all = IndexRow { log_index: 1, timestamp_ms: 1, count: 1, accepted: Accepted::All, changes: Vec::new() };
            prop_assert!(messages_of(Pos::of(first_seq), &all, &payload).is_err());
        }
    }
}
