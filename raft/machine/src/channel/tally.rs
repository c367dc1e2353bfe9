//! Measures the size of a channel from its rows, in bounded steps (docs/adr/0047).
//!
//! A [`Tally`] is a node's own cache, and no part of the replicated state. It divides the messages into blocks and
//! stores each block's size. An update reads only the new messages, and the blocks whose messages have changed.
//!
//! Invariant: a finished update gives the same size as a new tally of the same rows.

use std::ops::ControlFlow;

use accord_types::Order;
use bincode::{Decode, Encode};

use super::agenda::{SCHEDULED_MAX, due_index, scheduled};
use super::index::{RecordKind, index_from};
use super::window::{Fingerprint, hash_of};
use super::{History, Message};
use crate::{MachineError, Pos, codec};

/// The size that a message has besides its texts. It stands for the id, the timestamp and the index.
pub(super) const MESSAGE_OVERHEAD_BYTES: u64 = 32;
/// The size that each user's reaction has besides its key. It stands for the user's row.
pub(super) const REACTION_OVERHEAD_BYTES: u64 = 32;

const VERSION: u8 = 1;
/// The limits of a new block. They bound what is read again after a change to a recent message.
const BLOCK_MESSAGES_MAX: u64 = if cfg!(test) { 3 } else { 128 };
const BLOCK_BYTES_MAX: u64 = 256 << 10;
/// The number of blocks above which the smallest neighbors merge. It keeps a tally within a few kilobytes.
const BLOCKS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// The number of newest blocks that never merge, because most changes affect recent messages.
const RECENT_BLOCKS: usize = BLOCKS_MAX.div_ceil(8);
/// The number of index rows fetched at a time.
const ROWS_PER_SCAN: usize = 128;
/// The cost of reading a message or an index row besides its bytes.
const ITEM_COST_BYTES: u64 = 512;

/// The content of one or more channels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Size {
    pub bytes: u64,
    /// The number of messages that are neither deleted nor trimmed.
    pub messages: u64,
}

/// The measured size of a channel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tally {
    /// The blocks affected by the changes up to this position are marked as stale, or measured since.
    examined: Pos,
    /// The first block starts after this `seq`.
    trimmed: u64,
    /// Consecutive, oldest first.
    blocks: Vec<Block>,
    state_bytes: u64,
    scheduled_bytes: u64,
    /// The hash of the ids of the scheduled messages, if there are any.
    scheduled_ids: Option<Fingerprint>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
struct Block {
    last_seq: u64,
    size: Size,
    /// Whether a message has changed since `size` was measured.
    is_stale: bool,
}

impl Size {
    #[must_use]
    pub fn plus(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_add(other.bytes),
            messages: self.messages.saturating_add(other.messages),
        }
    }

    #[must_use]
    pub fn minus(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_sub(other.bytes),
            messages: self.messages.saturating_sub(other.messages),
        }
    }

    fn of(message: &Message) -> Size {
        if message.is_deleted() {
            return Size::default();
        }
        let data = message.data().map_or(0, |data| data.as_bytes().len());
        let texts = message.username.as_bytes().len()
            + message.body.as_bytes().len()
            + data
            + message.parts_bytes()
            + message.mentions().map_or(0, str::len);
        let reactions = message.reactions().iter().map(|reaction| {
            u64::from(reaction.count) * (reaction.key.len() as u64 + REACTION_OVERHEAD_BYTES)
        });
        Size {
            bytes: texts as u64 + MESSAGE_OVERHEAD_BYTES + reactions.sum::<u64>(),
            messages: 1,
        }
    }
}

impl Tally {
    /// Returns `None` unless the bytes are a tally of the history with this era.
    #[must_use]
    pub fn decode(bytes: &[u8], era: &str) -> Option<Tally> {
        let (found, tally): (String, Tally) = codec::decode_record(VERSION, bytes).ok()?;
        (found == era).then_some(tally)
    }

    #[must_use]
    pub fn encode(&self, era: &str) -> Vec<u8> {
        codec::encode_record(VERSION, &(era, self))
    }

    #[must_use]
    pub fn size(&self) -> Size {
        let others = Size {
            bytes: self.state_bytes + self.scheduled_bytes,
            messages: 0,
        };
        let sizes = self.blocks.iter().map(|block| block.size);
        sizes.fold(others, Size::plus)
    }

    /// Brings the tally closer to `history`, and returns whether it is current. It subtracts the bytes that it reads
    /// from `budget_bytes`, and stops soon after that reaches 0.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn update(
        &mut self,
        history: &History<'_>,
        budget_bytes: &mut u64,
    ) -> Result<bool, MachineError> {
        let head = history.head;
        // A crash can undo applied entries, until the replica applies them again.
        if self.examined > head.pos() || self.last_seq() > head.seq || self.trimmed >= head.oldest()
        {
            *self = Tally::default();
        }
        self.state_bytes = head.state_bytes();
        self.measure_scheduled(history, budget_bytes)?;
        self.trim(head.oldest() - 1);
        let is_current = self.mark_changed(history, budget_bytes)?
            && self.measure_messages(history, budget_bytes)?;
        self.merge();
        Ok(is_current)
    }

    /// Whether every message has been measured at least once, so that [`Tally::size`] lacks only some changes.
    #[must_use]
    pub fn covers(&self, history: &History<'_>) -> bool {
        self.last_seq() >= history.head.seq
    }

    fn last_seq(&self) -> u64 {
        self.seq_before(self.blocks.len())
    }

    fn seq_before(&self, block: usize) -> u64 {
        let previous = self.blocks[..block].last();
        previous.map_or(self.trimmed, |block| block.last_seq)
    }

    fn trim(&mut self, through: u64) {
        if through > self.trimmed {
            self.trimmed = through;
            self.blocks.retain(|block| block.last_seq > through);
            if let Some(first) = self.blocks.first_mut() {
                first.is_stale = true;
            }
        }
    }

    /// Marks the blocks whose messages have changed. Returns whether it has reached the head.
    fn mark_changed(
        &mut self,
        history: &History<'_>,
        budget_bytes: &mut u64,
    ) -> Result<bool, MachineError> {
        let head = history.head;
        while !self.blocks.is_empty() && self.examined < head.extension.changed_at {
            if *budget_bytes == 0 {
                return Ok(false);
            }
            let from = self.examined.next_change().max(head.floor());
            let rows = index_from(history.view, from, ROWS_PER_SCAN)?;
            spend(budget_bytes, rows.len() as u64 * ITEM_COST_BYTES);
            // Changes of the state have no index row.
            let Some((first, last_row)) = rows.last() else {
                break;
            };
            for change in rows.iter().flat_map(|(_, row)| &row.changes) {
                let at = self.blocks.partition_point(|it| it.last_seq < change.seq);
                if let Some(block) = self.blocks.get_mut(at) {
                    block.is_stale |= change.pos > self.examined
                        && change.seq > self.trimmed
                        && change.kind != RecordKind::Trimmed;
                }
            }
            self.examined = last_row.last(*first);
        }
        self.examined = head.pos();
        Ok(true)
    }

    /// Measures the new messages, and then the stale blocks. Returns whether none remain.
    fn measure_messages(
        &mut self,
        history: &History<'_>,
        budget_bytes: &mut u64,
    ) -> Result<bool, MachineError> {
        while self.last_seq() < history.head.seq {
            if *budget_bytes == 0 {
                return Ok(false);
            }
            let new = measure(history, self.last_seq(), history.head.seq, budget_bytes)?;
            let after = self.seq_before(self.blocks.len().saturating_sub(1));
            match self.blocks.last_mut() {
                Some(last) if !is_full(new.last_seq - after, last.size.plus(new.size)) => {
                    (last.last_seq, last.size) = (new.last_seq, last.size.plus(new.size));
                }
                Some(_) | None => self.blocks.push(new),
            }
        }
        while let Some(at) = self.blocks.iter().position(|block| block.is_stale) {
            if *budget_bytes == 0 {
                return Ok(false);
            }
            let (after, stale) = (self.seq_before(at), &mut self.blocks[at]);
            let start = measure(history, after, stale.last_seq, budget_bytes)?;
            if start.last_seq == stale.last_seq {
                *stale = start;
            } else {
                stale.size = stale.size.minus(start.size);
                self.blocks.insert(at, start);
            }
        }
        Ok(true)
    }

    /// Merges the smallest neighbors. It merges no measured block into a stale one, which would undo work.
    fn merge(&mut self) {
        while self.blocks.len() > BLOCKS_MAX {
            let older = &self.blocks[..self.blocks.len() - RECENT_BLOCKS];
            let pairs = older.windows(2).enumerate();
            let smallest = pairs
                .filter(|(_, pair)| pair[0].is_stale == pair[1].is_stale)
                .min_by_key(|(at, pair)| pair[1].last_seq - self.seq_before(*at));
            let Some((at, _)) = smallest else {
                return;
            };
            let first = self.blocks.remove(at);
            self.blocks[at].size = self.blocks[at].size.plus(first.size);
        }
    }

    fn measure_scheduled(
        &mut self,
        history: &History<'_>,
        budget_bytes: &mut u64,
    ) -> Result<(), MachineError> {
        let due = match history.head.scheduled {
            0 => Vec::new(),
            _ => due_index(history.view, None, SCHEDULED_MAX)?,
        };
        let ids = (!due.is_empty()).then(|| hash_of(&codec::encode(&due)));
        if ids == self.scheduled_ids {
            return Ok(());
        }
        let mut bytes = 0;
        for (_, id) in &due {
            let row = scheduled(history.view, id)?.ok_or(MachineError::Row("scheduled message"))?;
            let texts = row.username.len() + row.body.len() + row.data.map_or(0, |it| it.len());
            bytes += texts as u64 + MESSAGE_OVERHEAD_BYTES;
        }
        // Leave some budget, or a channel that keeps scheduling would never have its messages measured.
        spend(budget_bytes, bytes.min(*budget_bytes / 2));
        (self.scheduled_ids, self.scheduled_bytes) = (ids, bytes);
        Ok(())
    }
}

/// Measures the messages after `after`, up to `last` or until they fill a block.
fn measure(
    history: &History<'_>,
    after: u64,
    last: u64,
    budget_bytes: &mut u64,
) -> Result<Block, MachineError> {
    let mut block = Block::default();
    let expected = usize::try_from(last - after).unwrap_or(usize::MAX);
    history.visit(after + 1, Order::Ascending, expected, |message| {
        block.last_seq = message.seq;
        block.size = block.size.plus(Size::of(&message));
        spend(budget_bytes, message.text_bytes() as u64 + ITEM_COST_BYTES);
        match message.seq == last || is_full(message.seq - after, block.size) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    match block.last_seq > after {
        true => Ok(block),
        false => Err(MachineError::Row("message index")),
    }
}

fn is_full(messages: u64, size: Size) -> bool {
    messages >= BLOCK_MESSAGES_MAX || size.bytes >= BLOCK_BYTES_MAX
}

fn spend(budget_bytes: &mut u64, bytes: u64) {
    *budget_bytes = budget_bytes.saturating_sub(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let block = Block {
            last_seq: 9,
            size: Size {
                bytes: 80,
                messages: 2,
            },
            is_stale: true,
        };
        let tally = Tally {
            examined: Pos { seq: 9, change: 1 },
            trimmed: 7,
            blocks: vec![block],
            state_bytes: 5,
            scheduled_bytes: 0,
            scheduled_ids: None,
        };
        let bytes = tally.encode("e");
        assert_eq!(bytes, [1, 1, b'e', 9, 1, 7, 1, 9, 80, 2, 1, 5, 0, 0]);
        assert_eq!(Tally::decode(&bytes, "e"), Some(tally));
        assert_eq!(Tally::decode(&bytes, "another era"), None);
    }
}
