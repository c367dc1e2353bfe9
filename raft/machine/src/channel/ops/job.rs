//! Starts, finishes, retries and cancels attempts at agent jobs. `agenda/jobs.rs` has the job's states.

use bincode::{BorrowDecode, Decode, Encode};

use super::{ChannelOp, Content, Extras, Posted, State};
use crate::channel::Marks;
use crate::channel::agenda::Stage;
use crate::operation::ALWAYS;
use crate::response::tag;
use crate::{ApplyResult, Operation};

/// The reason why an executor's operation on a job was rejected. The executor must leave the job alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum JobRejection {
    /// The job never existed, or has expired.
    #[error("no such job")]
    NotFound,
    #[error("another attempt has started, or the job has ended")]
    Superseded,
}

/// Starts an attempt at a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Claim {
    pub job: [u8; 16],
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The term in which `node` leads the channel.
    pub term: u64,
    pub node: u64,
}

impl Operation for Claim {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE, tag::NOT_FOUND, tag::SUPERSEDED];
    type Output = ();
    type Rejection = JobRejection;
}

impl ChannelOp for Claim {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        Ok(state.agenda.jobs.claim(state.rows, self, None))
    }
}

/// Adds an agent's reply and ends the job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Reply<'a> {
    /// The job id, which is also the id of the message that the reply refers to.
    pub job: [u8; 16],
    pub attempt: u32,
    /// The id of the reply.
    pub id: [u8; 16],
    pub agent: &'a str,
    pub body: &'a str,
}

impl Operation for Reply<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::POSTED, tag::NOT_FOUND, tag::SUPERSEDED];
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = Posted;
    type Rejection = JobRejection;
}

impl ChannelOp for Reply<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        Ok(self.end_job(state, None))
    }

    fn message(&self) -> Option<Content<'_>> {
        Some(Content {
            id: self.id,
            username: self.agent,
            body: self.body,
            reply_to: Some(self.job),
            agent: Some(self.agent),
            extras: Extras::default(),
            was_scheduled: false,
            marks: Marks::default(),
            question: None,
        })
    }

    fn clear_text(&mut self) {
        self.body = "";
    }
}

impl Reply<'_> {
    pub(super) fn check_running(&self, state: &State<'_, '_>) -> Result<(), JobRejection> {
        match state.agenda.jobs.runs(&self.job, self.attempt, self.agent) {
            true => Ok(()),
            false => Err(state.agenda.jobs.stale_attempt_rejection(&self.job)),
        }
    }

    /// Adds the reply and ends the job, if the reply comes from the running attempt.
    fn end_job(
        &self,
        state: &mut State<'_, '_>,
        failure: Option<&str>,
    ) -> Result<Posted, JobRejection> {
        self.check_running(state)?;
        let posted = state.add_message(self.id);
        let (reply, ended_ms) = (posted.seq, posted.timestamp_ms);
        let stage = match failure {
            None => Stage::Done { reply, ended_ms },
            Some(_) => Stage::Failed { reply, ended_ms },
        };
        state.agenda.jobs.end(state.rows, &self.job, stage, failure);
        Ok(posted)
    }
}

/// Records a failed attempt and schedules the next one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Retry<'a> {
    pub job: [u8; 16],
    pub attempt: u32,
    /// The due time of the next attempt, in Unix milliseconds.
    pub until_ms: u64,
    /// The cause of the failure, for operators.
    pub reason: &'a str,
}

impl Operation for Retry<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = Claim::RELEASED_TAGS;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = ();
    type Rejection = JobRejection;
}

impl ChannelOp for Retry<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        Ok(state.agenda.jobs.retry(state.rows, self))
    }
}

/// Ends a job as failed, with a reply that reports the failure.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Fail<'a> {
    pub reply: Reply<'a>,
    /// The cause of the failure, for operators.
    pub reason: &'a str,
}

impl Operation for Fail<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = Reply::RELEASED_TAGS;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = Posted;
    type Rejection = JobRejection;
}

impl ChannelOp for Fail<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        Ok(self.reply.end_job(state, Some(self.reason)))
    }

    fn message(&self) -> Option<Content<'_>> {
        self.reply.message()
    }

    fn clear_text(&mut self) {
        (self.reply.body, self.reason) = ("", "");
    }
}

/// Ends a job without a reply, or interrupts its streamed reply. Cancelling a cancelled job succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Cancel {
    pub job: [u8; 16],
}

/// The reason why a job was not cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum CancelRejection {
    /// The job never existed, or has expired.
    NotFound,
    /// The job has already ended with a reply.
    Ended,
}

impl Operation for Cancel {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE, tag::NOT_FOUND, tag::SUPERSEDED];
    type Output = ();
    type Rejection = CancelRejection;

    /// The deletion of a user begins with this, and must work on full disks.
    fn frees_space(&self) -> bool {
        true
    }
}

impl ChannelOp for Cancel {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        Ok(
            match state.agenda.jobs.find(&self.job).map(|(_, row)| row.stage) {
                None => Err(CancelRejection::NotFound),
                Some(Stage::Done { .. } | Stage::Failed { .. }) => Err(CancelRejection::Ended),
                Some(_) => Ok(state.cancel_job(&self.job)?),
            },
        )
    }
}
