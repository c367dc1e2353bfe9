//! The idempotency keys of posts from feature level 11 on, packed into few rows (docs/adr/0046).
//!
//! A [`Block`] holds the keys of consecutive messages, and the [`Index`] finds a key's block.
//!
//! Invariants:
//! - The range row exists exactly while a block does, and names the first and the last key.
//! - A batch may delete more blocks than it added, so any backlog of expired blocks shrinks.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::block::{BLOCK_MESSAGES, Block, DAMAGED};
use super::index::{Index, generation_of};
use super::{KEY_MESSAGES_MAX, KeyRecord, is_live};
use crate::channel::Head;
use crate::channel::keys::{self, KeyHash};
use crate::{MachineError, Overlay, View, codec};

const RANGE_VERSION: u8 = 1;
/// The number of blocks that a batch may delete in addition to those that its messages fill.
const DELETED_BLOCKS_MIN: u64 = 32;

#[derive(Debug, Default)]
pub(in crate::channel) struct PackedKeys {
    range: Option<KeyRange>,
    /// The range as the last batch has written it.
    written: Option<KeyRange>,
    index: Index,
    /// A copy of the newest key with its timestamp. A pipelined post usually `follows` it.
    newest: Option<(KeyHash, u64)>,
}

/// The `seq` and timestamp of the oldest stored key, and the `seq` of the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct KeyRange {
    oldest: (u64, u64),
    newest: u64,
}

impl KeyRange {
    fn first_block(self) -> u64 {
        self.oldest.0 / BLOCK_MESSAGES
    }

    fn last_block(self) -> u64 {
        self.newest / BLOCK_MESSAGES
    }

    /// Returns the highest `seq` that the first block can hold.
    fn end_of_first_block(self) -> u64 {
        self.oldest.0 | (BLOCK_MESSAGES - 1)
    }
}

impl PackedKeys {
    /// Reads only an inline row. The index is read when a command has a key.
    pub(in crate::channel) fn load(view: &dyn View) -> Result<PackedKeys, MachineError> {
        let row = view.get(Table::State, &keys::KEY_RANGE)?;
        let range = row.map(|row| codec::decode_record(RANGE_VERSION, &row));
        let range = range
            .transpose()
            .map_err(|_| MachineError::Row("range of idempotency keys"))?;
        Ok(PackedKeys {
            range,
            written: range,
            index: Index::default(),
            newest: None,
        })
    }

    /// Returns the record of a key, unless the key is new or has expired.
    pub(super) fn find(
        &mut self,
        view: &dyn View,
        head: &Head,
        key_hash: &KeyHash,
    ) -> Result<Option<KeyRecord>, MachineError> {
        let Some(range) = self.range else {
            return Ok(None);
        };
        let first_live = head.seq.saturating_sub(KEY_MESSAGES_MAX) / BLOCK_MESSAGES;
        let blocks = range.first_block().max(first_live)..=range.last_block();
        self.index.find(view, blocks, key_hash, |number| {
            let block = Block::find(view, number)?;
            let mut records = block.iter().flat_map(Block::records);
            let found = records.find(|(hash, record)| hash == key_hash && record.is_live(head));
            Ok(found.map(|(_, record)| record))
        })
    }

    /// Returns true if this is the newest key and still live. It reads no row, so `false` proves nothing.
    pub(super) fn is_newest(&self, head: &Head, key_hash: &KeyHash) -> bool {
        let newest = self.range.zip(self.newest);
        newest.is_some_and(|(range, (hash, timestamp_ms))| {
            hash == *key_hash && is_live(head, range.newest, timestamp_ms)
        })
    }

    /// Stores the key of the message that was just posted.
    pub(super) fn store(
        &mut self,
        overlay: &mut Overlay<'_>,
        key_hash: &KeyHash,
        record: &KeyRecord,
    ) -> Result<(), MachineError> {
        let (seq, clock_ms) = (record.seq, record.timestamp_ms);
        let (last, block) = (self.range.map(KeyRange::last_block), seq / BLOCK_MESSAGES);
        self.index.add(overlay, last, block, key_hash, clock_ms)?;
        self.range = Some(KeyRange {
            oldest: self.range.map_or((seq, clock_ms), |range| range.oldest),
            newest: seq,
        });
        self.newest = Some((*key_hash, clock_ms));
        Block::append(overlay, key_hash, record, last != Some(block))
    }

    /// Clears the fingerprint in the key of the message `seq`, if that key is packed.
    pub(in crate::channel) fn clear_fingerprint(
        &self,
        overlay: &mut Overlay<'_>,
        seq: u64,
    ) -> Result<(), MachineError> {
        let is_in = |range: KeyRange| (range.oldest.0..=range.newest).contains(&seq);
        if self.range.is_some_and(is_in)
            && let Some(block) = Block::find(overlay, seq / BLOCK_MESSAGES)?
            && let Some(cleared) = block.without_fingerprint(seq)
        {
            cleared.put(overlay);
        }
        Ok(())
    }

    /// Deletes expired keys and writes the range, at the end of a batch that added `messages` messages.
    ///
    /// A key that newer messages have displaced waits for the rest of its block. A key that is a day old does not,
    /// because in a quiet channel its fingerprint could stay for weeks.
    pub(in crate::channel) fn finish_batch(
        &mut self,
        overlay: &mut Overlay<'_>,
        head: &Head,
        messages: u64,
    ) -> Result<(), MachineError> {
        for left in (0..DELETED_BLOCKS_MIN + messages / BLOCK_MESSAGES).rev() {
            match self.range {
                Some(range) if !is_live(head, range.end_of_first_block(), range.oldest.1) => {
                    // A gap between blocks must not use up the budget for a backlog.
                    let may_guess = left >= DELETED_BLOCKS_MIN;
                    let oldest = self.expire_first_block(overlay, head, range, may_guess)?;
                    self.range = oldest.map(|oldest| KeyRange { oldest, ..range });
                }
                _ => break,
            }
        }
        self.index.finish_batch(head.clock_ms);
        if self.range != self.written {
            self.written = self.range;
            let key = keys::KEY_RANGE.to_vec();
            match &self.range {
                Some(range) => {
                    overlay.put(
                        Table::State,
                        key,
                        codec::encode_record(RANGE_VERSION, range),
                    );
                }
                None => overlay.delete(Table::State, key),
            }
        }
        Ok(())
    }

    pub(in crate::channel) fn cached_bytes(&self) -> usize {
        self.index.cached_bytes()
    }

    pub(in crate::channel) fn drop_cache(&mut self) {
        self.index.drop_cache();
    }

    /// Deletes the expired keys of the first block. Returns the `seq` and timestamp of the oldest remaining key.
    ///
    /// With `may_guess`, the result may name a displaced block that was not read, and may not exist.
    fn expire_first_block(
        &mut self,
        overlay: &mut Overlay<'_>,
        head: &Head,
        range: KeyRange,
        may_guess: bool,
    ) -> Result<Option<(u64, u64)>, MachineError> {
        let number = range.first_block();
        let mut rest = None;
        // A block that newer messages have displaced needs no read.
        if is_live(head, range.end_of_first_block(), head.clock_ms) {
            let block = Block::find(overlay, number)?.ok_or(DAMAGED)?;
            let expired = block.records().filter(|(_, it)| !it.is_live(head)).count();
            rest = block.skip(expired);
        }
        self.index
            .shrink_block(range.last_block(), number, rest.as_ref());
        if let Some(rest) = rest {
            let oldest = oldest_of(&rest);
            rest.put(overlay);
            return Ok(oldest);
        }
        overlay.delete(Table::State, keys::key_block(number).to_vec());
        let (generation, next_seq) = (generation_of(number), (number + 1) * BLOCK_MESSAGES);
        // A read of an old block goes to the disk. A busy channel needs one per batch, not one per block.
        if may_guess
            && number < range.last_block()
            && generation_of(number + 1) == generation
            && !is_live(head, next_seq + BLOCK_MESSAGES - 1, head.clock_ms)
        {
            return Ok(Some((next_seq, range.oldest.1)));
        }
        let next = block_after(overlay, number, range.last_block())?;
        if next.as_ref().map(|next| generation_of(next.number)) != Some(generation) {
            self.index.delete_generation(overlay, generation)?;
        }
        Ok(next.as_ref().and_then(oldest_of))
    }
}

fn oldest_of(block: &Block) -> Option<(u64, u64)> {
    let (_, record) = block.records().next()?;
    Some((record.seq, record.timestamp_ms))
}

/// Returns the first block after `number`. `last` is the newest block.
fn block_after(view: &dyn View, number: u64, last: u64) -> Result<Option<Block>, MachineError> {
    if number >= last {
        return Ok(None);
    }
    // Most channels have no gaps, and a lookup is cheaper than a scan.
    if let Some(next) = Block::find(view, number + 1)? {
        return Ok(Some(next));
    }
    let [from, to] = [number, last].map(keys::key_block);
    let (from, to) = (Bound::Excluded(&from[..]), Bound::Included(&to[..]));
    let mut rows = view.scan(Table::State, from, to, Order::Ascending, 1)?;
    let (key, row) = rows.pop().ok_or(DAMAGED)?;
    Block::decode(&key, row).map(Some)
}
