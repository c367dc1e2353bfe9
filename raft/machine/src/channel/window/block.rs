//! The row that holds the idempotency keys of 16 consecutive messages.
//!
//! ```text
//! block   version u8 | record*
//! record  key hash (16 bytes) | fingerprint (16) | message id (16) | timestamp_ms u64 BE | seq % 16 u8
//! ```
//!
//! Invariant: a block has at least one record, and its records are in order of `seq`.

use accord_types::Table;

use super::{CLEARED, KeyRecord};
use crate::channel::keys::{self, KeyHash};
use crate::{MachineError, Overlay, View};

/// The number of messages per block. A post that commits alone rewrites its block, so a block stays below 1 KiB.
pub(super) const BLOCK_MESSAGES: u64 = 16;

const BLOCK_VERSION: u8 = 1;
const RECORD_BYTES: usize = 16 + 16 + 16 + 8 + 1;
const BLOCK_BYTES_MAX: usize = 1 + 16 * RECORD_BYTES;
pub(super) const DAMAGED: MachineError = MachineError::Row("block of idempotency keys");

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Block {
    /// The `seq` of the block's messages, divided by [`BLOCK_MESSAGES`].
    pub(super) number: u64,
    row: Vec<u8>,
}

impl Block {
    pub(super) fn find(view: &dyn View, number: u64) -> Result<Option<Block>, MachineError> {
        let key = keys::key_block(number);
        let row = view.get(Table::State, &key)?;
        row.map(|row| Block::decode(&key, row)).transpose()
    }

    pub(super) fn decode(key: &[u8], row: Vec<u8>) -> Result<Block, MachineError> {
        let number = keys::parse_seq(key).filter(|number| *number <= u64::MAX / BLOCK_MESSAGES);
        let is_valid =
            row.first() == Some(&BLOCK_VERSION) && row.len() > 1 && row.len() % RECORD_BYTES == 1;
        let number = number.filter(|_| is_valid).ok_or(DAMAGED)?;
        Ok(Block { number, row })
    }

    /// Adds the key of the channel's last message. `is_first` is set if its block does not exist yet.
    pub(super) fn append(
        overlay: &mut Overlay<'_>,
        key_hash: &KeyHash,
        record: &KeyRecord,
        is_first: bool,
    ) -> Result<(), MachineError> {
        let key = keys::key_block(record.seq / BLOCK_MESSAGES);
        if is_first {
            let mut row = Vec::with_capacity(BLOCK_BYTES_MAX);
            row.push(BLOCK_VERSION);
            overlay.put(Table::State, key.to_vec(), row);
        }
        let row = overlay.get_mut(Table::State, &key)?.ok_or(DAMAGED)?;
        row.extend_from_slice(key_hash);
        row.extend_from_slice(&record.fingerprint);
        row.extend_from_slice(&record.id);
        row.extend_from_slice(&record.timestamp_ms.to_be_bytes());
        row.push(u8::try_from(record.seq % BLOCK_MESSAGES).expect("the remainder is below 16"));
        Ok(())
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (KeyHash, KeyRecord)> {
        let (records, _) = self.row[1..].as_chunks::<RECORD_BYTES>();
        records.iter().map(|bytes| {
            let (fields, rest) = bytes.as_chunks::<16>();
            let timestamp_ms = rest.first_chunk().expect("nine bytes remain");
            let record = KeyRecord {
                seq: self.number * BLOCK_MESSAGES + u64::from(rest[8]) % BLOCK_MESSAGES,
                timestamp_ms: u64::from_be_bytes(*timestamp_ms),
                id: fields[2],
                fingerprint: fields[1],
                due_ms: None,
            };
            (fields[0], record)
        })
    }

    /// Returns the block without its first `count` records, or `None` if it has no others.
    pub(super) fn skip(mut self, count: usize) -> Option<Block> {
        self.row.drain(1..=count * RECORD_BYTES);
        (self.row.len() > 1).then_some(self)
    }

    /// Returns the block without the fingerprint of the message `seq`, or `None` if that message has no key.
    pub(super) fn without_fingerprint(mut self, seq: u64) -> Option<Block> {
        let position = self.records().position(|(_, record)| record.seq == seq)?;
        let start = 1 + position * RECORD_BYTES + size_of::<KeyHash>();
        self.row[start..][..CLEARED.len()].copy_from_slice(&CLEARED);
        Some(self)
    }

    pub(super) fn put(self, overlay: &mut Overlay<'_>) {
        let key = keys::key_block(self.number);
        overlay.put(Table::State, key.to_vec(), self.row);
    }
}
