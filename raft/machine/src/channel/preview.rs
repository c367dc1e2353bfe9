//! The short form of a channel's last message, for an inbox.

use bincode::{Decode, Encode};

use super::history::History;
use super::index::index_at;
use super::message::Message;
use crate::{MachineError, Pos};

/// The size to which a preview's text is cut, and above which it has no data.
pub const PREVIEW_BYTES_MAX: usize = 1_024;

/// A message without its reactions, mentions and parts.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LastMessage {
    pub message: Message,
    /// Whether text, parts or data are missing.
    pub is_shortened: bool,
}

impl History<'_> {
    /// Returns the time at which the last message was committed, or 0 if no message is retained. It reads no log entry.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn last_posted_ms(&self) -> Result<u64, MachineError> {
        if self.head.seq < self.head.oldest() {
            return Ok(0);
        }
        let found = index_at(self.view, Pos::of(self.head.seq))?;
        (found.map(|(_, row)| row.timestamp_ms)).ok_or(MachineError::Row("message index"))
    }

    /// Returns `None` if no message is retained.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn last_message(&self) -> Result<Option<LastMessage>, MachineError> {
        let Some(mut message) = self.message(self.head.seq)? else {
            return Ok(None);
        };
        let body = message.body.as_str();
        let mut ends = (0..=body.len().min(PREVIEW_BYTES_MAX)).rev();
        let start = ends.find_map(|end| body.get(..end)).unwrap_or_default();
        let mut is_shortened = start.len() < body.len();
        message.body = start.into();
        if let Some(details) = &mut message.details {
            (details.reactions, details.mentions) = (Vec::new(), None);
            is_shortened |= !std::mem::take(&mut details.parts.list).is_empty();
            is_shortened |= (details.data.take_if(|it| it.len() > PREVIEW_BYTES_MAX)).is_some();
        }
        let message = message.detached();
        Ok(Some(LastMessage {
            message,
            is_shortened,
        }))
    }
}
