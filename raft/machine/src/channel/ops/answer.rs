//! Restarts and ends the streamed reply of a job.
//!
//! Such a stream has no deadline, because its job ends it. Its row names no author, so no user can append to it.

use super::State;
use crate::channel::message::{ChangeKind, Marks};
use crate::channel::message_row::{Body, MessageRow, Stream, StreamStage};
use crate::channel::parts::{PartTotals, Parts};
use crate::{MachineError, Text};

const NOT_OPEN: MachineError = MachineError::Row("answer");

impl State<'_, '_> {
    /// Makes the message that was just added an open stream.
    pub(super) fn open_answer(&mut self) {
        let row = MessageRow {
            stream: Some(Stream::new(0)),
            ..MessageRow::default()
        };
        self.store_row(self.head.seq, &row);
    }

    /// Returns the number of appends that a reply has had in all attempts.
    pub(super) fn answer_appends(&self, seq: u64) -> Result<u64, MachineError> {
        Ok(self.answer_row(seq)?.1.next_index)
    }

    /// Empties a reply for a new attempt.
    pub(super) fn restart_answer(&mut self, seq: u64) -> Result<(), MachineError> {
        let (mut row, stream) = self.answer_row(seq)?;
        if stream.bytes > 0 || row.part_count() > 0 {
            self.remove_parts(seq, &mut row)?;
            let edited_ms = self.head.clock_ms;
            self.replace_answer(seq, &mut row, Body::default(), edited_ms)?;
            self.change(seq, row, ChangeKind::Restarted { edited_ms });
        }
        Ok(())
    }

    /// Empties a reply before its new append `index`. For a repeat, only returns whether the first append did so.
    pub(super) fn restart_answer_at(&mut self, seq: u64, index: u64) -> Result<bool, MachineError> {
        let (row, stream) = self.answer_row(seq)?;
        if index < stream.next_index {
            return Ok(row.restart_index() == Some(index));
        }
        self.restart_answer(seq)?;
        let mut row = self.answer_row(seq)?.0;
        row.stream.as_mut().ok_or(NOT_OPEN)?.fields.restart_index = Some(index);
        self.store_row(seq, &row);
        Ok(true)
    }

    /// Returns the current text of a reply.
    pub(super) fn answer_text(&mut self, seq: u64) -> Result<Text, MachineError> {
        let original = self.original(seq)?.message;
        Ok(self.answer_row(seq)?.0.body(self.rows, &original)?.text)
    }

    pub(super) fn answer_part_totals(&self, seq: u64) -> Result<PartTotals, MachineError> {
        Ok(self.answer_row(seq)?.1.parts)
    }

    /// Ends a reply with this content. `streamed` is its current text. A failure notice keeps no parts.
    ///
    /// If the content `continues` that text, the edit has the time at which the text began. A later time would tell
    /// readers that the offsets in the job's questions are void.
    pub(super) fn end_answer(
        &mut self,
        seq: u64,
        streamed: &Text,
        body: Body,
        marks: Marks,
        continues: bool,
    ) -> Result<(), MachineError> {
        let mut row = self.answer_row(seq)?.0;
        let drops_parts = marks.is_failed && row.part_count() > 0;
        if body.text != *streamed || body.data.is_some() || drops_parts {
            if drops_parts {
                self.remove_parts(seq, &mut row)?;
            }
            let parts = row
                .part_totals()
                .fit_to(self.rows, seq, streamed, &body.text)?;
            let edited_ms = match row.edited {
                _ if !continues => self.head.clock_ms,
                Some((_, restarted_ms)) => restarted_ms,
                None => self.original(seq)?.message.timestamp_ms,
            };
            self.replace_answer(seq, &mut row, body.clone(), edited_ms)?;
            let Body { text, data } = body.clone();
            let edit = ChangeKind::Edited {
                text,
                parts,
                data,
                marks,
                edited_ms,
            };
            self.change(seq, row, edit);
        }
        let (mut row, open) = self.answer_row(seq)?;
        row.set_body(self.rows, seq, body);
        if let Some(stream) = &mut row.stream {
            (stream.stage, stream.next_index) = (StreamStage::Ended, open.next_index + 1);
            stream.marks = marks;
        }
        let end = ChangeKind::Appended {
            index: open.next_index,
            parts: Parts::default(),
            text: Text::default(),
            marks,
            is_end: true,
        };
        self.change(seq, row, end);
        Ok(())
    }

    /// Replaces the content of an open stream, as the next change.
    fn replace_answer(
        &mut self,
        seq: u64,
        row: &mut MessageRow,
        body: Body,
        edited_ms: u64,
    ) -> Result<(), MachineError> {
        self.forget_appends(seq, 0)?;
        let stream = row.stream.as_mut().ok_or(NOT_OPEN)?;
        let replaced = std::mem::replace(&mut stream.bytes, body.text.len() as u64);
        // The entry must be reviewed for erasure even if nothing is replaced, because it may hold the new text.
        self.batch.transaction_bytes += 1 + usize::try_from(replaced).unwrap_or(0);
        row.set_body(self.rows, seq, body);
        row.edited = Some((self.head.pos().next_change(), edited_ms));
        Ok(())
    }

    fn answer_row(&self, seq: u64) -> Result<(MessageRow, Stream), MachineError> {
        let row = MessageRow::find(self.rows, seq)?.ok_or(NOT_OPEN)?;
        let stream = row.open_stream().ok_or(NOT_OPEN)?.clone();
        Ok((row, stream))
    }
}
