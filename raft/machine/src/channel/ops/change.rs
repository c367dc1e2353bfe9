//! The parts that all changes of a message share: their results, and the lookup of their target.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::State;
use crate::channel::index::{self, index_at};
use crate::channel::keys;
use crate::channel::message::{Change, ChangeKind, Message};
use crate::channel::message_row::MessageRow;
use crate::{MachineError, Pos};

/// The result of an accepted change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Changed {
    /// The position of the change. If the command had no effect, this is the head.
    pub pos: Pos,
    /// Unix milliseconds by the channel's clock.
    pub timestamp_ms: u64,
}

/// The reason why a message was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum ChangeRejection {
    #[error("no such message")]
    NoSuchMessage,
    #[error("the oldest retained message is {oldest}")]
    Trimmed { oldest: u64 },
    #[error("the message is deleted")]
    Deleted,
    #[error("the message has another author")]
    NotAuthor,
    #[error("the user is banned from the channel")]
    Banned,
    #[error("this idempotency key was used for another request")]
    KeyReused,
    #[error("the message is still streaming")]
    StillStreaming,
    #[error("the message would have neither text nor data")]
    Empty,
    #[error("the message would exceed {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("the message has too many reactions")]
    TooManyReactions,
    #[error("the message is not streaming")]
    NotStreaming,
    #[error("the next append must have the index {expected}")]
    Skipped { expected: u64 },
    #[error("the stream would exceed its size limit")]
    StreamFull,
    #[error("the batch has rewritten too much text; a retry may succeed")]
    Overloaded,
    #[error("the message does not have this text at this index")]
    IndexReused,
    #[error("the edit with this key has been replaced, so its text cannot be compared")]
    Superseded { seq: u64, first: Changed },
}

/// Returns early from an operation with the rejection in a result.
macro_rules! or_reject {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(rejection) => return Ok(Err(rejection)),
        }
    };
}
pub(super) use or_reject;

/// A message as it was posted.
#[derive(Debug, Clone)]
pub(in crate::channel) struct Original {
    pub(super) message: Message,
    pub(super) was_scheduled: bool,
}

impl State<'_, '_> {
    /// Returns the row of a retained message, or a new row if it has none.
    pub(super) fn target(
        &self,
        seq: u64,
    ) -> Result<Result<MessageRow, ChangeRejection>, MachineError> {
        let oldest = self.head.oldest();
        Ok(match seq {
            _ if seq == 0 || seq > self.head.seq => Err(ChangeRejection::NoSuchMessage),
            _ if seq < oldest => Err(ChangeRejection::Trimmed { oldest }),
            _ => Ok(MessageRow::find(self.rows, seq)?.unwrap_or_default()),
        })
    }

    /// Like [`State::target`], but also checks the author, unless `author` is `None`.
    pub(super) fn target_of(
        &mut self,
        seq: u64,
        author: Option<&str>,
    ) -> Result<Result<MessageRow, ChangeRejection>, MachineError> {
        let mut row = or_reject!(self.target(seq)?);
        if author.is_some() && row.author.is_none() {
            // A user can have the name of an agent, but is not the author of its replies.
            let original = self.original(seq)?.message;
            row.author = original
                .agent
                .is_none()
                .then(|| original.username.to_string());
        }
        Ok(match author.is_none() || author == row.author.as_deref() {
            true => Ok(row),
            false => Err(ChangeRejection::NotAuthor),
        })
    }

    /// Reads a retained message from the log. Erasure may have blanked its text and data, unless its row has no
    /// body, so an operation must not use them in any other case.
    pub(super) fn original(&mut self, seq: u64) -> Result<Original, MachineError> {
        let added = &self.batch.committed.messages;
        if let Ok(at) = added.binary_search_by_key(&seq, |message| message.seq) {
            let (message, was_scheduled) = (added[at].clone(), false);
            return Ok(Original {
                message,
                was_scheduled,
            });
        }
        let find = |read: &[Original]| read.binary_search_by_key(&seq, |it| it.message.seq).ok();
        let damaged = || MachineError::Row("message index");
        if find(&self.batch.originals).is_none() {
            let (first, row) = index_at(self.rows, Pos::of(seq))?.ok_or_else(damaged)?;
            let payload = row.payload(self.rows)?;
            self.batch.originals =
                index::map_messages(first, &row, &payload, |message, content| Original {
                    message,
                    was_scheduled: content.was_scheduled,
                })?;
        }
        let at = find(&self.batch.originals).ok_or_else(damaged)?;
        Ok(self.batch.originals[at].clone())
    }

    pub(super) fn store_row(&mut self, seq: u64, row: &MessageRow) {
        self.head.extension.has_message_rows = true;
        self.rows
            .put(Table::State, keys::message(seq), row.encode());
    }

    /// Stores a message's row and publishes its change.
    pub(super) fn change(&mut self, seq: u64, mut row: MessageRow, kind: ChangeKind) -> Changed {
        let pos = self.head.pos().next_change();
        row.updated = Some(pos);
        if kind.changes_text() {
            row.text_updated = Some(pos);
        }
        self.store_row(seq, &row);
        self.publish(seq, kind)
    }

    /// Advances the head to a new change. An operation makes at most one change whose text a replay reads from the log.
    pub(in crate::channel) fn publish(&mut self, seq: u64, kind: ChangeKind) -> Changed {
        let pos = self.head.pos().next_change();
        self.head.extension.changed_at = pos;
        let change = Change { pos, seq, kind };
        self.batch.record(&change);
        self.batch.committed.changes.push(change);
        self.unchanged()
    }

    /// Returns the result of a command that had no effect.
    pub(super) fn unchanged(&self) -> Changed {
        Changed {
            pos: self.head.pos(),
            timestamp_ms: self.head.clock_ms,
        }
    }
}
