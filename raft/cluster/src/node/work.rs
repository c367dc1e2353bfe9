//! Claims jobs with a lease, and acts on them (docs/adr/0053).

use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel::Act;
use accord_machine::channel::ActFields;
use accord_machine::channel::ActRejection;
use accord_machine::channel::Action;
use accord_machine::channel::AgentMessage;
use accord_machine::channel::AnswerPlace;
use accord_machine::channel::ClaimLease;
use accord_machine::channel::JobDetail;
use accord_machine::channel::JobInput;
use accord_machine::channel::JobRejection;
use accord_machine::channel::LeaseHash;
use accord_machine::channel::Outcome;
use accord_machine::channel::Terms;
use accord_machine::channel::WAIT_MS_MAX;
use accord_machine::directory::STEPS_LEVEL;
use accord_machine::directory::WORK_LEVEL;
use accord_machine::directory::rules::Scope;
use accord_machine::reply_id;
use accord_machine::reply_id::Role;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use sha2::Digest as _;
use sha2::Sha256;
use tokio::time::Instant;
use uuid::Uuid;

use super::Node;
use crate::api::ActError;
use crate::api::AgentText;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteError;
use crate::api::HeldJob;
use crate::api::JobAction;
use crate::api::JobError;
use crate::api::JobTicket;
use crate::api::JobsOf;
use crate::api::Lease;
use crate::api::RETRY_MS_MAX;
use crate::api::ReadError;
use crate::api::Topic;
use crate::api::WriteError;
use crate::controllers::agenda::cancel;
use crate::controllers::agenda::dead_leases;
use crate::controllers::agenda::process;
use crate::groups::Groups;
use crate::groups::offers;
use crate::groups::timers::QueuedJob;
use crate::rpc::Request;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::QueryResult;
use crate::rpc::format::Bincode;

/// The timeout for taking a job from a peer. It is short, because this node's other workers wait meanwhile.
const TAKE_DEADLINE: Duration = Duration::from_secs(1);
const LEASE_LOST: ActError = ExecuteError::Rejected(ActRejection::LeaseLost);

/// Takes the next job from the receiver's queue. The response also has the receiver's time.
pub(crate) struct TakeJob;

impl Request for TakeJob {
    const KIND: u8 = 52;
    const LEVEL: u32 = WORK_LEVEL;
    type Body = Bincode<Topic, 64>;
    type Response = Bincode<Option<(QueuedJob, u64)>, 256>;
}

pub(super) fn serve_take(
    groups: &Arc<Groups>,
    _: NodeId,
    topic: Topic,
) -> Result<Option<(QueuedJob, u64)>, Rejection> {
    let job = groups.timers.take_job(topic);
    Ok(job.map(|job| (job, groups.ctx.clocks.now_ms())))
}

impl Node {
    /// Waits until a leader offers a job of `topic`, without taking it. Returns `false` at the deadline.
    pub async fn peek_job(&self, topic: Topic, deadline: Instant) -> bool {
        let groups = self.groups();
        let offer = offers::wait(self.ctx(), &groups.timers.offers, topic, deadline).await;
        offer.is_some()
    }

    /// Waits for a job that a leader has routed to the workers of `topic`. Returns `None` at the deadline. Unless the
    /// caller claims the job, its leader offers it again after a few seconds.
    pub async fn next_job(&self, topic: Topic, deadline: Instant) -> Option<JobTicket> {
        let groups = self.groups();
        loop {
            let offer = offers::wait(self.ctx(), &groups.timers.offers, topic, deadline).await?;
            let taken = match self.ctx().peer(offer.node) {
                Some(peer) => TakeJob::call(&peer, &topic, TAKE_DEADLINE).await.ok(),
                None => serve_take(groups, offer.node, topic).ok(),
            };
            drop(offer);
            let Some((job, due_ms)) = taken.flatten() else {
                continue;
            };
            let [server, channel, id] = [job.server, job.channel, job.id].map(Uuid::from_bytes);
            if let Ok(channel) = self.channel(server, channel).await {
                let ticket = JobTicket::new(&channel, id, job.seq, job.claims);
                return Some(JobTicket { due_ms, ..ticket });
            }
        }
    }

    /// Claims a job for a worker. The result includes the checkpoint.
    ///
    /// # Errors
    /// [`JobRejection::Superseded`] if the job has changed since it was offered. See also [`JobError`].
    pub async fn claim_for_worker(
        &self,
        ticket: &JobTicket,
        terms: Terms,
    ) -> Result<HeldJob, JobError> {
        self.claim_lease(ticket, terms, None, None).await
    }

    /// Claims a job that this node runs as the channel's leader, and stores its input.
    ///
    /// # Errors
    /// As for [`Node::claim_for_worker`].
    pub async fn claim_as_runner(
        &self,
        ticket: &JobTicket,
        terms: Terms,
        input: Option<JobInput>,
    ) -> Result<HeldJob, JobError> {
        let group = self.group(&ticket.channel);
        let replica = group.replica().await.map_err(|_| WriteError::NoLeader)?;
        let known_leader = process::known_leader(&group, &replica).await;
        let (node, term) = known_leader
            .filter(|(leader, _)| *leader == self.id())
            .ok_or(WriteError::NoLeader)?;
        self.claim_lease(ticket, terms, Some((term, node)), input)
            .await
    }

    /// Finds the job that a lease belongs to. A wrong lease therefore costs a read, and no write.
    ///
    /// # Errors
    /// [`ActRejection::LeaseLost`] if the job does not know the lease, or `NoLeader` if it cannot be read.
    pub async fn held_job(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        lease: Lease,
    ) -> Result<HeldJob, ActError> {
        let found = self.find_held(channel, job, lease, false).await;
        found.map_err(not_read)?.ok_or(LEASE_LOST)
    }

    /// Performs an action. Repeating it is safe.
    ///
    /// # Errors
    /// See [`ActError`].
    pub async fn act(&self, held: &HeldJob, action: JobAction<'_>) -> Result<Outcome, ActError> {
        self.act_with(held, action, ActFields::default()).await
    }

    /// Like [`Node::act`], with the fields that need feature level 12.
    ///
    /// # Errors
    /// See [`ActError`].
    pub async fn act_with(
        &self,
        held: &HeldJob,
        action: JobAction<'_>,
        mut fields: ActFields<'_>,
    ) -> Result<Outcome, ActError> {
        let (channel, detail, now_ms) = (&held.channel, &held.detail, self.now_ms());
        let message = |AgentText { text, data }, role| AgentMessage {
            id: reply_id::mint(
                now_ms,
                accord_runtime::random(),
                &channel.id,
                &detail.agent,
                role,
            ),
            agent: &detail.agent,
            body: text,
            data,
            thread: detail.work.thread,
        };
        let lease = self.lease_hash(channel, Uuid::from_bytes(detail.id), held.lease);
        let fingerprint = fingerprint(&lease, held.lease, action, &fields);
        fields.question = self.place_question(held, action).await?;
        if let JobAction::Fail { .. } = action {
            if !std::mem::take(&mut fields.steps).is_empty() {
                self.require_level(STEPS_LEVEL).await?;
            }
            fields.is_failed = self.feature_level() >= STEPS_LEVEL;
        }
        fields.replaces_stream = matches!(action, JobAction::Complete { text: Some(_), .. })
            && detail.work.terms.is_streamed
            && self.feature_level() >= STEPS_LEVEL;
        let act = |action| Act {
            job: detail.id,
            lease,
            fingerprint,
            now_ms,
            fields: Box::new(fields.clone()),
            is_runner: held.is_runner,
            action: Box::new(action),
        };
        let draft;
        let operation = act(match action {
            JobAction::Heartbeat {
                checkpoint,
                revision,
            } => Action::Heartbeat {
                checkpoint,
                revision,
            },
            JobAction::Append { index, text } => {
                if index == 0 && detail.work.terms.is_streamed && detail.work.answer.is_none() {
                    let mut open = act(Action::Open(message(AgentText::default(), Role::Answer)));
                    if open.fields.part.take().is_some() {
                        // An append that is refused for its level must leave no empty reply.
                        self.require_level(STEPS_LEVEL).await?;
                    }
                    self.execute(channel, &open).await?;
                }
                Action::Append { index, text }
            }
            JobAction::Wait {
                checkpoint,
                until_ms,
                for_ms,
                question,
            } => Action::Wait {
                checkpoint,
                until_ms: until_ms
                    .or(for_ms.map(|it| now_ms.saturating_add(it)))
                    .unwrap_or(u64::MAX)
                    .clamp(now_ms, now_ms + WAIT_MS_MAX),
                question: question.map(|question| message(question, Role::Question)),
            },
            JobAction::Complete {
                text,
                data,
                transaction,
                usage,
            } => {
                draft = match text.is_none() && !detail.work.terms.is_streamed {
                    true => self.draft(held).await?,
                    false => String::new(),
                };
                let (keeps_text, text) = (text.is_none(), text.unwrap_or(&draft));
                Action::Complete {
                    reply: message(AgentText { text, data }, Role::Answer),
                    keeps_text,
                    transaction: transaction.cloned(),
                    usage,
                }
            }
            JobAction::Release { checkpoint } => Action::Release { checkpoint },
            JobAction::Retry { after, reason } => {
                let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
                let until_ms = now_ms + after_ms.min(RETRY_MS_MAX);
                Action::Retry { until_ms, reason }
            }
            JobAction::Fail { notice, reason } => {
                let (text, data) = (notice, None);
                let notice = message(AgentText { text, data }, Role::Answer);
                Action::Fail { notice, reason }
            }
        });
        self.execute(channel, &operation).await
    }

    /// Returns the text that a job has appended, if its reply is not streamed.
    ///
    /// # Errors
    /// `NoLeader` if the job cannot be read.
    pub async fn draft(&self, held: &HeldJob) -> Result<String, WriteError> {
        let found = self.job_detail(
            &held.channel,
            held.lease.seq,
            true,
            Consistency::Linearizable,
        );
        let found = found.await.map_err(not_read)?;
        Ok(found.map(|detail| detail.draft).unwrap_or_default())
    }

    /// Returns the name and the value of each saved step.
    ///
    /// # Errors
    /// `NotFound` if the job has ended since its claim, or any error of a read.
    pub async fn job_steps(&self, held: &HeldJob) -> Result<Vec<(String, String)>, ReadError> {
        let what = AgendaQuery::Steps {
            seq: held.lease.seq,
        };
        let found = self.agenda(&held.channel, Consistency::Linearizable, what);
        match found.await? {
            QueryResult::Steps(steps) if steps.len() >= held.detail.work.fields.steps.count => {
                Ok(steps)
            }
            _ => Err(ReadError::NotFound),
        }
    }

    /// Cancels the unfinished jobs that have this name in a scope, after its ban or its agent's deletion. It waits for a
    /// few seconds at most, and misses the jobs of channels without a majority.
    pub async fn cancel_jobs(&self, scope: Scope, name: &str, of: JobsOf) {
        if self.feature_level() >= WORK_LEVEL {
            let name = name.to_owned();
            cancel::everywhere(self.groups(), cancel::Selection { scope, name, of }).await;
        }
    }

    /// Returns the number of jobs that wait on this node for a worker.
    pub fn unclaimed_jobs(&self) -> usize {
        self.groups().timers.unclaimed_jobs()
    }

    /// Returns the current end of the job's streamed reply, if the action asks a question.
    async fn place_question(
        &self,
        held: &HeldJob,
        action: JobAction<'_>,
    ) -> Result<Option<AnswerPlace>, WriteError> {
        let asks = matches!(action, JobAction::Wait { question, .. } if question.is_some());
        if !asks || self.feature_level() < STEPS_LEVEL {
            return Ok(None);
        }
        let (channel, work) = (&held.channel, &held.detail.work);
        let mut answer = work.answer;
        // The copy of the job may be older than its first append.
        if answer.is_none() && work.terms.is_streamed {
            let found = self.job_detail(channel, held.lease.seq, false, Consistency::Linearizable);
            let found = Box::pin(found).await.map_err(not_read)?;
            answer = found.and_then(|it| it.work.answer);
        }
        let Some(seq) = answer else {
            return Ok(Some(AnswerPlace::default()));
        };
        let page = self.read_stored(channel, seq, None, Consistency::Linearizable);
        let page = page.await.map_err(|_| WriteError::NoLeader)?;
        let place = page.messages.first().map(|answer| AnswerPlace {
            seq,
            offset: answer.body.encode_utf16().count(),
            parts: answer.parts().len(),
        });
        Ok(Some(place.unwrap_or_default()))
    }

    async fn claim_lease(
        &self,
        ticket: &JobTicket,
        terms: Terms,
        runner: Option<(u64, NodeId)>,
        input: Option<JobInput>,
    ) -> Result<HeldJob, JobError> {
        let (channel, job, lease) = (&ticket.channel, ticket.job, ticket.lease);
        let claim = ClaimLease {
            job: job.into_bytes(),
            claims: ticket.claims,
            lease: self.lease_hash(channel, job, lease),
            terms,
            fields: dead_leases::current(self.groups(), GroupId(channel.group)),
            now_ms: self.now_ms().max(ticket.due_ms),
            runner,
            input,
        };
        self.execute(channel, &claim).await?;
        let found = self.find_held(channel, job, lease, true).await;
        // A job that has ended since the claim has lost its checkpoint, so its holder would repeat finished steps.
        let found = found
            .map_err(|_| WriteError::OutcomeUnknown)?
            .filter(|held| held.detail.is_held && held.detail.work.claims == ticket.claims + 1);
        Ok(HeldJob {
            is_runner: runner.is_some(),
            ..found.ok_or(ExecuteError::Rejected(JobRejection::Superseded))?
        })
    }

    async fn find_held(
        &self,
        channel: &Arc<Channel>,
        job: Uuid,
        lease: Lease,
        has_texts: bool,
    ) -> Result<Option<HeldJob>, ReadError> {
        let hash = self.lease_hash(channel, job, lease);
        let is_known = |detail: &JobDetail| {
            #[cfg(feature = "planted-bugs")]
            if accord_machine::channel::planted::is_unfenced() && !has_texts {
                return true;
            }
            detail.work.knows(&hash)
        };
        for consistency in [Consistency::Stale, Consistency::Linearizable] {
            let found = self.job_detail(channel, lease.seq, has_texts, consistency);
            if let Some(detail) = found.await?.filter(is_known) {
                return Ok(Some(HeldJob {
                    channel: Arc::clone(channel),
                    lease,
                    detail,
                    is_runner: false,
                }));
            }
        }
        Ok(None)
    }

    async fn job_detail(
        &self,
        channel: &Arc<Channel>,
        seq: u64,
        has_texts: bool,
        consistency: Consistency,
    ) -> Result<Option<JobDetail>, ReadError> {
        let what = AgendaQuery::Detail { seq, has_texts };
        match self.agenda(channel, consistency, what).await? {
            QueryResult::Detail(detail) => Ok(detail.map(|it| *it)),
            _ => Err(ReadError::NoLeader),
        }
    }

    fn lease_hash(&self, channel: &Channel, job: Uuid, lease: Lease) -> LeaseHash {
        let era = self.era(channel).to_string();
        hash(&(era, job.as_bytes(), lease.seq, lease.secret))
    }
}

/// Hashes what the holder has asked for, without the times that this node adds. The secret keeps the stored result from
/// revealing a text.
fn fingerprint(
    lease_hash: &LeaseHash,
    lease: Lease,
    action: JobAction<'_>,
    fields: &ActFields<'_>,
) -> [u8; 16] {
    // Default fields take no bytes, so a released node computes the same hash.
    let key = (lease_hash, lease.secret, fields);
    match action {
        // These end no lease, so no result is stored for them.
        JobAction::Heartbeat { .. } | JobAction::Append { .. } => [0; 16],
        JobAction::Wait {
            checkpoint,
            until_ms,
            for_ms,
            question,
        } => match for_ms {
            None => hash(&(key, "wait", checkpoint, until_ms, question)),
            Some(for_ms) => hash(&(key, "wait for", checkpoint, for_ms, question)),
        },
        JobAction::Release { checkpoint } => hash(&(key, "release", checkpoint)),
        JobAction::Complete {
            text,
            data,
            transaction,
            usage,
        } => hash(&(key, "complete", text, data, transaction, usage)),
        // A late repeat may find that the job's attempts are used up.
        JobAction::Retry { reason, .. } | JobAction::Fail { reason, .. } => {
            hash(&(key, "fail", reason))
        }
    }
}

fn hash(value: &impl bincode::Encode) -> [u8; 16] {
    let hash: [u8; 32] = Sha256::digest(codec::encode(value)).into();
    *hash
        .first_chunk()
        .expect("a SHA-256 hash has at least 16 bytes")
}

fn not_read(error: ReadError) -> WriteError {
    match error {
        ReadError::NotFound => WriteError::Deleted,
        _ => WriteError::NoLeader,
    }
}
