//! Hands jobs to workers: waits for a job, claims it, and reads its request.

use std::time::Duration;

use accord_raft::ActError;
use accord_raft::HeldJob;
use accord_raft::JobAction;
use accord_raft::JobTicket;
use accord_raft::Node;
use accord_raft::Permit;
use accord_raft::ReadError;
use accord_raft::machine::channel::ActFields;
use accord_raft::machine::channel::Outcome;
use accord_raft::machine::channel::STREAM_BYTES_MAX;
use accord_raft::machine::channel::Terms;
use bytes::Bytes;

use super::Agents;
use super::Defined;
use super::question::failure_notice;
use super::request::Claimed;
use super::request::RequestBody;
use super::retry::Failure;
use super::retry::RetryDecision;
use super::runner::AttemptContext;
use super::runner::AttemptId;
use super::state::SentState;
use crate::agents::retry;
use crate::config::agents::AgentConfig;

/// The number of releases up to which a request that cannot be read costs its job no attempt.
const UNREAD_RELEASES_MAX: u32 = 64;

/// The program that claims a job.
#[derive(Clone, Copy, Debug)]
pub struct Worker {
    pub lease_ms: Option<u64>,
    /// Whether it may read the direct conversations of others.
    pub may_impersonate: bool,
    /// Whether it reads `steps`, and needs no copy of them in the checkpoint.
    pub reads_steps: bool,
}

/// The response to a claim, and the memory of the state in it.
pub type Assignment = (Bytes, Option<Permit>);

impl Agents {
    /// Claims a job. Returns `None` if the job has changed meanwhile or cannot run, and the worker should wait on.
    pub async fn assign(
        &self,
        node: &Node,
        agent: &Defined<'_>,
        ticket: &JobTicket,
        worker: Worker,
        message_bytes_max: usize,
    ) -> Option<Assignment> {
        let is_outsider = !worker.may_impersonate && agent.is_outsider_in(node, &ticket.channel);
        let usual = agent.terms(message_bytes_max);
        let terms = Terms {
            lease_ms: worker.lease_ms.unwrap_or(usual.lease_ms),
            may_transact: !is_outsider,
            ..usual
        };
        // The deadline in the log is not earlier than this.
        let expires_ms = node.now_ms() + terms.lease_ms;
        let held = node.claim_for_worker(ticket, terms).await.ok()?;
        if is_silenced(node, &held).ok()? {
            let _ = node.cancel_job(&held.channel, ticket.job).await;
            return None;
        }
        if let Some(host) = agent.host {
            self.all[host].counters.attempts.one();
        }
        let context = AttemptContext {
            agents: self,
            node,
            channel: &held.channel,
            config: &agent.config,
            held: Some(&held),
            is_outsider,
        };
        let id = AttemptId {
            job: ticket.job,
            seq: ticket.lease.seq(),
            attempt: held.detail.attempt,
        };
        match Box::pin(read_request(&context, id, &held, worker, expires_ms)).await {
            Ok(assignment) => Some(assignment),
            Err(failure) => {
                let may_release =
                    failure.is_transient && held.detail.work.fields.releases < UNREAD_RELEASES_MAX;
                let release = JobAction::Release { checkpoint: None };
                if !may_release || Box::pin(node.act(&held, release)).await.is_err() {
                    // If this fails too, the lease expires.
                    let failing =
                        self.fail(node, &held, &failure, Duration::ZERO, ActFields::default());
                    let _ = Box::pin(failing).await;
                }
                None
            }
        }
    }

    /// Ends the attempt of a lease's holder, and the job too if no retry follows.
    ///
    /// # Errors
    /// See [`Node::act`].
    pub async fn fail(
        &self,
        node: &Node,
        held: &HeldJob,
        failure: &Failure,
        delay_min: Duration,
        fields: ActFields<'_>,
    ) -> Result<Outcome, ActError> {
        let (job, reason) = (&held.detail, &failure.full_message());
        let agent = self
            .find_in(node, held.channel.server, &job.agent)
            .ok()
            .flatten();
        let mut policy =
            agent.map_or_else(|| AgentConfig::default_worker().retry, |it| it.config.retry);
        policy.attempts_max = job.attempts_max;
        let random = uuid::Uuid::now_v7().as_u64_pair().1;
        let notice = &failure_notice(job.attempt, failure);
        let action = match retry::decide(&policy, job.attempt, failure, random) {
            RetryDecision::RetryAfter(after) => JobAction::Retry {
                after: after.max(delay_min),
                reason,
            },
            RetryDecision::GiveUp => JobAction::Fail { notice, reason },
        };
        node.act_with(held, action, fields).await
    }
}

/// The shortest wait of a claim. It covers the time that the other nodes take to offer their jobs.
pub const CLAIM_WAIT_MIN: Duration = Duration::from_millis(200);

/// Returns whether a ban should have cancelled the job: one of its agent, or of an asker whose job has waited.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_silenced(node: &Node, held: &HeldJob) -> Result<bool, ReadError> {
    let (job, is_banned) = (&held.detail, |name| node.is_banned(name, &held.channel));
    Ok(is_banned(&job.agent)? || job.work.waits > 0 && is_banned(&job.username)?)
}

async fn read_request(
    context: &AttemptContext<'_>,
    id: AttemptId,
    held: &HeldJob,
    worker: Worker,
    expires_at: u64,
) -> Result<Assignment, Failure> {
    let limits = context.config.kind.context();
    let question = context.input(id, limits.messages_max, None).await?;
    let state = match context.config.kind.has_state() && !context.is_outsider {
        true => Some(SentState::read(context, id).await?),
        false => None,
    };
    let terms = held.detail.work.terms;
    let body = RequestBody {
        question: &question,
        limits,
        state: state.as_ref().map(|it| &*it.json),
        progress: &context.progress(worker.reads_steps).await?,
        claimed: Some(Claimed {
            lease: held.lease.expose(),
            lease_ms: terms.lease_ms,
            expires_at,
            reply: crate::config::agents::reply_name(terms.is_streamed),
            // A draft becomes one message.
            message_bytes_max: terms.draft_bytes_max as usize,
            answer_bytes_max: match terms.is_streamed {
                true => STREAM_BYTES_MAX,
                false => terms.draft_bytes_max.into(),
            },
        }),
    };
    Ok((body.encode(), state.map(|it| it.memory)))
}
