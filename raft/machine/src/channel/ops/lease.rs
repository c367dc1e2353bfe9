//! Gives a job a lease, and keeps jobs consistent with the messages that they depend on (docs/adr/0053).
//!
//! Times come from the proposer. The channel's clock never goes back, so one leader with a fast clock would stop all
//! leases from expiring.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use bincode::{BorrowDecode, Encode};

use super::{AgentCall, ChannelOp, JobInput, JobRejection, Post, State};
use crate::channel::agenda::{
    DUE_IMMEDIATELY, JobRow, LEASE_MS_MAX, LeaseFields, LeaseHash, Stage, Terms, Work,
};
use crate::directory::WORK_LEVEL;
use crate::directory::tasks::Fence;
use crate::{ApplyResult, MachineError, Operation};

/// Starts the next attempt at a job, or continues its attempt after a wait. Repeating it changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ClaimLease {
    pub job: [u8; 16],
    /// The number of leases that the job had when it was offered.
    pub claims: u32,
    pub lease: LeaseHash,
    pub terms: Terms,
    pub fields: LeaseFields,
    pub now_ms: u64,
    /// The term and the id of the leader, if it runs the attempt itself. The next leader can then take the job over,
    /// and the lease has no deadline until an outside service uses it.
    pub runner: Option<(u64, u64)>,
    pub input: Option<JobInput>,
}

impl Operation for ClaimLease {
    const LEVEL: u32 = WORK_LEVEL;
    type Output = ();
    type Rejection = JobRejection;
}

impl ChannelOp for ClaimLease {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let Some((seq, row)) = state.agenda.jobs.find(&self.job) else {
            return Ok(Err(JobRejection::NotFound));
        };
        if row.is_held_by(&self.lease) {
            return Ok(Ok(()));
        }
        if !self.may_take(row) {
            return Ok(Err(JobRejection::Superseded));
        }
        let mut row = row.clone();
        let mut work = match row.work.take() {
            Some(work) => work,
            None => Box::new(Work {
                thread: state.original(seq)?.message.thread(),
                ..Work::default()
            }),
        };
        // A claim without an era must write the row that a released program writes.
        let has_era = self.fields.era.is_some();
        work.fields.has_just_resumed = has_era && row.stage == Stage::Paused;
        work.fields.sends_revision |= has_era && row.attempt == 0 && work.claims == 0;
        if has_era {
            work.remember_question();
        }
        let mut is_streamed = work.terms.is_streamed;
        if row.stage == Stage::Paused {
            let appends = &mut work.appends;
            appends.earlier_offset.get_or_insert(appends.offset);
            appends.offset = appends.count;
        } else {
            row.attempt += 1;
            state.batch.transaction_bytes += work.clear_appends(state.rows, seq);
            is_streamed = self.terms.is_streamed || work.answer.is_some();
            if let Some(answer) = work.answer {
                state.restart_answer(answer)?;
            }
        }
        work.terms = Terms {
            is_streamed,
            ..self.terms
        };
        (work.claims, work.lease, work.question) = (self.claims + 1, self.lease, None);
        (work.fields.era, work.checkpoint_revision) = (self.fields.era, 0);
        (row.stage, row.due_ms) = match self.runner {
            Some((term, node)) => (Stage::Running { term, node }, DUE_IMMEDIATELY),
            None => (
                Stage::Leased,
                self.now_ms.saturating_add(self.terms.lease_ms),
            ),
        };
        (row.input, row.work) = (row.input.or(self.input), Some(work));
        state.agenda.jobs.set(state.rows, seq, row);
        Ok(Ok(()))
    }
}

impl ClaimLease {
    fn may_take(&self, row: &JobRow) -> bool {
        let is_due = row.due_ms <= self.now_ms;
        let is_free = match row.stage {
            Stage::Pending | Stage::Waiting => true,
            Stage::Running { term, .. } => self.runner.is_some_and(|(own, _)| own > term),
            // Only a clock that ran ahead sets a deadline beyond the longest lease.
            Stage::Leased => is_due || row.due_ms - self.now_ms > LEASE_MS_MAX + 60_000,
            Stage::Paused => is_due,
            Stage::Done { .. } | Stage::Failed { .. } | Stage::Cancelled { .. } => false,
        };
        is_free && row.work.as_ref().map_or(0, |work| work.claims) == self.claims
    }
}

impl State<'_, '_> {
    /// Makes the message that was just added the input of the job whose question it answers. Returns whether
    /// there is one.
    pub(super) fn answer_question(
        &mut self,
        post: &Post<'_>,
        thread: Option<u64>,
        call: Option<AgentCall<'_>>,
    ) -> bool {
        let rank = |row: &JobRow| {
            let work = row.work.as_ref()?;
            let question = work.question.filter(|_| row.username == post.username)?;
            // Before feature level 12, the thread counted despite `reply_to`, and the job that was due first won.
            let is_strict = work.fields.era.is_some();
            let is_in_thread = thread == Some(question.seq);
            // Only a direct conversation with the agent calls it without a command or a reply.
            let is_next_turn =
                thread == work.thread && call.is_some_and(|it| it.agent == row.agent);
            let is_answered = match post.reply_to {
                Some(id) => id == question.id || is_in_thread && !is_strict,
                None => is_in_thread || is_next_turn,
            };
            is_answered.then_some(Reverse(is_strict.then_some(question.seq)))
        };
        let paused = self.agenda.jobs.paused();
        let answered = paused.filter_map(|(seq, row)| Some((rank(row)?, seq, row)));
        let newest = answered.min_by_key(|(rank, ..)| *rank);
        if let Some((seq, mut row)) = newest.map(|(_, seq, row)| (seq, row.clone()))
            && let Some(work) = &mut row.work
        {
            // Only a command of feature level 12 has a fence.
            if call.is_some_and(|it| it.fence != Fence::NONE) {
                work.remember_question();
            }
            (work.question, work.input) = (None, Some(self.head.seq));
            work.fields.last_reply = work.fields.era.and(work.input);
            row.due_ms = DUE_IMMEDIATELY;
            self.agenda.jobs.set(self.rows, seq, row);
            return true;
        }
        false
    }

    /// Cancels a job, and interrupts its streamed reply. Does nothing if the job has ended.
    pub(super) fn cancel_job(&mut self, job: &[u8; 16]) -> Result<(), MachineError> {
        let found = self.agenda.jobs.find(job);
        let Some((seq, row)) = found.filter(|(_, row)| row.is_live()) else {
            return Ok(());
        };
        let mut row = row.clone();
        row.stage = Stage::Cancelled {
            ended_ms: self.head.clock_ms,
        };
        self.erase_job_texts(seq, &mut row)?;
        let answer = row.work.as_ref().and_then(|work| work.answer);
        self.agenda.jobs.set(self.rows, seq, row);
        self.batch.cancelled.push(*job);
        if let Some(answer) = answer
            && let Ok(message) = self.target(answer)?
        {
            self.interrupt(answer, message)?;
        }
        Ok(())
    }

    /// Cancels the job whose reply has been stopped or deleted, or orphans the paused one whose command is deleted.
    pub(super) fn end_job_of_message(
        &mut self,
        seq: u64,
        is_deleted: bool,
    ) -> Result<(), MachineError> {
        if let Some(job) = self.agenda.jobs.answered_by(seq) {
            return self.cancel_job(&job);
        }
        let paused = self.agenda.jobs.at(seq);
        if let Some(row) = paused.filter(|row| is_deleted && row.stage == Stage::Paused) {
            self.orphan_job(seq, row.clone())?;
        }
        Ok(())
    }

    /// Erases the error details of commands that are edited, deleted or trimmed, because an exception may quote them.
    pub(super) fn erase_error_details(&mut self, seqs: RangeInclusive<u64>) {
        self.batch.transaction_bytes += self.agenda.jobs.clear_error_details(self.rows, seqs);
    }

    /// Orphans the unfinished jobs whose commands a trim has removed.
    pub(super) fn orphan_jobs_through(&mut self, through: u64) -> Result<(), MachineError> {
        for (seq, mut row) in self.agenda.jobs.live_through(through) {
            if let Some(work) = &mut row.work {
                work.answer.take_if(|answer| *answer <= through);
                self.orphan_job(seq, row)?;
            }
        }
        Ok(())
    }

    /// Makes a job due, so that the leader posts its failure notice.
    pub(super) fn orphan_job(&mut self, seq: u64, mut row: JobRow) -> Result<(), MachineError> {
        self.erase_job_texts(seq, &mut row)?;
        if let Some(work) = &mut row.work
            && !std::mem::replace(&mut work.is_orphan, true)
        {
            (row.stage, row.due_ms, work.question) = (Stage::Waiting, DUE_IMMEDIATELY, None);
        }
        self.agenda.jobs.set(self.rows, seq, row);
        Ok(())
    }

    pub(super) fn erase_job_texts(
        &mut self,
        seq: u64,
        row: &mut JobRow,
    ) -> Result<(), MachineError> {
        if let Some(work) = &mut row.work {
            self.batch.transaction_bytes += work.set_checkpoint(self.rows, seq, None)
                + work.clear_appends(self.rows, seq)
                + work.clear_steps(self.rows, seq)?
                + work.fields.key.take().map_or(0, |key| key.len());
        }
        Ok(())
    }
}
