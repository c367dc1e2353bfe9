//! The parts of a streamed message: JSON objects, such as tool calls, that have a place in its text.
//!
//! A part's *rank* is its number in the message, from 0. One row holds the part under its rank, and another maps its id
//! to that rank, so an append touches no other part. They are unrelated to the [parts of a batch](crate::Part).
//!
//! Invariants:
//! - No read takes a part from the log. Erasure removes every part there, and so never searches for replaced ones.
//! - Ranks have no gaps, and places never decrease with the rank. A place never splits a character.

use std::collections::BTreeMap;
use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{BorrowDecode, Decode, Encode};

use super::keys;
use super::window::hash_of;
use crate::directory::STEPS_LEVEL;
use crate::{MachineError, Overlay, Row, Text, View, codec, optional_fields};

/// The maximum size of a part, as JSON without white space.
pub const MESSAGE_PART_BYTES_MAX: usize = 64 << 10;
/// The maximum number of parts in a message. One command deletes all their rows.
pub const MESSAGE_PARTS_MAX: usize = 4_096;
/// The size that a part has besides its JSON, in a page and in a quota. It stands for its place and its rows.
pub(super) const PART_OVERHEAD_BYTES: usize = 32;
const VERSION: u8 = 1;
const DAMAGED: MachineError = MachineError::Row("message part");

/// The part in an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NewPart<'a> {
    pub id: &'a str,
    /// An object on one line that has this `id`, and no `text_offset`.
    pub json: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MessagePart {
    pub rank: u32,
    /// The length of the text before the part, in UTF-16 code units.
    pub text_offset: u64,
    /// See [`NewPart::json`].
    pub json: Text,
}

optional_fields! {
    /// The parts of a message or a change, in order of rank.
    pub struct Parts {
        [level STEPS_LEVEL, tag 1] list: Vec<MessagePart>,
    }
}

optional_fields! {
    /// The part that an append has added or replaced, if any.
    #[derive(Copy)]
    pub struct PartRank {
        [level STEPS_LEVEL, tag 1] rank: Option<u32>,
    }
}

optional_fields! {
    /// A stream's summary of its parts. All fields are 0 while it has none.
    #[derive(Copy)]
    pub(super) struct PartTotals {
        [level STEPS_LEVEL, tag 1] count: u32,
        [level STEPS_LEVEL, tag 2] bytes: u64,
        /// The length of the appended text in UTF-16 code units, which is the place of the next part.
        [level STEPS_LEVEL, tag 3] text_units: u64,
    }
}

#[derive(Debug, Encode, Decode)]
pub(super) struct PartRow {
    pub(super) part: MessagePart,
    /// The index of the append that added the part.
    first_index: u64,
    /// The index of the append that wrote this version.
    pub(super) last_index: u64,
}

/// The write of one part, which can be checked against the limits before it is made.
pub(super) struct PartWrite<'a> {
    seq: u64,
    new: NewPart<'a>,
    old: Option<PartRow>,
}

/// Finds the parts of replayed appends. It remembers each part's first and last index, by `seq` and rank.
#[derive(Default)]
pub(super) struct ReplayedParts(BTreeMap<(u64, u32), [u64; 2]>);

impl Parts {
    pub(super) fn of(part: Option<MessagePart>) -> Parts {
        let list = Vec::from_iter(part);
        Parts { list }
    }

    pub(super) fn bytes(&self) -> usize {
        let size = |part: &MessagePart| part.json.as_bytes().len() + PART_OVERHEAD_BYTES;
        self.list.iter().map(size).sum()
    }

    pub(super) fn first_rank(&self) -> PartRank {
        let rank = self.list.first().map(|part| part.rank);
        PartRank { rank }
    }
}

impl PartTotals {
    pub(super) fn read(self, view: &dyn View, seq: u64) -> Result<Parts, MachineError> {
        let mut list = Vec::with_capacity(self.count as usize);
        for (_, row) in self.scan(view, keys::PART_TAG, seq)? {
            list.push(decode::<PartRow>(&row)?.part);
        }
        Ok(Parts { list })
    }

    /// Places the parts in a new text, and returns them. A part stays if the text before it is unchanged. Any other
    /// goes to the end of a text that was only shortened, or else joins the previous part, so that it splits no word.
    pub(super) fn fit_to(
        self,
        rows: &mut Overlay<'_>,
        seq: u64,
        old: &str,
        new: &str,
    ) -> Result<Parts, MachineError> {
        if self.count == 0 {
            return Ok(Parts::default());
        }
        let common = old
            .chars()
            .zip(new.chars())
            .take_while(|(old, new)| old == new);
        let common: u64 = common.map(|(it, _)| it.len_utf16() as u64).sum();
        let is_shortened = old.starts_with(new);
        let (mut list, mut place) = (Vec::new(), 0);
        for (key, row) in self.scan(rows, keys::PART_TAG, seq)? {
            let mut row: PartRow = decode(&row)?;
            if is_shortened || row.part.text_offset <= common {
                place = row.part.text_offset.min(common);
            }
            if std::mem::replace(&mut row.part.text_offset, place) != place {
                rows.put(Table::State, key, codec::encode_record(VERSION, &row));
            }
            list.push(row.part);
        }
        Ok(Parts { list })
    }

    /// Deletes all parts, and returns their size.
    pub(super) fn clear(
        &mut self,
        rows: &mut Overlay<'_>,
        seq: u64,
    ) -> Result<usize, MachineError> {
        for (key, rank) in self.scan(rows, keys::PART_ID_TAG, seq)? {
            rows.delete(Table::State, keys::part(seq, decode(&rank)?));
            rows.delete(Table::State, key);
        }
        Ok(usize::try_from(std::mem::take(self).bytes).unwrap_or(0))
    }

    fn scan(self, view: &dyn View, tag: u8, seq: u64) -> Result<Vec<Row>, MachineError> {
        let count = self.count as usize;
        if count == 0 {
            return Ok(Vec::new());
        }
        let [from, to] = [seq, seq + 1].map(|seq| keys::of_message(tag, seq));
        let (from, to) = (Bound::Included(&*from), Bound::Excluded(&*to));
        let rows = view.scan(Table::State, from, to, Order::Ascending, count)?;
        (rows.len() == count).then_some(rows).ok_or(DAMAGED)
    }
}

impl PartRow {
    pub(super) fn find(
        view: &dyn View,
        seq: u64,
        id: &str,
    ) -> Result<Option<PartRow>, MachineError> {
        let rank = view.get(Table::State, &id_key(seq, id))?;
        rank.map(|rank| PartRow::at(view, seq, decode(&rank)?))
            .transpose()
    }

    fn at(view: &dyn View, seq: u64, rank: u32) -> Result<PartRow, MachineError> {
        let row = view.get(Table::State, &keys::part(seq, rank))?;
        decode(&row.ok_or(DAMAGED)?)
    }
}

impl<'a> PartWrite<'a> {
    pub(super) fn plan(view: &dyn View, seq: u64, new: NewPart<'a>) -> Result<Self, MachineError> {
        let old = PartRow::find(view, seq, new.id)?;
        Ok(PartWrite { seq, new, old })
    }

    pub(super) fn totals_after(&self, before: PartTotals) -> PartTotals {
        let old_bytes = self
            .old
            .as_ref()
            .map_or(0, |it| it.part.json.as_bytes().len());
        PartTotals {
            count: before.count + u32::from(self.old.is_none()),
            bytes: before.bytes - old_bytes as u64 + self.new.json.len() as u64,
            ..before
        }
    }

    /// Writes the part of the append `index`. `totals` must include that append's text.
    pub(super) fn commit(
        self,
        rows: &mut Overlay<'_>,
        totals: &mut PartTotals,
        index: u64,
    ) -> MessagePart {
        let (rank, text_offset, first_index) = match &self.old {
            Some(old) => (old.part.rank, old.part.text_offset, old.first_index),
            None => (totals.count, totals.text_units, index),
        };
        if self.old.is_none() {
            let key = id_key(self.seq, self.new.id);
            rows.put(Table::State, key, codec::encode_record(VERSION, &rank));
        }
        *totals = self.totals_after(*totals);
        let json = Text::from(self.new.json);
        let row = PartRow {
            part: MessagePart {
                rank,
                text_offset,
                json,
            },
            first_index,
            last_index: index,
        };
        let key = keys::part(self.seq, rank);
        rows.put(Table::State, key, codec::encode_record(VERSION, &row));
        row.part
    }
}

impl ReplayedParts {
    /// Returns the current version of a part for its last append, and also for its first, which tells a client the
    /// order of the parts. The appends between them have none.
    pub(super) fn of_append(
        &mut self,
        view: &dyn View,
        seq: u64,
        index: u64,
        part: PartRank,
    ) -> Result<Parts, MachineError> {
        let may_have = |rank: &u32| {
            self.0
                .get(&(seq, *rank))
                .is_none_or(|it| it.contains(&index))
        };
        let Some(rank) = part.rank.filter(may_have) else {
            return Ok(Parts::default());
        };
        let row = PartRow::at(view, seq, rank)?;
        let indexes = [row.first_index, row.last_index];
        self.0.insert((seq, rank), indexes);
        Ok(Parts::of(indexes.contains(&index).then_some(row.part)))
    }
}

fn id_key(seq: u64, id: &str) -> Vec<u8> {
    keys::part_id(seq, &hash_of(id.as_bytes()))
}

fn decode<T: Decode<()>>(row: &[u8]) -> Result<T, MachineError> {
    codec::decode_record(VERSION, row).map_err(|_| DAMAGED)
}
