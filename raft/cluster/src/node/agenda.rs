//! Reads and changes a channel's jobs and scheduled messages.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Message;
use accord_machine::OpResult;
use accord_machine::Operation;
use accord_machine::Response;
use accord_machine::channel;
use accord_machine::channel::Cancel;
use accord_machine::channel::Claim;
use accord_machine::channel::ClaimWithInput;
use accord_machine::channel::Command;
use accord_machine::channel::Extended;
use accord_machine::channel::Extras;
use accord_machine::channel::Fail;
use accord_machine::channel::GrantedSchedule;
use accord_machine::channel::JobInput;
use accord_machine::channel::JobRejection;
use accord_machine::channel::KeyedRequest;
use accord_machine::channel::Posted;
use accord_machine::channel::Reply;
use accord_machine::channel::Retry;
use accord_machine::channel::Schedule;
use accord_machine::channel::ScheduleRejection;
use accord_machine::channel::{ReplyWithState, StateRejection, Transaction};
use accord_machine::directory::tasks::Fence;
use accord_machine::names::AgentName;
use accord_storage::GroupId;
use uuid::Uuid;

use super::Node;
use super::post;
use crate::api::AgentReply;
use crate::api::AttemptResult;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::Draft;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::Job;
use crate::api::JobError;
use crate::api::JobKind;
use crate::api::JobState;
use crate::api::Page;
use crate::api::Position;
use crate::api::RETRY_MS_MAX;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::Scheduled;
use crate::api::ScheduledCursor;
use crate::api::ScheduledReceipt;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::agenda::process;
use crate::groups::group::GroupHandle;
use crate::groups::reading;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::QueryResult;

const SUPERSEDED: JobError = ExecuteError::Rejected(JobRejection::Superseded);
const NOT_FOUND: JobError = ExecuteError::Rejected(JobRejection::NotFound);

impl Node {
    /// Starts an attempt at a job in this node's current term as leader. Attempts count from 1, and only one
    /// node can claim each. That node may repeat its claim if the outcome was unknown.
    ///
    /// # Errors
    /// [`JobRejection::Superseded`] unless the job is unfinished, `attempt` is its next attempt, and the
    /// previous attempt failed or belongs to an older term. See also [`JobError`].
    pub async fn claim(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        attempt: u32,
    ) -> Result<(), JobError> {
        self.claim_with(channel, job, attempt, None).await
    }

    /// Like [`Node::claim`], and stores the job's input if the cluster's feature level allows that.
    /// [`Node::job_input`] returns what was stored.
    ///
    /// # Errors
    /// As for [`Node::claim`].
    pub async fn claim_with(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        attempt: u32,
        input: Option<JobInput>,
    ) -> Result<(), JobError> {
        let group = self.group(channel);
        let replica = group.replica().await.map_err(|_| WriteError::NoLeader)?;
        // A replica that has just woken may have to confirm its leadership first.
        let known_leader = process::known_leader(&group, &replica).await;
        let (node, term) = known_leader
            .filter(|(leader, _)| *leader == self.id())
            .ok_or(WriteError::NoLeader)?;
        let claim = Claim {
            job: job.into_bytes(),
            attempt,
            term,
            node,
        };
        let with_input = match input {
            Some(input) => {
                let operation = ClaimWithInput { claim, input };
                Some(self.execute_in(&group, &operation).await)
            }
            None => None,
        };
        let claimed = match with_input {
            None | Some(Err(ExecuteError::Write(WriteError::LevelTooLow { .. }))) => {
                self.execute_in(&group, &claim).await
            }
            Some(claimed) => claimed,
        };
        match claimed {
            // An earlier claim of this node may have started the attempt.
            Err(ExecuteError::Rejected(JobRejection::Superseded)) => {
                let found = self.current_job(channel, job).await?;
                let is_ours =
                    found.attempt == attempt && found.state == JobState::Running { term, node };
                is_ours.then_some(()).ok_or(SUPERSEDED)
            }
            result => result,
        }
    }

    /// Returns the stored input of a job whose attempt this node has claimed.
    ///
    /// # Errors
    /// `NotFound` if that is not the job's latest attempt on this replica. See also [`ReadError`].
    pub async fn job_input(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        attempt: u32,
    ) -> Result<Option<JobInput>, ReadError> {
        let group = self.group(channel);
        let replica = group.caught_up(Consistency::Stale).await?;
        match channel::job(&replica.rows, job.as_bytes()).map_err(storage_error)? {
            Some((_, row)) if row.attempt == attempt => Ok(row.input),
            Some(_) | None => Err(ReadError::NotFound),
        }
    }

    /// Ends an attempt that this node has claimed. Returns the position of the reply, or `None` for a retry.
    ///
    /// # Errors
    /// [`JobRejection::Superseded`] if that attempt is no longer running. See also [`JobError`].
    pub async fn settle(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        attempt: u32,
        settlement: AttemptResult,
    ) -> Result<Option<Position>, JobError> {
        let group = self.group(channel);
        group.admit()?;
        let (agent, extras) = self.reply_parts(channel, job).await?;
        let id = accord_runtime::fresh_id();
        let reply = |body| Reply {
            job: job.into_bytes(),
            attempt,
            id: id.into_bytes(),
            agent: agent.as_str(),
            body,
        };
        let result = match &settlement {
            AttemptResult::Reply(AgentReply { body, data }) => {
                let extras = Extras {
                    data: data.as_deref(),
                    ..extras
                };
                self.end_job(&group, reply(body.as_str()), extras)
                    .await
                    .map(Some)
            }
            AttemptResult::Fail { body, reason } => {
                let reply = reply(body.as_str());
                self.end_job(&group, Fail { reply, reason }, extras)
                    .await
                    .map(Some)
            }
            AttemptResult::Retry { after, reason } => {
                let until_ms = self
                    .now_ms()
                    .saturating_add(millis(*after).min(RETRY_MS_MAX));
                let operation = Retry {
                    job: job.into_bytes(),
                    attempt,
                    until_ms,
                    reason,
                };
                self.execute_in(&group, &operation).await.map(|()| None)
            }
        };
        if result != Err(SUPERSEDED) {
            return result.map(|posted| posted.map(Position::from));
        }
        // Only this node can end its attempt, so a matching state comes from its own earlier settlement.
        let found = self.current_job(channel, job).await?;
        match (found.state, &settlement) {
            _ if found.attempt != attempt => Err(SUPERSEDED),
            (JobState::Waiting { .. }, AttemptResult::Retry { .. }) => Ok(None),
            (JobState::Done { reply }, AttemptResult::Reply(_))
            | (JobState::Failed { reply }, AttemptResult::Fail { .. }) => {
                self.position(channel, reply).await.map(Some)
            }
            _ => Err(SUPERSEDED),
        }
    }

    /// Like [`Node::settle`] with a reply, and applies a transaction in the same commit. If the state rejects the
    /// transaction, nothing is written and the attempt is still running.
    ///
    /// # Errors
    /// As for [`Node::settle`].
    pub async fn reply_with_state(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        attempt: u32,
        reply: &AgentReply,
        transaction: &Transaction,
    ) -> Result<Result<(), StateRejection>, JobError> {
        let (agent, extras) = self.reply_parts(channel, job).await?;
        let base = Reply {
            job: job.into_bytes(),
            attempt,
            id: accord_runtime::fresh_id().into_bytes(),
            agent: agent.as_str(),
            body: reply.body.as_str(),
        };
        let extras = Extras {
            data: reply.data.as_deref(),
            ..extras
        };
        let operation = ReplyWithState {
            reply: Extended { base, extras },
            transaction: transaction.clone(),
        };
        match self.execute(channel, &operation).await {
            Ok(result) => Ok(result.map(drop)),
            // An earlier call may have ended the job.
            Err(ExecuteError::Rejected(JobRejection::Superseded)) => {
                let found = self.current_job(channel, job).await?;
                let is_done = matches!(found.state, JobState::Done { .. });
                (is_done && found.attempt == attempt)
                    .then_some(Ok(()))
                    .ok_or(SUPERSEDED)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the agent's name and the thread for a job's reply. This node claimed the job, so stale reads
    /// find both.
    async fn reply_parts(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
    ) -> Result<(AgentName, Extras<'static>), JobError> {
        let known = self.job(channel, job, Consistency::Stale).await;
        let known = known.map_err(|_| WriteError::NoLeader)?;
        let Job { agent, seq, .. } = known.ok_or(NOT_FOUND)?;
        let command = self.stored_message(channel, seq).await;
        let command = command.map_err(|_| WriteError::NoLeader)?;
        let extras = Extras {
            thread: command.and_then(|command| command.thread()),
            ..Extras::default()
        };
        Ok((agent, extras))
    }

    /// Reports that the executor dropped a job of this channel. The job is offered again after a short delay.
    pub fn left(&self, channel: &Channel) {
        self.groups().timers.left(GroupId(channel.group));
    }

    /// Lists the jobs above `seq` `after` in order, optionally only those in the state `kind`. Ended jobs
    /// expire.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn jobs(
        &self,
        channel: &Arc<Channel>,
        kind: Option<JobKind>,
        consistency: Consistency,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Job>, ReadError> {
        let what = AgendaQuery::Jobs {
            kind: kind.map(Into::into),
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        match self.agenda(channel, consistency, what).await? {
            QueryResult::Jobs(page) => Ok(page),
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Returns a job, or `None` if it never existed or has expired.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn job(
        &self,
        channel: &Arc<Channel>,
        id: Uuid,
        consistency: Consistency,
    ) -> Result<Option<Job>, ReadError> {
        let what = AgendaQuery::Job {
            id: id.into_bytes(),
        };
        match self.agenda(channel, consistency, what).await? {
            QueryResult::Jobs(page) => Ok(page.items.into_iter().next()),
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Ends a job without a reply and notifies its executor. Cancelling it again succeeds.
    ///
    /// # Errors
    /// A [`CancelRejection`](channel::CancelRejection) or a [`WriteError`].
    pub async fn cancel_job(&self, channel: &Arc<Channel>, id: Uuid) -> ExecuteResult<Cancel> {
        let job = id.into_bytes();
        self.execute(channel, &Cancel { job }).await
    }

    /// Schedules a message. `draft.expected_head` is ignored. The job of an agent command is created on
    /// delivery.
    ///
    /// # Errors
    /// A [`ScheduleRejection`] or a [`WriteError`].
    pub async fn schedule(
        &self,
        channel: &Arc<Channel>,
        draft: Draft,
        deliver_at_ms: u64,
        needs_grant: bool,
    ) -> Result<ScheduledReceipt, ExecuteError<ScheduleRejection>> {
        let Extended { base: post, extras } = post::extended(&draft);
        let base = Schedule {
            post,
            due_ms: deliver_at_ms,
            fence: self.fence(),
            call: (draft.call.as_ref()).map(|it| Box::new(post::call(it, Fence::NONE))),
        };
        let extended = Extended { base, extras };
        let scheduled = if needs_grant && self.feature_level() >= GrantedSchedule::LEVEL {
            let granted = GrantedSchedule(extended.clone());
            self.execute(channel, &granted).await?
        } else if draft.extras.is_some() {
            self.execute(channel, &extended).await?
        } else {
            self.execute(channel, &extended.base).await?
        };
        let command = Command::ExtendedSchedule(extended);
        let id = Uuid::from_bytes(scheduled.id);
        if id != draft.id && !self.has_text_hash(channel, &command).await? {
            return Err(ExecuteError::Rejected(ScheduleRejection::KeyReused));
        }
        Ok(ScheduledReceipt {
            id,
            deliver_at_ms: scheduled.due_ms,
            repeated: scheduled.repeated && id != draft.id,
        })
    }

    /// Lists the scheduled messages after `after` in order of delivery. Also returns the cursor of the next
    /// page.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn scheduled(
        &self,
        channel: &Arc<Channel>,
        consistency: Consistency,
        after: Option<ScheduledCursor>,
        limit: usize,
    ) -> Result<(Vec<Scheduled>, Option<ScheduledCursor>), ReadError> {
        let what = AgendaQuery::Scheduled {
            after: after.map(|after| (after.deliver_at_ms, after.id.into_bytes())),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        match self.agenda(channel, consistency, what).await? {
            QueryResult::Scheduled(messages, next) => Ok((messages, next)),
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Returns a scheduled message, or `None` if it never existed, was cancelled or was delivered.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn scheduled_message(
        &self,
        channel: &Arc<Channel>,
        id: Uuid,
        consistency: Consistency,
    ) -> Result<Option<Scheduled>, ReadError> {
        let what = AgendaQuery::ScheduledOne {
            id: id.into_bytes(),
        };
        match self.agenda(channel, consistency, what).await? {
            QueryResult::Scheduled(messages, _) => Ok(messages.into_iter().next()),
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Reads a job's committed state, to learn whether an earlier request of this node changed it.
    async fn current_job(&self, channel: &Arc<Channel>, job: Uuid) -> Result<Job, JobError> {
        let found = self.job(channel, job, Consistency::Linearizable).await;
        found
            .map_err(|_| WriteError::OutcomeUnknown)?
            .ok_or(NOT_FOUND)
    }

    /// Executes an operation that posts a job's reply. Only a reply in a thread needs the extended form.
    async fn end_job<'a, O>(
        &self,
        group: &GroupHandle,
        base: O,
        extras: Extras<'a>,
    ) -> Result<Posted, JobError>
    where
        O: Operation<Output = Posted, Rejection = JobRejection> + Sync,
        Extended<'a, O>: Operation<Output = Posted, Rejection = JobRejection>,
    {
        match extras == Extras::default() {
            true => self.execute_in(group, &base).await,
            false => self.execute_in(group, &Extended { base, extras }).await,
        }
    }

    /// Reads a message that this node has applied. Returns `None` if it was trimmed.
    async fn stored_message(
        &self,
        channel: &Arc<Channel>,
        seq: u64,
    ) -> Result<Option<Message>, ReadError> {
        let range = Range::After {
            seq: seq.saturating_sub(1),
            limit: 1,
        };
        match self.messages(channel, range, Consistency::Stale).await {
            Err(ReadError::Trimmed { .. }) => Ok(None),
            page => Ok(page?
                .messages
                .into_iter()
                .find(|message| message.seq == seq)),
        }
    }

    /// Reads the position of a committed message.
    async fn position(&self, channel: &Arc<Channel>, seq: u64) -> Result<Position, JobError> {
        let message = self.stored_message(channel, seq).await;
        let message = message.ok().flatten().ok_or(WriteError::OutcomeUnknown)?;
        Ok(Position {
            stored: None,
            seq,
            timestamp_ms: message.timestamp_ms,
            id: Uuid::from_bytes(message.id),
            repeated: true,
        })
    }

    /// Returns the result that is stored for an idempotency key, if there is one.
    pub(super) async fn recall_key<O: Operation>(
        &self,
        channel: &Arc<Channel>,
        keyed: KeyedRequest,
    ) -> Result<Option<OpResult<O>>, ReadError> {
        match self
            .agenda(
                channel,
                Consistency::Linearizable,
                AgendaQuery::Recall { keyed },
            )
            .await?
        {
            QueryResult::Recalled(None) => Ok(None),
            QueryResult::Recalled(Some(Response::Applied(result))) => result
                .decode::<O>()
                .map(Some)
                .map_err(|_| ReadError::NoLeader),
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Reads the agenda from the local replica, or else from a remote one.
    pub(super) async fn agenda(
        &self,
        channel: &Arc<Channel>,
        consistency: Consistency,
        what: AgendaQuery,
    ) -> Result<QueryResult, ReadError> {
        reading::agenda(self.groups(), &self.group(channel), &what, consistency).await
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
