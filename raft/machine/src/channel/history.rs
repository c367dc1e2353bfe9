//! Reads message history. A `seq` leads to an index row, which points to the log entry with the message.
//!
//! Invariant: [`committed`] returns exactly the messages that applying the entry added. Whether a command was
//! accepted depends on the state at that time, so the index row records it.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::ops::{Command, Content};
use super::{Committed, Head, Message, keys, message};
use crate::batch::Batch;
use crate::{DecodeError, MachineError, Row, View, codec};

const INDEX_VERSION: u8 = 1;

/// The location of one batch's messages in the log. The row's key is the `seq` of the first message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct IndexRow {
    /// The index of the log entry that contains the messages.
    pub log_index: u64,
    /// The timestamp of all the messages, in Unix milliseconds by the channel's clock.
    pub timestamp_ms: u64,
    /// The number of messages, at least 1.
    pub count: u32,
    pub accepted: Accepted,
}

/// The slots of a batch whose commands added a message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Accepted {
    /// Every slot. This is the common case.
    All,
    /// A bitmap of slots. Slot 0 is the lowest bit of the first byte.
    Some(Vec<u8>),
}

impl Accepted {
    fn has(&self, slot: usize) -> bool {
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
    /// Builds the row for a batch of `slots` commands.
    pub(super) fn new(
        log_index: u64,
        timestamp_ms: u64,
        accepted: AcceptedSlots,
        slots: usize,
    ) -> Self {
        let count = accepted.leading + accepted.later.len();
        let accepted = if count == slots {
            Accepted::All
        } else {
            let mut bits = vec![0_u8; slots.div_ceil(8)];
            for slot in (0..accepted.leading).chain(accepted.later) {
                bits[slot / 8] |= 1 << (slot % 8);
            }
            Accepted::Some(bits)
        };
        Self {
            log_index,
            timestamp_ms,
            count: u32::try_from(count).expect("COMMANDS_PER_BATCH_MAX fits 32 bits"),
            accepted,
        }
    }

    /// Returns the `seq` of the row's last message, given that of its first.
    #[must_use]
    pub fn last_seq(&self, first_seq: u64) -> u64 {
        first_seq.saturating_add(u64::from(self.count).saturating_sub(1))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode_record(INDEX_VERSION, self)
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_record(INDEX_VERSION, row)
    }
}

/// Returns the index row that covers `seq`, with the `seq` of its first message. Returns `None` if there is
/// no such message.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_at(view: &dyn View, seq: u64) -> Result<Option<(u64, IndexRow)>, MachineError> {
    let found = index_up_to(view, seq, 1)?.pop();
    Ok(found.filter(|(first_seq, row)| row.last_seq(*first_seq) >= seq))
}

/// Returns up to `limit` index rows in ascending order, starting with the row that covers `seq`.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_from(
    view: &dyn View,
    seq: u64,
    limit: usize,
) -> Result<Vec<(u64, IndexRow)>, MachineError> {
    // Seek backwards first, because `seq` may be in the middle of a batch.
    let first = index_at(view, seq)?.map_or(seq, |(first_seq, _)| first_seq);
    let from = keys::index(first);
    let (from, to) = (Bound::Included(&*from), Bound::Unbounded);
    decode_rows(view.scan(Table::Index, from, to, Order::Ascending, limit)?)
}

/// Returns up to `limit` index rows in descending order, starting with the row that covers `seq`, or with the
/// last row if `seq` is beyond the head.
///
/// # Errors
/// If the rows cannot be read.
pub fn index_up_to(
    view: &dyn View,
    seq: u64,
    limit: usize,
) -> Result<Vec<(u64, IndexRow)>, MachineError> {
    let to = keys::index(seq);
    let (from, to) = (Bound::Unbounded, Bound::Included(&*to));
    decode_rows(view.scan(Table::Index, from, to, Order::Descending, limit)?)
}

/// Reconstructs a batch's messages from its index row and the payload of its log entry.
///
/// # Errors
/// If the payload does not contain the messages, which means that the log or the row is damaged.
pub fn committed(
    first_seq: u64,
    row: &IndexRow,
    payload: &Bytes,
) -> Result<Committed, MachineError> {
    let messages = read_messages(first_seq, row, payload);
    let messages = messages.filter(|found| found.len() as u64 == u64::from(row.count));
    Ok(Committed {
        first_seq,
        timestamp_ms: row.timestamp_ms,
        messages: messages.ok_or(MachineError::Entry {
            log_index: row.log_index,
        })?,
    })
}

fn read_messages(first_seq: u64, row: &IndexRow, payload: &Bytes) -> Option<Vec<Message>> {
    let batch = Batch::read(payload).ok()?;
    let mut messages = Vec::with_capacity(batch.slots());
    let mut head = Head {
        seq: first_seq.checked_sub(1)?,
        clock_ms: row.timestamp_ms,
        ..Head::default()
    };
    let mut first_slot = 0;
    for part in batch.parts() {
        let slots = first_slot..first_slot + part.slots();
        first_slot = slots.end;
        // Skip parts without messages: they may be duplicates, or impossible to decode.
        if !slots.clone().any(|slot| row.accepted.has(slot)) {
            continue;
        }
        for (slot, command) in slots.zip(part.commands::<Command<'_>>()?) {
            if row.accepted.has(slot) {
                messages.push(next_message(payload, &mut head, &command.content()?)?);
            }
        }
    }
    Some(messages)
}

fn next_message(payload: &Bytes, head: &mut Head, content: &Content<'_>) -> Option<Message> {
    head.seq = head.seq.checked_add(1)?;
    Some(message(payload, head, content))
}

fn decode_rows(rows: Vec<Row>) -> Result<Vec<(u64, IndexRow)>, MachineError> {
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
                let _ = committed(first_seq, &row, &payload);
            }
            let all = IndexRow { log_index: 1, timestamp_ms: 1, count: 1, accepted: Accepted::All };
            prop_assert!(committed(first_seq, &all, &payload).is_err());
        }
    }
}
