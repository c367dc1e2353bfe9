//! The current state of a message that has changed or has replies. Other messages have no row.
//!
//! The text of a message is in one of these places:
//! - A message that was never edited or streamed has it in its log entry.
//! - An open stream starts with that text, and continues with its chunk rows and then the tail in its row.
//!   A job's reply that was restarted starts with its empty [`Body`] instead.
//! - An edited message or an ended stream has a [`Body`]: in its row if it is short, or else in a text row.
//!
//! Invariant: a message row is a few kilobytes at most. A reaction therefore rewrites no long text, and a
//! reader can prefetch the rows of a whole page.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::message::{Marks, Message, Reaction, ThreadRole};
use super::parts::{PartTotals, Parts};
use super::{keys, mentions};
use crate::directory::STEPS_LEVEL;
use crate::{MachineError, Overlay, Pos, Text, View, codec, optional_fields};

/// The maximum size of a body that is stored in the message row.
const INLINE_BYTES_MAX: usize = 1_024;
/// The size at which a stream's tail moves to a chunk row. It bounds the bytes that an append rewrites.
const CHUNK_BYTES_MIN: usize = 512;
const MESSAGE_VERSION: u8 = 1;
const TEXT_VERSION: u8 = 1;
const USER_REACTIONS_VERSION: u8 = 1;
/// The number of the text row that holds a body. Chunks count from 1.
const BODY_NUMBER: u32 = 0;
const DAMAGED: MachineError = MachineError::Row("message");

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct MessageRow {
    /// The position of the last change.
    pub(super) updated: Option<Pos>,
    /// The position of the last edit, append or deletion.
    pub(super) text_updated: Option<Pos>,
    /// A copy of the author's name, once an operation has needed it.
    pub(super) author: Option<String>,
    pub(super) body: BodyPlace,
    /// The position and the time of the last edit.
    pub(super) edited: Option<(Pos, u64)>,
    pub(super) stream: Option<Stream>,
    pub(super) is_deleted: bool,
    /// Each key and its count, in order of first use.
    pub(super) reactions: Vec<(String, u32)>,
    pub(super) thread: ThreadRole,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum BodyPlace {
    #[default]
    Log,
    Inline(Body),
    TextRow,
}

/// The text and data that replace those in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Body {
    pub(super) text: Text,
    pub(super) data: Option<Text>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Stream {
    pub(super) stage: StreamStage,
    pub(super) marks: Marks,
    /// The number of accepted appends.
    pub(super) next_index: u64,
    pub(super) parts: PartTotals,
    /// The size of the whole text.
    pub(super) bytes: u64,
    pub(super) fields: StreamFields,
    chunks: u32,
    tail: String,
}

optional_fields! {
    pub(super) struct StreamFields {
        /// The index of the last append that asked to empty the reply first.
        [level STEPS_LEVEL, tag 1] restart_index: Option<u64>,
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum StreamStage {
    #[default]
    Open,
    Ended,
    Interrupted,
}

impl Body {
    pub(super) fn of(message: &Message) -> Body {
        Body {
            text: message.body.clone(),
            data: message.data().cloned(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.text.as_bytes().len() + self.data.as_ref().map_or(0, |data| data.as_bytes().len())
    }
}

impl Stream {
    /// Opens a stream whose first text has this size.
    pub(super) fn new(bytes: usize) -> Stream {
        Stream {
            bytes: bytes as u64,
            ..Stream::default()
        }
    }

    pub(super) fn append(&mut self, rows: &mut Overlay<'_>, seq: u64, text: &str) {
        self.next_index += 1;
        self.bytes += text.len() as u64;
        if self.parts.count > 0 {
            self.parts.text_units += text.encode_utf16().count() as u64;
        }
        self.tail.push_str(text);
        if self.tail.len() >= CHUNK_BYTES_MIN {
            self.chunks += 1;
            let chunk = codec::encode_record(TEXT_VERSION, &std::mem::take(&mut self.tail));
            rows.put(Table::State, keys::text(seq, self.chunks), chunk);
        }
    }

    /// Returns `first`, followed by the chunks and the tail.
    fn text(&self, view: &dyn View, seq: u64, first: &str) -> Result<Text, MachineError> {
        let (from, to) = (keys::text(seq, 1), keys::text(seq, self.chunks));
        let (from, to) = (Bound::Included(&*from), Bound::Included(&*to));
        let chunks = match self.chunks {
            0 => Vec::new(),
            count => view.scan(Table::State, from, to, Order::Ascending, count as usize)?,
        };
        let mut text = first.to_owned();
        for (_, chunk) in chunks {
            text += &codec::decode_record::<String>(TEXT_VERSION, &chunk).map_err(|_| DAMAGED)?;
        }
        text += &self.tail;
        match text.len() as u64 == self.bytes {
            true => Ok(text.into()),
            false => Err(DAMAGED),
        }
    }
}

impl MessageRow {
    /// Reads the row of a message, if it has one.
    pub(super) fn find(view: &dyn View, seq: u64) -> Result<Option<MessageRow>, MachineError> {
        let row = view.get(Table::State, &keys::message(seq))?;
        row.as_deref().map(MessageRow::decode).transpose()
    }

    pub(super) fn decode(row: &[u8]) -> Result<MessageRow, MachineError> {
        codec::decode_record(MESSAGE_VERSION, row).map_err(|_| DAMAGED)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode_record(MESSAGE_VERSION, self)
    }

    pub(super) fn open_stream(&self) -> Option<&Stream> {
        self.stream
            .as_ref()
            .filter(|stream| stream.stage == StreamStage::Open)
    }

    /// Returns the marks of a streamed reply. Any other reply has them in its log entry.
    pub(super) fn marks(&self) -> Marks {
        self.stream.as_ref().map(|it| it.marks).unwrap_or_default()
    }

    pub(super) fn restart_index(&self) -> Option<u64> {
        self.stream.as_ref()?.fields.restart_index
    }

    pub(super) fn part_count(&self) -> u32 {
        self.part_totals().count
    }

    pub(super) fn part_totals(&self) -> PartTotals {
        self.stream.as_ref().map(|it| it.parts).unwrap_or_default()
    }

    pub(super) fn parts(&self, view: &dyn View, seq: u64) -> Result<Parts, MachineError> {
        self.part_totals().read(view, seq)
    }

    /// Returns whether the text of the append at `pos` is still a part of the message.
    pub(super) fn keeps_append_at(&self, pos: Pos) -> bool {
        !self.is_deleted && self.edited.is_none_or(|(edited_at, _)| edited_at < pos)
    }

    /// Returns the body that replaces the one in the log, if there is one.
    pub(super) fn stored_body(
        &self,
        view: &dyn View,
        seq: u64,
    ) -> Result<Option<Body>, MachineError> {
        match &self.body {
            BodyPlace::Log => Ok(None),
            BodyPlace::Inline(body) => Ok(Some(body.clone())),
            BodyPlace::TextRow => {
                let row = view
                    .get(Table::State, &keys::text(seq, BODY_NUMBER))?
                    .ok_or(DAMAGED)?;
                codec::decode_record(TEXT_VERSION, &row)
                    .map(Some)
                    .map_err(|_| DAMAGED)
            }
        }
    }

    /// Returns the current text and data, given the message as it was posted.
    pub(super) fn body(&self, view: &dyn View, original: &Message) -> Result<Body, MachineError> {
        let stored = self.stored_body(view, original.seq)?;
        let mut body = stored.unwrap_or_else(|| Body::of(original));
        if let Some(stream) = self.open_stream() {
            body.text = stream.text(view, original.seq, &body.text)?;
        }
        Ok(body)
    }

    /// Replaces the text and data, and deletes the rows of the previous ones.
    pub(super) fn set_body(&mut self, rows: &mut Overlay<'_>, seq: u64, body: Body) {
        if let Some(stream) = &mut self.stream {
            for number in 1..=std::mem::take(&mut stream.chunks) {
                rows.delete(Table::State, keys::text(seq, number));
            }
            stream.tail.clear();
        }
        let key = keys::text(seq, BODY_NUMBER);
        if body.bytes() > INLINE_BYTES_MAX {
            rows.put(Table::State, key, codec::encode_record(TEXT_VERSION, &body));
            self.body = BodyPlace::TextRow;
            return;
        }
        if self.body == BodyPlace::TextRow {
            rows.delete(Table::State, key);
        }
        self.body = BodyPlace::Inline(body);
    }

    /// Converts a message as it was posted into its current form. No reaction is marked as the reader's.
    pub(super) fn update(self, view: &dyn View, message: &mut Message) -> Result<(), MachineError> {
        let body = self.body(view, message)?;
        let stage = self.stream.as_ref().map(|stream| stream.stage);
        message.body = body.text;
        let details = message.details.get_or_insert_default();
        details.data = body.data;
        details.parts = self.parts(view, message.seq)?;
        if self.is_deleted {
            details.mentions = None;
        } else if self.body != BodyPlace::Log {
            // Erasure removes the list from the log together with the replaced text.
            details.mentions = mentions::of(view, message.seq)?;
        }
        if self.is_deleted || stage.is_some() {
            details.marks = self.marks();
        }
        details.replies = self.thread.replies();
        details.edited_ms = self.edited.map(|(_, edited_ms)| edited_ms);
        details.is_deleted = self.is_deleted;
        details.is_streaming = stage == Some(StreamStage::Open);
        details.is_interrupted = stage == Some(StreamStage::Interrupted);
        (details.updated, details.text_updated) = (self.updated, self.text_updated);
        let reactions = self.reactions.into_iter().map(|(key, count)| Reaction {
            key,
            count,
            is_own: false,
        });
        details.reactions = reactions.collect();
        Ok(())
    }
}

/// Returns the keys with which a user has reacted to a message.
pub(super) fn reactions_of(
    view: &dyn View,
    seq: u64,
    user: &str,
) -> Result<Vec<String>, MachineError> {
    match view.get(Table::State, &keys::user_reactions(seq, user))? {
        Some(row) => decode_reactions(&row),
        None => Ok(Vec::new()),
    }
}

pub(super) fn decode_reactions(row: &[u8]) -> Result<Vec<String>, MachineError> {
    codec::decode_record(USER_REACTIONS_VERSION, row).map_err(|_| DAMAGED)
}

pub(super) fn set_reactions_of(rows: &mut Overlay<'_>, seq: u64, user: &str, reactions: &[String]) {
    let key = keys::user_reactions(seq, user);
    match reactions {
        [] => rows.delete(Table::State, key),
        _ => rows.put(
            Table::State,
            key,
            codec::encode_record(USER_REACTIONS_VERSION, &reactions),
        ),
    }
}
