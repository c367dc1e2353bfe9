//! Messages with more than text: data, mentions, a thread, a stream, an earlier timestamp, or a predecessor.
//!
//! [`Extended`] wraps the operation that adds the message. A message without extras uses the plain operation, which
//! every feature level supports. New optional fields of a post belong in [`Extras`].

use accord_types::Order;
use bincode::de::BorrowDecoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

use super::change::or_reject;
use super::{
    ChangeRejection, ChannelOp, Content, Deliver, PackedSeq, Post, PostCall, Schedule, State,
};
use crate::channel::message_row::{MessageRow, Stream};
use crate::channel::{mentions, threads, window};
use crate::directory::{CHANGES_LEVEL, STEPS_LEVEL};
use crate::{ApplyResult, MachineError, Operation, ToCommand, codec, optional_fields};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Extras<'a> {
    /// The result of [`mentions::join`]. The proposer must check for feature level 11, and must not schedule the message.
    pub mentions: Option<&'a str>,
    /// A JSON object on one line.
    pub data: Option<&'a str>,
    /// The `seq` of the thread's root.
    pub thread: Option<u64>,
    pub is_streaming: bool,
    /// Replaces the channel's clock as the message's timestamp.
    pub timestamp_ms: Option<u64>,
    /// Rejects the message unless the same user's post with this idempotency key is stored.
    pub follows: Option<&'a str>,
    pub fields: PostFields,
}

optional_fields! {
    #[derive(Copy)]
    pub struct PostFields {
        /// The first of the author's messages that this one replaces. The proposer must not schedule the message.
        [level STEPS_LEVEL, tag 1] supersedes: PackedSeq,
    }
}

impl Encode for Extras<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        codec::encode_added(self.mentions.as_ref(), self.data.as_ref(), encoder)?;
        (
            self.fields,
            self.thread,
            self.is_streaming,
            self.timestamp_ms,
            self.follows,
        )
            .encode(encoder)
    }
}

impl<'de: 'a, 'a, C> BorrowDecode<'de, C> for Extras<'a> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        let (mentions, data) = codec::decode_added(decoder, <&str>::borrow_decode)?;
        let (fields, thread, is_streaming, timestamp_ms, follows) =
            BorrowDecode::borrow_decode(decoder)?;
        Ok(Extras {
            mentions,
            data,
            thread,
            is_streaming,
            timestamp_ms,
            follows,
            fields,
        })
    }
}

/// An operation that adds or schedules a message, with the message's extras.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Extended<'a, O> {
    pub base: O,
    pub extras: Extras<'a>,
}

/// The reason why a message's extras were rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum ExtrasRejection {
    #[error("the root of the thread: {0}")]
    Root(ChangeRejection),
    #[error("the root of the thread is itself a reply")]
    RootIsReply,
    #[error("the preceding message is not stored")]
    NotStored,
    #[error("the channel has too many open streams")]
    TooManyStreams,
    #[error("the timestamp must be between {earliest_ms} and {latest_ms}")]
    Timestamp { earliest_ms: u64, latest_ms: u64 },
    #[error("the superseded message: {0}")]
    Supersedes(ChangeRejection),
    #[error("the post would cancel too many jobs")]
    TooManySuperseded,
}

impl<O: Operation> Operation for Extended<'_, O>
where
    Self: ToCommand,
{
    const LEVEL: u32 = CHANGES_LEVEL;
    // The results equal those of the base operation, so that one decoder serves both.
    const RELEASED_TAGS: &'static [u8] = O::RELEASED_TAGS;
    const RUNS_WHILE_DRAINING: bool = O::RUNS_WHILE_DRAINING;
    type Output = O::Output;
    type Rejection = O::Rejection;
}

impl<O: ChannelOp> Extended<'_, O> {
    pub(super) fn clear_text_and_data(&mut self) {
        self.base.clear_text();
        (self.extras.data, self.extras.mentions) = (None, None);
    }

    /// Returns the base operation's message with the extras.
    pub(super) fn content(&self) -> Option<Content<'_>> {
        let extras = self.extras;
        self.base
            .message()
            .map(|content| Content { extras, ..content })
    }
}

impl<'a> ChannelOp for Extended<'a, Post<'a>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.base.add(state, None, &self.extras)
    }

    fn message(&self) -> Option<Content<'_>> {
        self.content()
    }

    fn clear_text(&mut self) {
        self.clear_text_and_data();
    }
}

impl<'a> ChannelOp for Extended<'a, PostCall<'a>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.base
            .post
            .add(state, Some(self.base.call), &self.extras)
    }

    fn message(&self) -> Option<Content<'_>> {
        self.content()
    }

    fn clear_text(&mut self) {
        self.clear_text_and_data();
    }
}

impl<'a> ChannelOp for Extended<'a, Schedule<'a>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.base.add(state, &self.extras, false)
    }

    fn clear_text(&mut self) {
        self.clear_text_and_data();
    }
}

/// The extras were checked when the message was scheduled. It is delivered even if its root has gone since.
impl<'a> ChannelOp for Extended<'a, Deliver<'a>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let posted = or_reject!(self.base.apply(state)?);
        state.add_extras(self.base.username, self.base.body, &self.extras)?;
        Ok(Ok(posted))
    }

    fn message(&self) -> Option<Content<'_>> {
        self.content()
    }

    fn clear_text(&mut self) {
        self.clear_text_and_data();
    }
}

impl State<'_, '_> {
    pub(super) fn check_extras(
        &mut self,
        username: &str,
        extras: &Extras<'_>,
    ) -> Result<Result<(), ExtrasRejection>, MachineError> {
        if let Some(key) = extras.follows
            && !window::is_stored(self, username, key)?
        {
            return Ok(Err(ExtrasRejection::NotStored));
        }
        if let Some(root) = extras.thread
            && !self.has_orphans(root)?
        {
            let row = or_reject!(self.target(root)?.map_err(ExtrasRejection::Root));
            if row.thread.replies().is_none() && self.original(root)?.message.thread().is_some() {
                return Ok(Err(ExtrasRejection::RootIsReply));
            }
            if row.is_deleted {
                return Ok(Err(ExtrasRejection::Root(ChangeRejection::Deleted)));
            }
        }
        if extras.is_streaming && self.agenda.streams.is_full() {
            return Ok(Err(ExtrasRejection::TooManyStreams));
        }
        if let Some(timestamp_ms) = extras.timestamp_ms {
            let (earliest_ms, latest_ms) = (self.last_timestamp_ms()?, self.head.clock_ms);
            if !(earliest_ms..=latest_ms).contains(&timestamp_ms) {
                return Ok(Err(ExtrasRejection::Timestamp {
                    earliest_ms,
                    latest_ms,
                }));
            }
        }
        Ok(Ok(()))
    }

    /// Writes the rows for the extras of the message that was just added.
    pub(super) fn add_extras(
        &mut self,
        username: &str,
        body: &str,
        extras: &Extras<'_>,
    ) -> Result<(), MachineError> {
        let seq = self.head.seq;
        if let Some(root) = extras.thread
            && let Ok(mut row) = self.target(root)?
        {
            let replies = row.thread.replies().unwrap_or_default();
            row.thread = Some(replies.with_reply(seq)).into();
            self.store_row(root, &row);
            threads::add_reply(self.rows, root, seq);
        } else if let Some(root) = extras.thread
            && self.checked_trim()?.is_some()
        {
            self.head.extension.has_message_rows = true;
            threads::add_orphan(self.rows, root, seq);
        }
        if let Some(list) = extras.mentions {
            self.head.extension.has_message_rows = true;
            mentions::add(self.rows, seq, username, list);
        }
        if extras.is_streaming {
            let row = MessageRow {
                author: Some(username.to_owned()),
                stream: Some(Stream::new(body.len())),
                ..MessageRow::default()
            };
            self.store_row(seq, &row);
            self.agenda
                .streams
                .touch(self.rows, seq, self.head.clock_ms);
        }
        Ok(())
    }

    /// Returns whether `root` is trimmed, and its thread continues because it has a retained reply.
    fn has_orphans(&self, root: u64) -> Result<bool, MachineError> {
        Ok(root < self.head.oldest()
            && self.checked_trim()?.is_some()
            && !threads::replies(self.rows, self.head, root, (0, Order::Ascending), 1)?.is_empty())
    }

    /// Returns the timestamp of the last message, or an upper bound if an unchecked trim has removed it.
    fn last_timestamp_ms(&mut self) -> Result<u64, MachineError> {
        match self.head.seq >= self.head.oldest() {
            true => Ok(self.original(self.head.seq)?.message.timestamp_ms),
            false => Ok(self
                .checked_trim()?
                .unwrap_or(self.head.extension.trimmed_ms)),
        }
    }
}
