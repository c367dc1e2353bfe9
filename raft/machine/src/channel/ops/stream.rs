//! Appends to streamed messages, and ends them. A post with [`Extras::is_streaming`](super::Extras) opens one.
//!
//! Invariant: the text of a stream is its first text followed by the appends 0, 1, 2 …, each exactly once.

use bincode::{BorrowDecode, Encode};

use super::change::or_reject;
use super::{ChangeRejection, Changed, ChannelOp, State};
use crate::channel::message::{ChangeKind, Marks};
use crate::channel::message_row::{MessageRow, StreamStage};
use crate::channel::parts::{MESSAGE_PARTS_MAX, NewPart, PartWrite, Parts};
#[cfg(feature = "planted-bugs")]
use crate::channel::planted::is_doubling;
use crate::directory::{CHANGES_LEVEL, STEPS_LEVEL};
use crate::{ApplyResult, MachineError, NoRejection, Operation, Text, optional_fields};

/// The maximum size of a stream's text and current parts.
pub const STREAM_BYTES_MAX: u64 = 1 << 20;

/// Appends text and then a part to an open stream. Repeating an index succeeds and changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Append<'a> {
    pub seq: u64,
    pub author: &'a str,
    /// The number of the append, from 0.
    pub index: u64,
    pub text: &'a str,
    pub fields: AppendFields<'a>,
    pub is_end: bool,
}

optional_fields! {
    #[derive(Copy)]
    pub struct AppendFields<'a> {
        [level STEPS_LEVEL, tag 1] part: Option<NewPart<'a>>,
    }
}

impl Operation for Append<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;
}

impl ChannelOp for Append<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.add(state, Some(self.author))
    }

    fn clear_text(&mut self) {
        self.text = "";
    }

    fn clear_state(&mut self) {
        self.fields.part = None;
    }
}

impl Append<'_> {
    /// Appends to a stream of `author`, or to a job's reply if that is `None`.
    pub(super) fn add(&self, state: &mut State<'_, '_>, author: Option<&str>) -> ApplyResult<Self> {
        let mut row = or_reject!(state.target_of(self.seq, author)?);
        if row.is_deleted {
            return Ok(Err(ChangeRejection::Deleted));
        }
        let Some(stream) = &mut row.stream else {
            return Ok(Err(ChangeRejection::NotStreaming));
        };
        let expected = stream.next_index;
        let is_repeated = self.index < expected;
        #[cfg(feature = "planted-bugs")]
        if is_repeated && stream.stage == StreamStage::Open && is_doubling() {
            stream.append(state.rows, self.seq, self.text);
            stream.next_index = expected;
            state.store_row(self.seq, &row);
            return Ok(Ok(state.unchanged()));
        }
        if is_repeated {
            return Ok(Ok(state.unchanged()));
        }
        if stream.stage != StreamStage::Open {
            return Ok(Err(ChangeRejection::NotStreaming));
        }
        if state.is_banned(self.author)? {
            return Ok(Err(ChangeRejection::Banned));
        }
        if self.index > expected {
            return Ok(Err(ChangeRejection::Skipped { expected }));
        }
        let plan = |part| PartWrite::plan(state.rows, self.seq, part);
        let write = self.fields.part.map(plan).transpose()?;
        let totals = write
            .as_ref()
            .map_or(stream.parts, |it| it.totals_after(stream.parts));
        if stream.bytes + self.text.len() as u64 + totals.bytes > STREAM_BYTES_MAX
            || totals.count as usize > MESSAGE_PARTS_MAX
        {
            return Ok(Err(ChangeRejection::StreamFull));
        }

        stream.append(state.rows, self.seq, self.text);
        let parts = match write {
            Some(write) => self.add_part(state, &mut row, write)?,
            None => Parts::default(),
        };
        match self.is_end {
            true => state.end_stream(self.seq, &mut row, StreamStage::Ended)?,
            false if author.is_none() => {}
            false => state
                .agenda
                .streams
                .touch(state.rows, self.seq, state.head.clock_ms),
        }
        let kind = ChangeKind::Appended {
            index: self.index,
            parts,
            text: Text::within(&state.batch.payload, self.text),
            marks: Marks::default(),
            is_end: self.is_end,
        };
        Ok(Ok(state.change(self.seq, row, kind)))
    }

    fn add_part(
        &self,
        state: &mut State<'_, '_>,
        row: &mut MessageRow,
        write: PartWrite<'_>,
    ) -> Result<Parts, MachineError> {
        let mut totals = row.part_totals();
        if totals.count == 0 {
            // A stream without parts has the row of a released program, which lacks this length.
            let original = state.original(self.seq)?.message;
            totals.text_units = row.body(state.rows, &original)?.text.encode_utf16().count() as u64;
        }
        let part = write.commit(state.rows, &mut totals, self.index);
        state.batch.transaction_bytes += part.json.as_bytes().len();
        if let Some(stream) = &mut row.stream {
            stream.parts = totals;
        }
        Ok(Parts::of(Some(part)))
    }
}

/// Interrupts a stream, which keeps its text. Stopping a stream that has ended succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Stop<'a> {
    pub seq: u64,
    /// The user who must be the author, or `None` if the proposer has checked another right.
    pub author: Option<&'a str>,
}

impl Operation for Stop<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;
}

impl ChannelOp for Stop<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let row = or_reject!(state.target_of(self.seq, self.author)?);
        Ok(match row.stream {
            _ if row.is_deleted => Err(ChangeRejection::Deleted),
            None => Err(ChangeRejection::NotStreaming),
            Some(_) => {
                let changed = state.interrupt(self.seq, row)?;
                state.end_job_of_message(self.seq, false)?;
                Ok(changed)
            }
        })
    }
}

/// Interrupts a stream if it has reached its deadline. Otherwise it does nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ExpireStream {
    pub seq: u64,
}

impl Operation for ExpireStream {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = ();
    type Rejection = NoRejection;
}

impl ChannelOp for ExpireStream {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if state.agenda.streams.is_due(self.seq, state.head.clock_ms)
            && let Ok(row) = state.target(self.seq)?
        {
            state.interrupt(self.seq, row)?;
        }
        Ok(Ok(()))
    }
}

impl State<'_, '_> {
    pub(super) fn remove_parts(
        &mut self,
        seq: u64,
        row: &mut MessageRow,
    ) -> Result<(), MachineError> {
        if let Some(stream) = &mut row.stream {
            self.batch.transaction_bytes += stream.parts.clear(self.rows, seq)?;
        }
        Ok(())
    }

    pub(super) fn interrupt(
        &mut self,
        seq: u64,
        mut row: MessageRow,
    ) -> Result<Changed, MachineError> {
        let Some(index) = row.open_stream().map(|stream| stream.next_index) else {
            return Ok(self.unchanged());
        };
        self.end_stream(seq, &mut row, StreamStage::Interrupted)?;
        Ok(self.change(seq, row, ChangeKind::Interrupted { index }))
    }

    /// Joins the pieces of an open stream into one body, so that a read costs as much as that of a post.
    fn end_stream(
        &mut self,
        seq: u64,
        row: &mut MessageRow,
        stage: StreamStage,
    ) -> Result<(), MachineError> {
        let original = self.original(seq)?.message;
        let body = row.body(self.rows, &original)?;
        row.set_body(self.rows, seq, body);
        if let Some(stream) = &mut row.stream {
            stream.stage = stage;
        }
        self.agenda.streams.close(self.rows, seq);
        Ok(())
    }
}
