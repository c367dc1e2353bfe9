//! The actions of a lease's holder (docs/adr/0053).
//!
//! Invariants:
//! - Only the newest lease of a running or leased job changes anything, so an answer has the text of one attempt.
//! - The commit that ends a job also adds or ends its reply.

use std::collections::BTreeMap;

use bincode::{BorrowDecode, Decode, Encode};

use super::change::or_reject;
use super::{
    Append, AppendFields, ChangeRejection, ChannelOp, Content, Extras, STREAM_BYTES_MAX, State,
};
use crate::channel::agenda::{
    self, DRAFT_APPENDS_MAX, JobRow, LeaseHash, Outcome, Question, RELEASES_MAX, Stage, StepWrites,
    Usage, WAITS_MAX, Work,
};
use crate::channel::message::Marks;
use crate::channel::message_row::Body;
use crate::channel::parts::NewPart;
#[cfg(feature = "planted-bugs")]
use crate::channel::planted::is_unfenced;
use crate::channel::values::{StateRejection, Transaction};
use crate::channel::{AnswerPlace, QuestionOrigin};
use crate::directory::{STEPS_LEVEL, WORK_LEVEL};
use crate::{ApplyResult, MachineError, Operation, Text, codec, optional_fields};

/// The most by which an append extends a lease beyond its length. Few appends then move the deadline.
const SLACK_MS_MAX: u64 = 5_000;
/// The maximum stored length of a failure's detail. Every later action writes it again.
const DETAIL_BYTES_MAX: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Act<'a> {
    pub job: [u8; 16],
    pub lease: LeaseHash,
    /// A hash of the lease and the request, which identifies a repeat of the lease's last action.
    pub fingerprint: [u8; 16],
    pub now_ms: u64,
    pub fields: Box<ActFields<'a>>,
    /// Whether the leader that runs the attempt acts, and not an outside service.
    pub is_runner: bool,
    /// Boxed, because every post is decoded into a `Command` of the largest operation's size.
    pub action: Box<Action<'a>>,
}

optional_fields! {
    pub struct ActFields<'a> {
        /// The values to add to the job's steps, by name.
        [level STEPS_LEVEL, tag 1] steps: BTreeMap<&'a str, &'a str>,
        /// Identifies a wait to the next claims.
        [level STEPS_LEVEL, tag 2] key: Option<&'a str>,
        /// The part of a failure's reason that only workers and managers see.
        [level STEPS_LEVEL, tag 3] detail: Option<&'a str>,
        /// These two become the reply's [`Marks`].
        [level STEPS_LEVEL, tag 4] is_failed: bool,
        [level STEPS_LEVEL, tag 5] is_truncated: bool,
        /// The part of an append.
        [level STEPS_LEVEL, tag 6] part: Option<NewPart<'a>>,
        /// Whether a new append first empties the streamed reply, because the agent has retracted some of it.
        [level STEPS_LEVEL, tag 7] restarts: bool,
        /// Whether a completion brings its own text for a streamed reply. Only the limit on rewrites reads it.
        [level STEPS_LEVEL, tag 8] replaces_stream: bool,
        [level STEPS_LEVEL, tag 16] question: Option<AnswerPlace>,
    }
}

impl ActFields<'_> {
    /// Returns the size of the texts, which only rows need to hold.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let steps = self.steps.iter().flat_map(|(name, value)| [*name, *value]);
        steps.chain(self.key).chain(self.detail).map(str::len).sum()
    }

    fn marks(&self) -> Marks {
        Marks {
            is_failed: self.is_failed,
            is_truncated: self.is_truncated,
        }
    }
}

/// The position of a variant is its encoding, so add new ones at the end.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Action<'a> {
    Heartbeat {
        checkpoint: Option<&'a str>,
        /// Orders the checkpoints of one lease, so that a delayed request restores no older one. 0 has no order.
        revision: u64,
    },
    /// Adds the empty streamed reply, unless it exists.
    Open(AgentMessage<'a>),
    Append {
        index: u64,
        text: &'a str,
    },
    Wait {
        checkpoint: Option<&'a str>,
        until_ms: u64,
        question: Option<AgentMessage<'a>>,
    },
    Complete {
        reply: AgentMessage<'a>,
        /// Whether a streamed reply keeps its text, and takes only the data.
        keeps_text: bool,
        transaction: Option<Transaction>,
        usage: Option<Usage>,
    },
    Retry {
        until_ms: u64,
        reason: &'a str,
    },
    Fail {
        notice: AgentMessage<'a>,
        reason: &'a str,
    },
    /// Ends the lease without using an attempt.
    Release {
        checkpoint: Option<&'a str>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct AgentMessage<'a> {
    pub id: [u8; 16],
    pub agent: &'a str,
    pub body: &'a str,
    pub data: Option<&'a str>,
    pub thread: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum ActRejection {
    #[error("the lease has expired or was replaced, or the job has ended")]
    LeaseLost,
    #[error("the next append must have the index {expected}")]
    Skipped { expected: u64 },
    #[error("the answer has another text at this index")]
    IndexReused,
    #[error("the answer would exceed its size limit")]
    TooLarge,
    #[error("the reply would have neither text nor data")]
    Empty,
    #[error("the channel has too many waiting jobs")]
    TooManyWaiting,
    #[error("the job has waited too often")]
    TooManyWaits,
    #[error("the batch has compared too much text; a retry may succeed")]
    Overloaded,
    #[error("this lease may not change the state")]
    NoStateAccess,
    #[error("the state has rejected the transaction")]
    State(StateRejection),
    #[error("the job's steps would exceed their limits")]
    StepsFull,
    #[error("the job was released too often")]
    TooManyReleases,
    #[error("only a streamed reply can have parts or restart")]
    NotStreamed,
}

impl Operation for Act<'_> {
    const LEVEL: u32 = WORK_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = Outcome;
    type Rejection = ActRejection;

    fn required_level(&self) -> u32 {
        let level = match *self.action {
            Action::Release { .. } => STEPS_LEVEL,
            _ => Self::LEVEL,
        };
        level.max(codec::fields_level(self))
    }
}

/// A copy of a job that an action changes. It is stored only if the action is accepted, or its lease has expired.
struct Held {
    seq: u64,
    row: JobRow,
    work: Box<Work>,
}

impl ChannelOp for Act<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        state.batch.transaction_bytes += self.state_bytes();
        let Some((seq, mut row)) =
            (state.agenda.jobs.find(&self.job)).map(|(seq, row)| (seq, row.clone()))
        else {
            return Ok(Err(ActRejection::LeaseLost));
        };
        let (is_current, has_expired) = (self.is_current(&row), self.has_expired(&row));
        let Some(work) = row.work.take() else {
            return Ok(Err(ActRejection::LeaseLost));
        };
        if let Some(first) = work.first_outcome(&self.fingerprint) {
            return Ok(Ok(first));
        }
        let mut held = Held { seq, row, work };
        let outcome = match *self.action {
            _ if is_current => or_reject!(self.run_with_fields(state, &mut held)?),
            #[cfg(feature = "planted-bugs")]
            Action::Append { text, .. } if is_unfenced() && held.row.stage == Stage::Leased => {
                let next = held.work.appends.count - held.work.appends.offset;
                or_reject!(self.append(state, &mut held, next, text)?)
            }
            _ if has_expired => {
                held.revoke(state);
                return Ok(Err(ActRejection::LeaseLost));
            }
            _ => return Ok(Err(ActRejection::LeaseLost)),
        };
        let Held {
            mut row, mut work, ..
        } = held;
        if !matches!(outcome, Outcome::Held { .. }) {
            work.record_ending(self.fingerprint, outcome);
        }
        row.work = Some(work);
        if !row.is_live() {
            state.erase_job_texts(seq, &mut row)?;
        }
        match row.stage == Stage::Paused && state.target(seq)?.is_ok_and(|it| it.is_deleted) {
            true => state.orphan_job(seq, row)?,
            false => state.agenda.jobs.set(state.rows, seq, row),
        }
        Ok(Ok(outcome))
    }

    fn message(&self) -> Option<Content<'_>> {
        let (message, reply_to) = match &*self.action {
            Action::Open(message)
            | Action::Complete { reply: message, .. }
            | Action::Fail {
                notice: message, ..
            } => (message, Some(self.job)),
            // Clients take any reply to the command for its answer.
            Action::Wait { question, .. } => (question.as_ref()?, None),
            Action::Heartbeat { .. }
            | Action::Append { .. }
            | Action::Retry { .. }
            | Action::Release { .. } => return None,
        };
        Some(Content {
            id: message.id,
            username: message.agent,
            body: message.body,
            reply_to,
            agent: Some(message.agent),
            extras: Extras {
                data: message.data,
                thread: message.thread,
                is_streaming: matches!(*self.action, Action::Open(_)),
                ..Extras::default()
            },
            was_scheduled: false,
            question: self.fields.question.map(|answer| QuestionOrigin {
                job: self.job,
                answer,
            }),
            marks: self.fields.marks(),
        })
    }

    fn clear_text(&mut self) {
        let clear = |message: &mut AgentMessage<'_>| (message.body, message.data) = ("", None);
        match &mut *self.action {
            Action::Heartbeat { .. }
            | Action::Open(_)
            | Action::Retry { .. }
            | Action::Release { .. } => {}
            Action::Append { text, .. } => *text = "",
            Action::Wait { question, .. } => question.iter_mut().for_each(clear),
            Action::Complete { reply, .. } => clear(reply),
            Action::Fail { notice, reason } => {
                clear(notice);
                *reason = "";
            }
        }
    }

    fn clear_state(&mut self) {
        self.fields.steps.clear();
        self.fields.part = None;
        (self.fields.key, self.fields.detail) = (None, None);
        match &mut *self.action {
            Action::Heartbeat { checkpoint, .. }
            | Action::Wait { checkpoint, .. }
            | Action::Release { checkpoint } => *checkpoint = None,
            Action::Complete { transaction, .. } => *transaction = None,
            Action::Open(_)
            | Action::Append { .. }
            | Action::Retry { .. }
            | Action::Fail { .. } => {}
        }
    }
}

impl Action<'_> {
    /// Returns the size of the checkpoint or the transaction, which only rows need to hold.
    fn state_bytes(&self) -> usize {
        match self {
            Action::Heartbeat { checkpoint, .. }
            | Action::Wait { checkpoint, .. }
            | Action::Release { checkpoint } => checkpoint.map_or(0, str::len),
            Action::Complete { transaction, .. } => {
                transaction.as_ref().map_or(0, Transaction::text_bytes)
            }
            Action::Open(_)
            | Action::Append { .. }
            | Action::Retry { .. }
            | Action::Fail { .. } => 0,
        }
    }
}

type ActResult = Result<Result<Outcome, ActRejection>, MachineError>;

impl Act<'_> {
    /// Returns the size of all texts that only rows need to hold.
    pub(in crate::channel) fn state_bytes(&self) -> usize {
        self.action.state_bytes() + self.fields.text_bytes()
    }

    fn is_current(&self, row: &JobRow) -> bool {
        let is_leased = row.stage == Stage::Leased;
        // Once a service works with the lease, neither a timeout nor a stop of the leader may end the attempt.
        let gives_up = matches!(
            *self.action,
            Action::Retry { .. } | Action::Fail { .. } | Action::Release { .. }
        );
        row.is_held_by(&self.lease)
            && !(self.has_expired(row) || is_leased && self.is_runner && gives_up)
    }

    fn has_expired(&self, row: &JobRow) -> bool {
        row.is_held_by(&self.lease) && row.stage == Stage::Leased && row.due_ms <= self.now_ms
    }

    /// Runs the action and saves its steps, or does neither.
    fn run_with_fields(&self, state: &mut State<'_, '_>, held: &mut Held) -> ActResult {
        let revision = match *self.action {
            Action::Heartbeat { revision, .. } => revision,
            _ => 0,
        };
        let steps = StepWrites::plan(
            state.rows,
            held.seq,
            &held.work,
            &self.fields.steps,
            revision,
        )?;
        let steps = or_reject!(steps.ok_or(ActRejection::StepsFull));
        let outcome = or_reject!(self.run(state, held)?);
        steps.commit(state.rows, &mut held.work);
        held.work.fields.has_just_resumed = false;
        if self.fields.detail.is_some() && !state.target(held.seq)?.is_ok_and(|it| !it.is_deleted) {
            held.work.fields.error_detail = None;
        }
        // Erasure skips the entries of messages in a channel without this flag.
        state.head.extension.has_message_rows |= self.fields.text_bytes() > 0;
        Ok(Ok(outcome))
    }

    fn run(&self, state: &mut State<'_, '_>, held: &mut Held) -> ActResult {
        match &*self.action {
            Action::Heartbeat {
                checkpoint,
                revision,
            } => {
                let stored = &mut held.work.checkpoint_revision;
                if checkpoint.is_some() && (*revision == 0 || *revision >= *stored) {
                    *stored = (*revision).max(*stored);
                    held.save(state, *checkpoint);
                }
                Ok(Ok(self.renew(held, 0, None)))
            }
            Action::Open(message) => {
                if held.work.terms.is_streamed && held.work.answer.is_none() {
                    held.work.answer = Some(add(state, message)?);
                    state.open_answer();
                }
                Ok(Ok(self.renew(held, 0, None)))
            }
            Action::Append { index, text } => self.append(state, held, *index, text),
            Action::Wait {
                checkpoint,
                until_ms,
                question,
            } => {
                held.work.fields.key = self.fields.key.map(str::to_owned);
                held.wait(state, *checkpoint, *until_ms, question.as_ref())
            }
            Action::Release { checkpoint } => Ok(held.release(state, *checkpoint, self.now_ms)),
            Action::Complete {
                reply,
                keeps_text,
                transaction,
                usage,
            } => {
                let plan = match transaction {
                    None => None,
                    Some(_) if !held.work.terms.may_transact => {
                        return Ok(Err(ActRejection::NoStateAccess));
                    }
                    Some(it) => Some(or_reject!(it.plan(state)?.map_err(ActRejection::State))),
                };
                let reply =
                    or_reject!(held.reply(state, reply, *keeps_text, self.fields.marks())?);
                if let Some(plan) = plan {
                    plan.commit(state)?;
                }
                let ended_ms = state.head.clock_ms;
                (held.row.stage, held.work.usage) = (Stage::Done { reply, ended_ms }, *usage);
                Ok(Ok(Outcome::Ended { reply }))
            }
            Action::Retry { until_ms, reason } => {
                let until_ms = *until_ms;
                (held.row.stage, held.row.due_ms) = (Stage::Waiting, until_ms);
                held.set_error(reason, self.fields.detail);
                Ok(Ok(Outcome::Retrying { until_ms }))
            }
            Action::Fail { notice, reason } => {
                let reply = or_reject!(held.reply(state, notice, false, self.fields.marks())?);
                let ended_ms = state.head.clock_ms;
                held.row.stage = Stage::Failed { reply, ended_ms };
                held.set_error(reason, self.fields.detail);
                Ok(Ok(Outcome::Ended { reply }))
            }
        }
    }

    fn renew(&self, held: &mut Held, slack_ms: u64, draft_offset: Option<u64>) -> Outcome {
        let earliest_ms = self.now_ms.saturating_add(held.work.terms.lease_ms);
        if !self.is_runner && held.row.due_ms < earliest_ms {
            (held.row.stage, held.row.due_ms) =
                (Stage::Leased, earliest_ms.saturating_add(slack_ms));
        }
        Outcome::Held {
            expires_ms: held.row.due_ms,
            draft_offset,
        }
    }

    fn append(
        &self,
        state: &mut State<'_, '_>,
        held: &mut Held,
        index: u64,
        text: &str,
    ) -> ActResult {
        let appends = &mut held.work.appends;
        if let Some(offset) = appends.earlier_offset.take()
            && index == appends.count - offset
        {
            appends.offset = offset;
        }
        let expected = appends.count - appends.offset;
        if index > expected {
            return Ok(Err(ActRejection::Skipped { expected }));
        }
        let draft_offset = match held.work.terms.is_streamed {
            true => or_reject!(
                held.append_to_stream(state, expected - index, text, &self.fields)?
                    .map(|()| None)
            ),
            false if self.fields.part.is_some() || self.fields.restarts => {
                return Ok(Err(ActRejection::NotStreamed));
            }
            false => or_reject!(held.append_to_draft(state, expected - index, text)?),
        };
        let slack_ms = SLACK_MS_MAX.min(held.work.terms.lease_ms / 8);
        Ok(Ok(self.renew(held, slack_ms, draft_offset)))
    }
}

impl Held {
    /// Makes an expiry final. A delayed request has an earlier time, and would otherwise succeed after its repeat failed.
    fn revoke(mut self, state: &mut State<'_, '_>) {
        self.work.lease = LeaseHash::default();
        self.row.work = Some(self.work);
        state.agenda.jobs.set(state.rows, self.seq, self.row);
    }

    fn save(&mut self, state: &mut State<'_, '_>, checkpoint: Option<&str>) {
        if checkpoint.is_some() {
            // Erasure skips the entries of messages in a channel without this flag.
            state.head.extension.has_message_rows = true;
            self.work.set_checkpoint(state.rows, self.seq, checkpoint);
        }
    }

    /// `back` is 0 for a new append, 1 for a repeat of the last, and so on.
    fn append_to_stream(
        &mut self,
        state: &mut State<'_, '_>,
        back: u64,
        text: &str,
        fields: &ActFields<'_>,
    ) -> Result<Result<(), ActRejection>, MachineError> {
        let Some(seq) = self.work.answer else {
            return Ok(Err(ActRejection::Skipped { expected: 0 }));
        };
        let index = state.answer_appends(seq)?.saturating_sub(back);
        // Only a ban can reject an append to the emptied reply.
        if fields.restarts
            && !state.is_banned(&self.row.agent)?
            && !state.restart_answer_at(seq, index)?
        {
            return Ok(Err(ActRejection::IndexReused));
        }
        let append = Append {
            seq,
            author: &self.row.agent,
            index,
            text,
            fields: AppendFields { part: fields.part },
            is_end: false,
        };
        Ok(match append.add_checked(state, None)? {
            Ok(_) => {
                self.work.appends.count += u64::from(back == 0);
                Ok(())
            }
            Err(ChangeRejection::StreamFull) => Err(ActRejection::TooLarge),
            Err(ChangeRejection::IndexReused) => Err(ActRejection::IndexReused),
            Err(ChangeRejection::Overloaded) => Err(ActRejection::Overloaded),
            // The agent is banned, which cancels its jobs.
            Err(_) => Err(ActRejection::LeaseLost),
        })
    }

    /// Like [`Held::append_to_stream`]. Returns the offset of a new append.
    fn append_to_draft(
        &mut self,
        state: &mut State<'_, '_>,
        back: u64,
        text: &str,
    ) -> Result<Result<Option<u64>, ActRejection>, MachineError> {
        let before = self.work.appends;
        if back > 0 {
            let first = agenda::draft_append(state.rows, self.seq, before.count - back)?;
            return Ok((first == text)
                .then_some(None)
                .ok_or(ActRejection::IndexReused));
        }
        if before.count == DRAFT_APPENDS_MAX
            || before.draft_bytes + text.len() as u64 > self.work.terms.draft_bytes_max.into()
        {
            return Ok(Err(ActRejection::TooLarge));
        }
        self.work.add_to_draft(state.rows, self.seq, text);
        Ok(Ok(Some(before.draft_units)))
    }

    fn wait(
        &mut self,
        state: &mut State<'_, '_>,
        checkpoint: Option<&str>,
        until_ms: u64,
        question: Option<&AgentMessage<'_>>,
    ) -> ActResult {
        if self.work.waits >= WAITS_MAX {
            return Ok(Err(ActRejection::TooManyWaits));
        }
        if state.agenda.jobs.has_too_many_paused() {
            return Ok(Err(ActRejection::TooManyWaiting));
        }
        self.save(state, checkpoint);
        let ask = |it: &AgentMessage<'_>| add(state, it).map(|seq| Question { id: it.id, seq });
        let question = question.map(ask).transpose()?;
        (self.work.question, self.work.input) = (question, None);
        // A lease without an era must leave the row that a released program writes.
        self.work.fields.asked = self.work.fields.era.and(question).map(|it| it.seq);
        self.work.waits += 1;
        (self.row.stage, self.row.due_ms) = (Stage::Paused, until_ms);
        Ok(Ok(Outcome::Waiting { until_ms, question }))
    }

    fn release(
        &mut self,
        state: &mut State<'_, '_>,
        checkpoint: Option<&str>,
        now_ms: u64,
    ) -> Result<Outcome, ActRejection> {
        if self.work.fields.releases >= RELEASES_MAX {
            return Err(ActRejection::TooManyReleases);
        }
        if self.work.keeps_text_on_release(checkpoint) {
            if state.agenda.jobs.has_too_many_paused() {
                return Err(ActRejection::TooManyWaiting);
            }
            self.row.stage = Stage::Paused;
        } else {
            // The next claim starts this attempt again, and empties its answer.
            self.row.attempt = self.row.attempt.saturating_sub(1);
            self.row.stage = match self.row.attempt {
                0 => Stage::Pending,
                _ => Stage::Waiting,
            };
        }
        self.save(state, checkpoint);
        self.work.fields.releases += 1;
        // The time for which the job may stay unclaimed counts from its due time.
        self.row.due_ms = now_ms;
        Ok(Outcome::Retrying { until_ms: now_ms })
    }

    fn set_error(&mut self, reason: &str, detail: Option<&str>) {
        self.row.last_error = Some(agenda::truncate_reason(reason));
        self.work.fields.error_detail = detail.map(|it| agenda::truncate(it, DETAIL_BYTES_MAX));
    }

    /// Adds the job's last message, or ends its streamed reply with that content. Returns its `seq`.
    fn reply(
        &self,
        state: &mut State<'_, '_>,
        message: &AgentMessage<'_>,
        keeps_text: bool,
        marks: Marks,
    ) -> Result<Result<u64, ActRejection>, MachineError> {
        let is_empty = |text: &str| text.trim().is_empty() && message.data.is_none();
        let Some(seq) = self.work.answer else {
            return match is_empty(message.body) {
                true => Ok(Err(ActRejection::Empty)),
                false => add(state, message).map(Ok),
            };
        };
        let streamed = state.answer_text(seq)?;
        let text = match keeps_text {
            true => streamed.clone(),
            false => Text::from(message.body),
        };
        let parts = state.answer_part_totals(seq)?;
        let keeps_parts = parts.count > 0 && !marks.is_failed;
        if is_empty(&text) && !keeps_parts {
            return Ok(Err(ActRejection::Empty));
        }
        if keeps_parts && text.len() as u64 + parts.bytes > STREAM_BYTES_MAX {
            return Ok(Err(ActRejection::TooLarge));
        }
        // No read needs the text in this command.
        state.batch.transaction_bytes += message.body.len();
        let data = message.data.map(Text::from);
        // A lease without an era must leave the row that a released program writes.
        let continues = self.work.fields.era.is_some()
            && !marks.is_failed
            && text.starts_with(streamed.as_str());
        state.end_answer(seq, &streamed, Body { text, data }, marks, continues)?;
        Ok(Ok(seq))
    }
}

/// Adds the message that [`Act::message`] returns, and returns its `seq`.
fn add(state: &mut State<'_, '_>, message: &AgentMessage<'_>) -> Result<u64, MachineError> {
    let seq = state.add_message(message.id).seq;
    let extras = Extras {
        thread: message.thread,
        ..Extras::default()
    };
    state.add_extras(message.agent, message.body, &extras)?;
    Ok(seq)
}
