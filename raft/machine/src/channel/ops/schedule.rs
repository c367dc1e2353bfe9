//! Schedules, delivers and cancels scheduled messages.

use bincode::{BorrowDecode, Decode, Encode};

use super::{
    AgentCall, ChannelOp, Content, Extended, Extras, ExtrasRejection, Post, Posted, State,
};
use crate::channel::Marks;
use crate::channel::window::{KeyLookup, Replay};
use crate::directory::tasks::Fence;
use crate::operation::ALWAYS;
use crate::response::tag;
use crate::{ApplyResult, Operation};

/// Schedules a message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Schedule<'a> {
    /// The message. Its `expected_head` is ignored.
    pub post: Post<'a>,
    /// The due time, in Unix milliseconds by the channel's clock.
    pub due_ms: u64,
    pub fence: Fence,
    /// The job to create on delivery, if the message is an agent command. The box keeps all commands small.
    pub call: Option<Box<AgentCall<'a>>>,
}

/// The id and due time of a scheduled message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Scheduled {
    /// The message id. For a retry, this is the id of the first request.
    pub id: [u8; 16],
    pub due_ms: u64,
    /// Whether an earlier command scheduled the message.
    pub repeated: bool,
}

/// The reason why a message was not scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum ScheduleRejection {
    #[error("this idempotency key was used for another message")]
    KeyReused,
    #[error("the channel has too many scheduled messages")]
    TooManyScheduled,
    #[error("the user is banned from the channel")]
    Banned,
    #[error(transparent)]
    Extras(ExtrasRejection),
}

impl Operation for Schedule<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[
        tag::SCHEDULED,
        tag::KEY_REUSED,
        tag::TOO_MANY_SCHEDULED,
        tag::BANNED,
    ];
    type Output = Scheduled;
    type Rejection = ScheduleRejection;
}

impl ChannelOp for Schedule<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.add(state, &Extras::default(), false)
    }

    fn clear_text(&mut self) {
        self.post.clear_text();
    }
}

/// Schedules a message whose author may write only because of a grant. The channel's leader drops the message
/// if the author has no such grant when it is due.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct GrantedSchedule<'a>(pub Extended<'a, Schedule<'a>>);

impl Operation for GrantedSchedule<'_> {
    const LEVEL: u32 = crate::directory::MEMBERS_LEVEL;
    // The results equal those of the base operation, so that one decoder serves both.
    const RELEASED_TAGS: &'static [u8] = Schedule::RELEASED_TAGS;
    type Output = Scheduled;
    type Rejection = ScheduleRejection;
}

impl ChannelOp for GrantedSchedule<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.0.base.add(state, &self.0.extras, true)
    }

    fn clear_text(&mut self) {
        self.0.clear_text();
    }
}

impl Schedule<'_> {
    pub(super) fn add(
        &self,
        state: &mut State<'_, '_>,
        extras: &Extras<'_>,
        needs_grant: bool,
    ) -> ApplyResult<Self> {
        let slot = KeyLookup::of(state, &self.post, Some(self.due_ms), extras)?;
        match slot.as_ref().and_then(KeyLookup::replay) {
            Some(Replay::Scheduled(first)) => return Ok(Ok(first)),
            Some(Replay::Posted(_) | Replay::Conflict) => {
                return Ok(Err(ScheduleRejection::KeyReused));
            }
            None => {}
        }
        if state.is_banned(self.post.username)? {
            return Ok(Err(ScheduleRejection::Banned));
        }
        if state.agenda.scheduled.is_full() {
            return Ok(Err(ScheduleRejection::TooManyScheduled));
        }
        if let Err(rejection) = state.check_extras(self.post.username, extras)? {
            return Ok(Err(ScheduleRejection::Extras(rejection)));
        }
        let scheduled = state.agenda.scheduled.add(
            state.rows,
            state.head.clock_ms,
            self,
            extras,
            needs_grant,
        )?;
        if let Some(slot) = slot {
            slot.store(state, self.post.id, Some(self.due_ms))?;
        }
        Ok(Ok(scheduled))
    }
}

/// Adds a scheduled message that is due. It repeats the message, because history is read from the log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Deliver<'a> {
    pub id: [u8; 16],
    pub username: &'a str,
    pub body: &'a str,
    pub reply_to: Option<[u8; 16]>,
}

/// The reason why a scheduled message was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum DeliverRejection {
    /// The message was already delivered or cancelled, or was dropped because its author is banned.
    NotFound,
    NotDue,
    /// The message stays scheduled until a job ends.
    TooManyJobs,
}

impl Operation for Deliver<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[
        tag::POSTED,
        tag::NOT_FOUND,
        tag::NOT_DUE,
        tag::TOO_MANY_JOBS,
    ];
    type Output = Posted;
    type Rejection = DeliverRejection;
}

impl ChannelOp for Deliver<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let Some(row) = state.agenda.scheduled.find(state.rows, &self.id)? else {
            return Ok(Err(DeliverRejection::NotFound));
        };
        if row.due_ms > state.head.clock_ms {
            return Ok(Err(DeliverRejection::NotDue));
        }
        if state.is_banned(self.username)? {
            state.agenda.scheduled.remove(state.rows, &self.id, &row);
            return Ok(Err(DeliverRejection::NotFound));
        }
        let call = row.call.as_ref().map(|call| AgentCall {
            agent: &call.agent,
            attempts_max: call.attempts_max,
            fence: row.fence,
            is_external: call.is_external,
        });
        if call.is_some_and(|call| state.agenda.jobs.is_full(call.is_external)) {
            return Ok(Err(DeliverRejection::TooManyJobs));
        }
        state.agenda.scheduled.remove(state.rows, &self.id, &row);
        let posted = state.add_message(self.id);
        if let Some(call) = call {
            state
                .agenda
                .jobs
                .create(state.rows, &posted, self.username, call);
        }
        Ok(Ok(posted))
    }

    fn message(&self) -> Option<Content<'_>> {
        Some(Content {
            id: self.id,
            username: self.username,
            body: self.body,
            reply_to: self.reply_to,
            agent: None,
            extras: Extras::default(),
            was_scheduled: true,
            marks: Marks::default(),
            question: None,
        })
    }

    fn clear_text(&mut self) {
        self.body = "";
    }
}

/// Cancels a scheduled message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Unschedule {
    pub id: [u8; 16],
}

/// The reason why a scheduled message was not cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum UnscheduleRejection {
    /// The message never existed, or was already delivered or cancelled.
    NotFound,
}

impl Operation for Unschedule {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE, tag::NOT_FOUND];
    type Output = ();
    type Rejection = UnscheduleRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl ChannelOp for Unschedule {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let Some(row) = state.agenda.scheduled.find(state.rows, &self.id)? else {
            return Ok(Err(UnscheduleRejection::NotFound));
        };
        state.agenda.scheduled.remove(state.rows, &self.id, &row);
        Ok(Ok(()))
    }
}
