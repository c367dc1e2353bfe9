//! Messages and changes, as readers and subscribers get them.
//!
//! Nodes exchange these types, so their fields and variants are encoded by position.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::parts::{MessagePart, Parts};
use super::values::StateSnapshot;
use crate::directory::STEPS_LEVEL;
use crate::{Pos, Text, codec, optional_fields};

/// A committed message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Message {
    /// The number of the message in its channel, from 1.
    pub seq: u64,
    pub id: [u8; 16],
    /// Unix milliseconds by the channel's clock.
    pub timestamp_ms: u64,
    pub username: Text,
    pub body: Text,
    /// The id of the message that this one replies to.
    pub reply_to: Option<[u8; 16]>,
    /// The agent that wrote the message, if any.
    pub agent: Option<Text>,
    /// `None` for plain text that has not changed.
    pub details: Option<Box<Details>>,
}

/// The fields that most messages lack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// The result of [`join`](super::mentions::join). It exists only from feature level 11 on.
    pub mentions: Option<Text>,
    /// A JSON object on one line.
    pub data: Option<Text>,
    pub turn: Turn,
    /// The `seq` of the thread's root, if the message is a reply in a thread.
    pub thread: Option<u64>,
    pub replies: Option<Replies>,
    pub parts: Parts,
    /// In order of first use.
    pub reactions: Vec<Reaction>,
    pub edited_ms: Option<u64>,
    pub marks: Marks,
    pub is_deleted: bool,
    pub is_streaming: bool,
    pub is_interrupted: bool,
    /// The position of the last change that this form of the message includes.
    pub updated: Option<Pos>,
    /// The position of the last edit, append or deletion.
    pub text_updated: Option<Pos>,
}

optional_fields! {
    /// The ways in which a job's reply is not a whole answer.
    #[derive(Copy)]
    pub struct Marks {
        /// Whether the text is a failure notice.
        [level STEPS_LEVEL, tag 1] is_failed: bool,
        [level STEPS_LEVEL, tag 2] is_truncated: bool,
    }
}

optional_fields! {
    /// The links of a message within a conversation with an agent. No edit or deletion changes them.
    #[derive(Copy)]
    pub struct Turn {
        /// The `seq` of the first of the author's messages that this one replaces.
        [level STEPS_LEVEL, tag 1] supersedes: Option<u64>,
        [level STEPS_LEVEL, tag 2] question: Option<QuestionOrigin>,
    }
}

/// The job that has asked a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct QuestionOrigin {
    pub job: [u8; 16],
    pub answer: AnswerPlace,
}

/// The end of a job's streamed reply at the time of a question. All fields are 0 if it had none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct AnswerPlace {
    pub seq: u64,
    /// The length of the text, in UTF-16 code units.
    pub offset: usize,
    pub parts: usize,
}

impl Encode for Details {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        codec::encode_added(self.mentions.as_ref(), self.data.as_ref(), encoder)?;
        self.turn.encode(encoder)?;
        let replies = ThreadRole::from(self.replies);
        (self.thread, replies, &self.parts).encode(encoder)?;
        (&self.reactions, self.edited_ms).encode(encoder)?;
        self.marks.encode(encoder)?;
        (self.is_deleted, self.is_streaming, self.is_interrupted).encode(encoder)?;
        (self.updated, self.text_updated).encode(encoder)
    }
}

impl<C> Decode<C> for Details {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mentions, data) = codec::decode_added(decoder, Text::decode)?;
        let turn = Turn::decode(decoder)?;
        let (thread, role, parts, reactions, edited_ms) = Decode::decode(decoder)?;
        let (marks, is_deleted, is_streaming, is_interrupted) = Decode::decode(decoder)?;
        let (updated, text_updated) = Decode::decode(decoder)?;
        Ok(Details {
            mentions,
            data,
            turn,
            thread,
            replies: ThreadRole::replies(role),
            parts,
            reactions,
            edited_ms,
            marks,
            is_deleted,
            is_streaming,
            is_interrupted,
            updated,
            text_updated,
        })
    }
}

bincode::impl_borrow_decode!(Details);

/// The size of a thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replies {
    /// The number of all replies, including deleted ones.
    pub count: u64,
    pub last_seq: u64,
    /// The number of replies that were deleted from feature level 11 on.
    pub deleted: u64,
}

/// The deletion of a reply, as its thread's root counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DeletedReply {
    pub root: u64,
    /// The root's [`Replies::deleted`] after this deletion.
    pub deleted: u64,
}

/// The encoded form of a message's part in a thread. The first two variants have the bytes of released programs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum ThreadRole {
    #[default]
    None,
    Root(u64, u64),
    RootWithDeletions(u64, u64, u64),
    DeletedReply(DeletedReply),
}

impl ThreadRole {
    pub(super) fn replies(self) -> Option<Replies> {
        let (count, last_seq, deleted) = match self {
            ThreadRole::None | ThreadRole::DeletedReply(_) => return None,
            ThreadRole::Root(count, last_seq) => (count, last_seq, 0),
            ThreadRole::RootWithDeletions(count, last_seq, deleted) => (count, last_seq, deleted),
        };
        Some(Replies {
            count,
            last_seq,
            deleted,
        })
    }

    /// Returns the change that reports the message's deletion.
    pub(super) fn deletion(self) -> ChangeKind {
        match self {
            ThreadRole::DeletedReply(reply) => ChangeKind::ReplyDeleted(reply),
            _ => ChangeKind::Deleted,
        }
    }
}

impl From<Option<Replies>> for ThreadRole {
    fn from(replies: Option<Replies>) -> ThreadRole {
        match replies {
            None => ThreadRole::None,
            Some(it) if it.deleted == 0 => ThreadRole::Root(it.count, it.last_seq),
            Some(it) => ThreadRole::RootWithDeletions(it.count, it.last_seq, it.deleted),
        }
    }
}

impl Replies {
    /// Returns the thread with one more reply.
    #[must_use]
    pub fn with_reply(self, seq: u64) -> Replies {
        Replies {
            count: self.count + 1,
            last_seq: seq,
            ..self
        }
    }

    /// Returns the number of replies that are not deleted.
    #[must_use]
    pub fn visible(self) -> u64 {
        self.count.saturating_sub(self.deleted)
    }
}

/// The users who reacted to a message with one key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reaction {
    pub key: String,
    pub count: u32,
    /// Whether the reader is one of them.
    pub is_own: bool,
}

impl Message {
    #[must_use]
    pub fn data(&self) -> Option<&Text> {
        self.details.as_ref()?.data.as_ref()
    }

    #[must_use]
    pub fn parts(&self) -> &[MessagePart] {
        self.details.as_ref().map_or(&[], |it| &it.parts.list)
    }

    pub(super) fn parts_bytes(&self) -> usize {
        self.details.as_ref().map_or(0, |it| it.parts.bytes())
    }

    /// See [`Details::mentions`].
    #[must_use]
    pub fn mentions(&self) -> Option<&str> {
        self.details.as_ref()?.mentions.as_deref()
    }

    #[must_use]
    pub fn thread(&self) -> Option<u64> {
        self.details.as_ref()?.thread
    }

    #[must_use]
    pub fn turn(&self) -> Turn {
        self.details.as_ref().map(|it| it.turn).unwrap_or_default()
    }

    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.details
            .as_ref()
            .is_some_and(|details| details.is_deleted)
    }

    #[must_use]
    pub fn reactions(&self) -> &[Reaction] {
        self.details
            .as_ref()
            .map_or(&[], |details| &details.reactions)
    }

    /// Returns a copy whose texts do not keep the message's whole log entry in memory.
    #[must_use]
    pub(super) fn detached(&self) -> Message {
        let mut copy = self.clone();
        let mut texts = vec![&mut copy.username, &mut copy.body];
        texts.extend(&mut copy.agent);
        if let Some(details) = &mut copy.details {
            texts.extend(&mut details.data);
            texts.extend(&mut details.mentions);
        }
        for text in texts {
            *text = Text::from(text.as_str());
        }
        copy
    }

    /// Returns the total size of the texts that users supplied.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let keys: usize = self
            .reactions()
            .iter()
            .map(|reaction| reaction.key.len())
            .sum();
        let data = self.data().map_or(0, |data| data.as_bytes().len());
        let mentions = self.mentions().map_or(0, str::len);
        let details = data + keys + mentions + self.parts_bytes();
        self.username.as_bytes().len() + self.body.as_bytes().len() + details
    }
}

/// A committed change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Change {
    pub pos: Pos,
    /// The message that changed. For [`ChangeKind::Trimmed`], the oldest message that remains. 0 for the state.
    pub seq: u64,
    pub kind: ChangeKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangeKind {
    /// Holds the whole new text, parts and data.
    Edited {
        text: Text,
        parts: Parts,
        data: Option<Text>,
        marks: Marks,
        edited_ms: u64,
    },
    Deleted,
    Reaction {
        key: Text,
        username: Text,
        is_on: bool,
        /// The number of users with this key after the change.
        count: u32,
    },
    Appended {
        index: u64,
        /// At most one, which follows the text.
        parts: Parts,
        text: Text,
        marks: Marks,
        is_end: bool,
    },
    /// A stream was stopped or timed out. `index` is that of the append that did not come.
    Interrupted {
        index: u64,
    },
    Trimmed,
    State {
        /// The new value of each key, or `None` if it was deleted. In order of key.
        writes: Vec<(Text, Option<Text>)>,
        /// Whether the change is replayed and later ones exist. The replay may then have omitted values that
        /// those overwrite.
        is_partial: bool,
    },
    /// Replaces a subscriber's copy of the state. Its position is the subscriber's cursor.
    Snapshot(Box<StateSnapshot>),
    /// A new attempt has emptied a job's streamed reply. Appends follow.
    Restarted {
        edited_ms: u64,
    },
    /// Like `Deleted`, and also changes the root of the message's thread.
    ReplyDeleted(DeletedReply),
}

impl ChangeKind {
    /// Returns whether the change alters the text or the data of its message.
    pub(super) fn changes_text(&self) -> bool {
        match self {
            ChangeKind::Edited { .. }
            | ChangeKind::Restarted { .. }
            | ChangeKind::Deleted
            | ChangeKind::ReplyDeleted(_) => true,
            ChangeKind::Appended { text, .. } => !text.as_bytes().is_empty(),
            ChangeKind::Reaction { .. }
            | ChangeKind::Interrupted { .. }
            | ChangeKind::Trimmed
            | ChangeKind::State { .. }
            | ChangeKind::Snapshot(_) => false,
        }
    }
}

impl Change {
    /// Returns the total size of the texts that users supplied.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let size = |text: &Text| text.as_bytes().len();
        match &self.kind {
            ChangeKind::Edited {
                text, parts, data, ..
            } => size(text) + parts.bytes() + data.as_ref().map_or(0, size),
            ChangeKind::Reaction { key, username, .. } => size(key) + size(username),
            ChangeKind::Appended { text, parts, .. } => size(text) + parts.bytes(),
            ChangeKind::State { writes, .. } => {
                let sizes = writes
                    .iter()
                    .map(|(key, value)| size(key) + value.as_ref().map_or(0, size));
                sizes.sum()
            }
            ChangeKind::Snapshot(snapshot) => snapshot.text_bytes(),
            ChangeKind::Deleted
            | ChangeKind::ReplyDeleted(_)
            | ChangeKind::Interrupted { .. }
            | ChangeKind::Restarted { .. }
            | ChangeKind::Trimmed => 0,
        }
    }
}

/// The messages and changes at the positions above `after`, up to and including `through`. Changes that a
/// later one supersedes may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Committed {
    pub after: Pos,
    pub through: Pos,
    /// In order of `seq`.
    pub messages: Vec<Message>,
    /// In order of position.
    pub changes: Vec<Change>,
}

/// A message or a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'a> {
    Message(&'a Message),
    Change(&'a Change),
}

impl Event<'_> {
    #[must_use]
    pub fn pos(&self) -> Pos {
        match self {
            Event::Message(message) => Pos::of(message.seq),
            Event::Change(change) => change.pos,
        }
    }

    #[must_use]
    pub fn text_bytes(&self) -> usize {
        match self {
            Event::Message(message) => message.text_bytes(),
            Event::Change(change) => change.text_bytes(),
        }
    }
}

impl Committed {
    /// Returns a range without events that starts and ends at `pos`.
    #[must_use]
    pub fn empty(pos: Pos) -> Committed {
        Committed {
            after: pos,
            through: pos,
            ..Committed::default()
        }
    }

    /// Returns the range of consecutive messages that follow `after`.
    #[must_use]
    pub fn of_messages(after: Pos, messages: Vec<Message>) -> Committed {
        Committed {
            after,
            through: messages.last().map_or(after, |last| Pos::of(last.seq)),
            messages,
            changes: Vec::new(),
        }
    }

    /// Returns the messages and changes in order of position.
    pub fn events(&self) -> impl Iterator<Item = Event<'_>> {
        let mut messages = self.messages.iter().peekable();
        let mut changes = self.changes.iter().peekable();
        std::iter::from_fn(move || {
            let is_next =
                |change: &&Change| messages.peek().is_none_or(|next| change.pos.seq < next.seq);
            let change = changes.next_if(is_next).map(Event::Change);
            change.or_else(|| messages.next().map(Event::Message))
        })
    }

    /// Returns the number of messages and changes.
    #[must_use]
    pub fn event_count(&self) -> usize {
        self.messages.len() + self.changes.len()
    }

    /// Extends the range by a copy of `event`, which must be the next one.
    pub fn push(&mut self, event: Event<'_>) {
        self.through = event.pos();
        match event {
            Event::Message(message) => self.messages.push(message.clone()),
            Event::Change(change) => self.changes.push(change.clone()),
        }
    }
}
