//! Checks the result of a repeated idempotency key before it is acknowledged.
//!
//! An edit or deletion clears the hash of the text in the key's record, which then matches every request.
//!
//! Invariant: an acknowledgement repeats a request's text only if that text was stored.

use std::sync::Arc;

use accord_machine::Message;
use accord_machine::channel::Command;
use accord_machine::channel::KeyedRequest;
use accord_machine::channel::Post;
use accord_machine::channel::PostRejection;
use accord_machine::channel::Schedule;
use uuid::Uuid;

use super::Node;
use super::post;
use super::post::PostResult;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::Draft;
use crate::api::ExecuteError;
use crate::api::Messages;
use crate::api::Position;
use crate::api::Query;
use crate::api::Range;
use crate::api::WriteError;

impl Node {
    /// Checks the position that the state machine returned for a draft, and sets [`Position::stored`].
    ///
    /// # Errors
    /// `KeyReused` if the message is not known to be the draft's, or `OutcomeUnknown` if it cannot be read.
    pub async fn confirm_post(
        &self,
        channel: &Arc<Channel>,
        draft: &Draft,
        position: Position,
    ) -> PostResult {
        if position.id == draft.id {
            return Ok(position);
        }
        let read = |consistency| {
            self.read_stored(
                channel,
                position.seq,
                Some(draft.username.as_str()),
                consistency,
            )
        };
        // Most repeats are retries of an unchanged message, which a local replica confirms without a round trip.
        if let Ok(found) = read(Consistency::Stale).await
            && found
                .messages
                .iter()
                .any(|it| !is_replaced(it) && has_content(it, draft))
        {
            return Ok(position);
        }
        let stored = match read(Consistency::Linearizable).await?.messages.pop() {
            Some(message) if is_replaced(&message) => Some(Box::new(message)),
            Some(message) if has_content(&message, draft) => None,
            None if self
                .has_text_hash(channel, &Command::ExtendedPost(post::extended(draft)))
                .await? =>
            {
                None
            }
            _ => return Err(ExecuteError::Rejected(PostRejection::KeyReused)),
        };
        Ok(Position { stored, ..position })
    }

    /// Returns whether the command's key still has the hash with which the state machine compared the command.
    pub(super) async fn has_text_hash(
        &self,
        channel: &Arc<Channel>,
        command: &Command<'_>,
    ) -> Result<bool, WriteError> {
        let Some(other) = KeyedRequest::of(command).map(KeyedRequest::with_other_content) else {
            return Ok(false);
        };
        // A command that schedules a message adds none yet.
        let is_rejected = match command.content() {
            Some(_) => self
                .recall_key::<Post<'_>>(channel, other)
                .await
                .map(|it| matches!(it, Some(Err(_)))),
            None => self
                .recall_key::<Schedule<'_>>(channel, other)
                .await
                .map(|it| matches!(it, Some(Err(_)))),
        };
        is_rejected.map_err(|_| WriteError::OutcomeUnknown)
    }

    /// Reads a page with only the message `seq`. The page is empty if the message is trimmed.
    pub(super) async fn read_stored(
        &self,
        channel: &Arc<Channel>,
        seq: u64,
        reader: Option<&str>,
        consistency: Consistency,
    ) -> Result<Messages, WriteError> {
        let query = Query::Range(Range::Before {
            seq: seq + 1,
            limit: 1,
        });
        let found = Box::pin(self.query(channel, query, reader, consistency)).await;
        let mut found = found.map_err(|_| WriteError::OutcomeUnknown)?;
        found.messages.retain(|message| message.seq == seq);
        Ok(found)
    }
}

fn is_replaced(message: &Message) -> bool {
    let details = message.details.as_ref();
    details.is_some_and(|it| it.is_deleted || it.edited_ms.is_some())
}

/// Returns whether a message that was never edited has the draft's content.
fn has_content(message: &Message, draft: &Draft) -> bool {
    let extras = draft
        .extras
        .as_ref()
        .map(|it| it.borrowed())
        .unwrap_or_default();
    let appended = message.body.strip_prefix(draft.body.as_str());
    appended.is_some_and(|it| it.is_empty() || extras.is_streaming)
        && message.data().map(|data| data.as_str()) == extras.data
        && message.mentions() == extras.mentions
        && message.thread() == extras.thread
        && message.turn().supersedes == extras.fields.supersedes.get()
        && message.reply_to == draft.reply_to.map(Uuid::into_bytes)
}
