//! The operations of a channel. `CONTRIBUTING.md` shows how to add one.
//!
//! Invariant: an operation that adds a message contains the whole message and returns it from
//! [`ChannelOp::message`]. An index row and its log entry are then enough to read the message again.

mod acknowledge;
mod act;
mod answer;
mod appends;
mod attempt;
mod ban;
mod change;
mod checked;
mod edit;
mod extended;
mod job;
mod lease;
mod pin_batch;
mod post;
mod react;
mod schedule;
mod stream;
mod supersede;
mod transact;
mod trim;

pub use acknowledge::*;
pub use act::*;
pub use appends::*;
pub use attempt::*;
pub use ban::*;
pub(super) use change::Original;
pub use change::{ChangeRejection, Changed};
pub use checked::*;
pub use edit::*;
pub use extended::*;
pub use job::*;
pub use lease::*;
pub use pin_batch::*;
pub use post::*;
pub use react::*;
pub use schedule::*;
pub use stream::*;
pub use supersede::*;
pub use transact::*;
pub use trim::*;

use bytes::Bytes;

use super::Head;
use super::agenda::Agenda;
use super::applying::Applying;
use super::message::{Details, Marks, Message, QuestionOrigin, Turn};
use super::window::PackedKeys;
use crate::operation::commands;
use crate::{ApplyResult, MachineError, Operation, Overlay, Response, Text};

commands! {
    /// A command in a channel's log. The position of a variant is its encoding, so add new ones at the end.
    pub enum Command<'a> {
        Post(Post<'a>),
        AgentCall(PostCall<'a>),
        Schedule(Schedule<'a>),
        Deliver(Deliver<'a>),
        Unschedule(Unschedule),
        Claim(Claim),
        Reply(Reply<'a>),
        Retry(Retry<'a>),
        Fail(Fail<'a>),
        Cancel(Cancel),
        Ban(Ban<'a>),
        ExtendedPost(Extended<'a, Post<'a>>),
        ExtendedCall(Extended<'a, PostCall<'a>>),
        ExtendedSchedule(Extended<'a, Schedule<'a>>),
        ExtendedDeliver(Extended<'a, Deliver<'a>>),
        Edit(Edit<'a>),
        Delete(Delete<'a>),
        React(React<'a>),
        Append(Append<'a>),
        Stop(Stop<'a>),
        ExpireStream(ExpireStream),
        Trim(Trim),
        ClaimWithInput(ClaimWithInput),
        ExtendedReply(Extended<'a, Reply<'a>>),
        ExtendedFail(Extended<'a, Fail<'a>>),
        GrantedSchedule(GrantedSchedule<'a>),
        Transact(Transact<'a>),
        ReplyWithState(ReplyWithState<'a>),
        CheckedAppend(Checked<Append<'a>>),
        CheckedEdit(Checked<Edit<'a>>),
        CheckedTrim(Checked<Trim>),
        SocketAppend(SocketAppend<'a>),
        CopyBans(CopyBans<'a>),
        ClaimLease(ClaimLease),
        Act(Act<'a>),
        Acknowledge(Acknowledge),
        RemoveReaction(RemoveReaction<'a>),
        PinBatch(PinBatch),
    }
}

/// An operation on a channel.
pub trait ChannelOp: Operation {
    /// Runs the operation. It must be deterministic, and must finish its checks before its first write,
    /// because a rejection rolls nothing back.
    ///
    /// # Errors
    /// If this replica cannot read its rows.
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self>;

    /// Returns the message that the operation adds if it advances the head.
    fn message(&self) -> Option<Content<'_>> {
        None
    }

    /// Removes a message's text and data from the operation, for erasure. An operation that carries either must
    /// implement this.
    fn clear_text(&mut self) {}

    /// Removes a transaction, a checkpoint or a message's part from the operation, for erasure.
    fn clear_state(&mut self) {}
}

/// The state of a channel while an operation runs.
pub struct State<'s, 'v> {
    pub(super) rows: &'s mut Overlay<'v>,
    pub(super) head: &'s mut Head,
    pub(super) agenda: &'s mut Agenda,
    pub(super) batch: &'s mut Applying,
    pub(super) packed_keys: &'s mut PackedKeys,
    /// Whether the running batch is from feature level 11 on, and so adds the keys of its posts to `packed_keys`.
    pub(super) packs_keys: bool,
}

/// The fields of a message, borrowed from the command that adds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Content<'a> {
    pub id: [u8; 16],
    pub username: &'a str,
    pub body: &'a str,
    pub reply_to: Option<[u8; 16]>,
    pub agent: Option<&'a str>,
    pub extras: Extras<'a>,
    pub was_scheduled: bool,
    pub marks: Marks,
    pub question: Option<QuestionOrigin>,
}

impl Content<'_> {
    /// Returns the message's timestamp, given the channel's clock at its commit.
    pub(super) fn timestamp_ms(&self, clock_ms: u64) -> u64 {
        self.extras.timestamp_ms.unwrap_or(clock_ms)
    }

    /// Returns [`Message::text_bytes`] of the message as it was posted.
    pub(super) fn text_bytes(&self) -> usize {
        let extras = [self.extras.data, self.extras.mentions].map(|it| it.map_or(0, str::len));
        self.username.len() + self.body.len() + extras[0] + extras[1]
    }

    /// Builds the message. Its texts share the memory of `payload`.
    pub(super) fn to_message(self, payload: &Bytes, seq: u64, clock_ms: u64) -> Message {
        let Extras {
            mentions,
            data,
            thread,
            is_streaming,
            ..
        } = self.extras;
        let turn = Turn {
            supersedes: self.extras.fields.supersedes.get(),
            question: self.question,
        };
        let has_details = mentions.is_some()
            || data.is_some()
            || thread.is_some()
            || is_streaming
            || turn != Turn::default()
            || self.marks != Marks::default();
        let details = has_details.then(|| Details {
            mentions: mentions.map(|list| Text::within(payload, list)),
            data: data.map(|data| Text::within(payload, data)),
            thread,
            is_streaming,
            marks: self.marks,
            turn,
            ..Details::default()
        });
        Message {
            seq,
            id: self.id,
            timestamp_ms: self.timestamp_ms(clock_ms),
            username: Text::within(payload, self.username),
            body: Text::within(payload, self.body),
            reply_to: self.reply_to,
            agent: self.agent.map(|agent| Text::within(payload, agent)),
            details: details.map(Box::new),
        }
    }
}

impl<'a> Command<'a> {
    /// Returns the message that this command adds if it is accepted.
    #[must_use]
    pub fn content(&self) -> Option<Content<'_>> {
        dispatch!(self, operation => operation.message())
    }

    /// See [`Operation::frees_space`].
    #[must_use]
    pub fn frees_space(&self) -> bool {
        dispatch!(self, operation => operation.frees_space())
    }

    pub(super) fn clear_text(&mut self) {
        dispatch!(self, operation => operation.clear_text());
    }

    pub(super) fn clear_state(&mut self) {
        dispatch!(self, operation => operation.clear_state());
    }

    pub(super) fn apply(&self, state: &mut State<'_, '_>) -> Result<Response, MachineError> {
        dispatch!(self, operation => respond(operation, state))
    }

    /// Returns the post in a command that can have an idempotency key, and its due time if it is scheduled.
    pub(super) fn keyed_post(&self) -> Option<(&Post<'a>, Option<u64>)> {
        match self {
            Command::Post(post)
            | Command::AgentCall(PostCall { post, .. })
            | Command::ExtendedPost(Extended { base: post, .. })
            | Command::ExtendedCall(Extended {
                base: PostCall { post, .. },
                ..
            }) => Some((post, None)),
            Command::Schedule(schedule)
            | Command::ExtendedSchedule(Extended { base: schedule, .. })
            | Command::GrantedSchedule(GrantedSchedule(Extended { base: schedule, .. })) => {
                Some((&schedule.post, Some(schedule.due_ms)))
            }
            _ => None,
        }
    }

    /// Returns the extras of a command that can have an idempotency key.
    pub(super) fn extras(&self) -> Extras<'a> {
        match self {
            Command::ExtendedPost(Extended { extras, .. })
            | Command::ExtendedCall(Extended { extras, .. })
            | Command::ExtendedSchedule(Extended { extras, .. })
            | Command::GrantedSchedule(GrantedSchedule(Extended { extras, .. })) => *extras,
            _ => Extras::default(),
        }
    }
}

fn respond<O: ChannelOp>(
    operation: &O,
    state: &mut State<'_, '_>,
) -> Result<Response, MachineError> {
    Ok(Response::of::<O>(&operation.apply(state)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::directory::tasks::Fence;

    #[test]
    fn golden() {
        let check = |command: Command<'_>, expected: &[&[u8]]| {
            assert_eq!(codec::encode(&command), expected.concat(), "{command:?}");
        };
        let id = [7; 16];
        let post = || Post {
            id,
            username: "ada",
            body: "hé",
            key: Some("k"),
            expected_head: Some(300),
            reply_to: Some([8; 16]),
        };
        let posted = [
            &id[..],
            b"\x03ada",
            b"\x03h\xc3\xa9",
            b"\x01\x01k",
            &[1, 251, 44, 1],
            &[1],
            &[8; 16],
        ];
        let posted = posted.concat();
        let call = AgentCall {
            agent: "ask",
            attempts_max: 8,
            is_external: true,
            fence: Fence::NONE,
        };
        check(Command::Post(post()), &[&[0], &posted]);
        check(
            Command::AgentCall(PostCall { post: post(), call }),
            &[&[1], &posted, b"\x03ask\x08\x01"],
        );
        let schedule = |call| {
            Command::Schedule(Schedule {
                post: post(),
                due_ms: 300,
                call: Option::map(call, Box::new),
                fence: Fence::NONE,
            })
        };
        let due = &[251, 44, 1][..];
        check(schedule(None), &[&[2], &posted, due, &[0]]);
        check(
            schedule(Some(call)),
            &[&[2], &posted, due, b"\x01\x03ask\x08\x01"],
        );
        let deliver = Deliver {
            id,
            username: "a",
            body: "b",
            reply_to: None,
        };
        check(Command::Deliver(deliver), &[&[3], &id, b"\x01a\x01b", &[0]]);
        check(Command::Unschedule(Unschedule { id }), &[&[4], &id]);
        let claim = Claim {
            job: id,
            attempt: 2,
            term: 3,
            node: 4,
        };
        check(Command::Claim(claim), &[&[5], &id, &[2, 3, 4]]);
        let reply = || Reply {
            job: id,
            attempt: 2,
            id: [9; 16],
            agent: "ask",
            body: "b",
        };
        let replied = [&id[..], &[2], &[9; 16], b"\x03ask\x01b"].concat();
        check(Command::Reply(reply()), &[&[6], &replied]);
        let retry = Command::Retry(Retry {
            job: id,
            attempt: 2,
            until_ms: 300,
            reason: "r",
        });
        check(retry, &[&[7], &id, &[2], due, b"\x01r"]);
        let fail = Command::Fail(Fail {
            reply: reply(),
            reason: "r",
        });
        check(fail, &[&[8], &replied, b"\x01r"]);
        check(Command::Cancel(Cancel { job: id }), &[&[9], &id]);

        let extras = Extras {
            mentions: None,
            data: Some("{}"),
            thread: Some(2),
            is_streaming: true,
            timestamp_ms: Some(3),
            follows: Some("f"),
            fields: PostFields::default(),
        };
        let extended = Command::ExtendedPost(Extended {
            base: post(),
            extras,
        });
        check(
            extended,
            &[&[11], &posted, b"\x01\x02{}\x01\x02\x01\x01\x03\x01\x01f"],
        );
        let (seq, author, key) = (7, "a", Some("k"));
        let edit = Edit {
            seq,
            author,
            text: Some("t"),
            data: Some(None),
            key,
            bytes_max: 9,
        };
        check(
            Command::Edit(edit),
            &[b"\x0f\x07\x01a\x01\x01t\x01\x00\x01\x01k\x09"],
        );
        check(
            Command::Delete(Delete {
                seq,
                author: Some(author),
            }),
            &[b"\x10\x07\x01\x01a"],
        );
        let react = React {
            seq,
            username: author,
            reaction: "r",
            is_on: true,
            key,
        };
        let removal = RemoveReaction {
            seq: 7,
            username: "a",
            reaction: "r",
        };
        check(Command::RemoveReaction(removal), &[b"\x24\x07\x01a\x01r"]);
        check(Command::React(react), &[b"\x11\x07\x01a\x01r\x01\x01\x01k"]);
        let append = Append {
            seq,
            author,
            index: 2,
            text: "t",
            fields: AppendFields::default(),
            is_end: true,
        };
        check(Command::Append(append), &[b"\x12\x07\x01a\x02\x01t\x01"]);
        check(
            Command::CheckedAppend(Checked(append)),
            &[b"\x1c\x07\x01a\x02\x01t\x01"],
        );
        check(
            Command::CheckedEdit(Checked(edit)),
            &[b"\x1d\x07\x01a\x01\x01t\x01\x00\x01\x01k\x09"],
        );
        check(
            Command::SocketAppend(SocketAppend {
                append,
                socket: 9,
                is_pipelined: true,
            }),
            &[b"\x1f\x07\x01a\x02\x01t\x01\x09\x01"],
        );
        check(Command::Stop(Stop { seq, author: None }), &[&[19, 7, 0]]);
        check(Command::ExpireStream(ExpireStream { seq }), &[&[20, 7]]);
        check(Command::Trim(Trim { through: seq }), &[&[21, 7]]);
        check(
            Command::CheckedTrim(Checked(Trim { through: seq })),
            &[&[30, 7]],
        );
    }
}
