//! A configured agent, and the execution of one attempt.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ExecuteError;
use accord_raft::HeldJob;
use accord_raft::Job;
use accord_raft::Node;
use accord_raft::machine::channel::JobInput;
use accord_raft::machine::directory::STEPS_LEVEL;
use futures_util::FutureExt as _;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::Agents;
use super::builtin;
use super::builtin::Request;
use super::counters::AgentCounters;
use super::excerpt::Excerpt;
use super::http::Connection;
use super::openai::OpenAi;
use super::partial::Partial;
use super::question::AgentInput;
use super::request::Progress;
use super::retry::Failure;
use super::retry::FailureKind;
use super::state::{ProposedTransaction, SentState};
use super::steps;
use super::webhook::Webhook;
use crate::config::agents::AgentConfig;
use crate::config::agents::AgentKind;
use crate::config::secret::Secret;
use crate::config::secret::SecretError;

/// The timeout of the built-in agent, which waits only for the channel itself.
const BUILTIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The page size with which `/cancel` scans the jobs.
const JOBS_PAGE: usize = 1_000;
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// An agent with its configuration, secrets and counters.
pub struct Agent {
    pub config: AgentConfig,
    pub counters: AgentCounters,
    runner: Runner,
}

enum Runner {
    Builtin,
    OpenAi(Box<OpenAi>),
    Webhook(Box<Webhook>),
    /// Workers claim the jobs, so no node runs them.
    Worker,
}

/// The dependencies of an attempt.
pub struct AttemptContext<'a> {
    pub agents: &'a Agents,
    pub node: &'a Node,
    pub channel: &'a Arc<Channel>,
    /// The settings of the called agent, which may be a server's.
    pub config: &'a AgentConfig,
    pub held: Option<&'a HeldJob>,
    /// Whether the channel is a direct conversation of which the agent gets only the command.
    pub is_outsider: bool,
}

/// What an answer has besides its text.
#[derive(Debug, Default)]
pub struct Attachments {
    /// A JSON object on one line.
    pub data: Option<String>,
    pub transaction: Option<ProposedTransaction>,
    /// Whether the service keeps the job, and answers later under its lease.
    pub is_accepted: bool,
}

/// Identifies an attempt and its job.
#[derive(Clone, Copy, Debug)]
pub struct AttemptId {
    pub job: Uuid,
    /// The seq of the command.
    pub seq: u64,
    pub attempt: u32,
}

impl Agent {
    pub fn start(config: AgentConfig) -> Result<Agent, SecretError> {
        let runner = match &config.kind {
            AgentKind::Builtin => Runner::Builtin,
            AgentKind::Worker(_) => Runner::Worker,
            AgentKind::OpenAi(openai) => {
                let key = openai.api_key.as_ref().map(|key| key.read()).transpose()?;
                let plain = !openai.endpoint.tls && !openai.endpoint.is_loopback();
                if plain && key.is_some() {
                    tracing::warn!(agent = %config.name, "the agent's API key is sent without TLS");
                }
                Runner::OpenAi(Box::new(OpenAi::new(openai.clone(), key)))
            }
            AgentKind::Webhook(webhook) => {
                let secret = webhook.secret.read_signing()?;
                Runner::Webhook(Box::new(Webhook::new(webhook.clone(), secret)))
            }
        };
        Ok(Agent {
            config,
            counters: AgentCounters::default(),
            runner,
        })
    }

    pub(super) fn signing_secret(&self) -> Option<&Secret> {
        match &self.runner {
            Runner::Webhook(webhook) => Some(&webhook.secret),
            Runner::Builtin | Runner::Worker | Runner::OpenAi(_) => None,
        }
    }

    /// Opens a connection for the next attempt. Returns `None` for the built-in agent.
    pub async fn connect(&self, agents: &Agents) -> Result<Option<Connection>, Failure> {
        let Some((endpoint, timeouts)) = self.config.kind.endpoint() else {
            return Ok(None);
        };
        agents.client.connect(endpoint, timeouts).await.map(Some)
    }

    /// Returns the record of a webhook's request, which the claim of the first attempt stores.
    pub async fn first_input(
        &self,
        context: &AttemptContext<'_>,
        id: AttemptId,
    ) -> Result<Option<JobInput>, Failure> {
        let (Runner::Webhook(_), 1) = (&self.runner, id.attempt) else {
            return Ok(None);
        };
        let excerpt = Excerpt::read(context, id.seq, 0).await?;
        let first_seq = id
            .seq
            .saturating_sub(context.config.kind.context().messages_max as u64);
        Ok(Some(JobInput {
            pos: excerpt.pos,
            first_seq: first_seq.max(excerpt.oldest),
        }))
    }

    /// Runs one attempt with a timeout. A panic becomes an ordinary failure.
    pub async fn attempt(
        &self,
        context: &AttemptContext<'_>,
        id: AttemptId,
        link: Option<Connection>,
        partial: &Partial,
    ) -> Result<Attachments, Failure> {
        let timeout = (self.config.kind.endpoint()).map_or(BUILTIN_TIMEOUT, |(_, it)| it.total);
        let calling = self.call(context, id, link, partial);
        let caught = AssertUnwindSafe(calling).catch_unwind();
        match tokio::time::timeout(timeout, caught).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                // The panic hook has already logged the details.
                tracing::error!(agent = %self.config.name, job = %id.job, "an attempt panicked");
                Err(Failure::internal("an internal error occurred on this node"))
            }
            Err(_) => {
                let detail = format!("no complete response within {} ms", timeout.as_millis());
                Err(Failure::new(FailureKind::Timeout, detail))
            }
        }
    }

    async fn call(
        &self,
        context: &AttemptContext<'_>,
        id: AttemptId,
        link: Option<Connection>,
        partial: &Partial,
    ) -> Result<Attachments, Failure> {
        let (client, kind) = (&context.agents.client, &context.config.kind);
        let history_max = kind.context().messages_max;
        match (&self.runner, kind) {
            (Runner::OpenAi(openai), AgentKind::OpenAi(config)) => {
                // Some messages are filtered out, and the window must know the one before it.
                let question = || context.question(id, 2 * history_max);
                openai.call(config, client, link, question, partial).await?;
                Ok(Attachments::default())
            }
            (Runner::Webhook(webhook), _) => {
                let question = context.repeatable_question(id, history_max).await?;
                let state = match kind.has_state() {
                    true => Some(SentState::read(context, id).await?),
                    false => None,
                };
                let request = (&question, &context.progress(false).await?);
                let lease = context.held.map(|held| held.lease);
                webhook
                    .call(client, link, request, state, lease, partial)
                    .await
            }
            (Runner::OpenAi(_) | Runner::Worker, _) => {
                Err(Failure::internal("this node cannot run the agent"))
            }
            (Runner::Builtin, _) => {
                let question = context.question(id, 0).await?;
                let text = match Request::parse(&question.command.body, &self.config.name) {
                    Request::Help => context.help()?,
                    Request::Summary { messages } => {
                        let question = context.question(id, messages).await?;
                        summarize(context.agents, question, messages).await?
                    }
                    Request::Roll(dice) => builtin::roll(&question, &dice),
                    Request::Cancel => cancel(context, &question).await?,
                    Request::Usage(usage) => usage.to_owned(),
                };
                partial.push(&text);
                Ok(Attachments::default())
            }
        }
    }
}

impl AttemptContext<'_> {
    /// Reads what the job's earlier leases have left. A receiver that `reads_steps` needs no copy in the checkpoint.
    pub async fn progress(&self, reads_steps: bool) -> Result<Progress, Failure> {
        let Some(held) = self.held else {
            return Ok(Progress::default());
        };
        let (checkpoint, work) = (held.detail.checkpoint.clone(), &held.detail.work);
        let (question, input) = Box::pin(Excerpt::read_exchange(self, held)).await?;
        let (steps, memory) = Box::pin(steps::read(self.node, held)).await?;
        let mut checkpoint = checkpoint.and_then(|json| RawValue::from_string(json).ok());
        if !reads_steps && !steps.is_empty() {
            checkpoint = checkpoint.map(|it| steps::merge(&it, &steps).unwrap_or(it));
        }
        Ok(Progress {
            waits: work.waits,
            checkpoint,
            steps,
            _memory: memory,
            key: work.fields.key.clone(),
            question,
            input,
        })
    }

    fn help(&self) -> Result<String, Failure> {
        let all = self.agents.all_in(self.node, self.channel.server);
        let all =
            all.map_err(|_| Failure::internal("this node could not read the server's agents"))?;
        let configs = all.into_iter().map(|agent| agent.config.into_owned());
        Ok(builtin::help(
            &configs.filter(|it| it.triggers.command).collect::<Vec<_>>(),
        ))
    }

    async fn question(&self, id: AttemptId, history_max: usize) -> Result<AgentInput, Failure> {
        let mut question = self.input(id, history_max, None).await?;
        // Only webhooks get data, so it must not count against the context of other agents.
        question
            .history
            .iter_mut()
            .for_each(|line| line.data = None);
        Ok(question)
    }

    /// Reads an input that is the same in every attempt, as long as no text changes.
    async fn repeatable_question(
        &self,
        id: AttemptId,
        history_max: usize,
    ) -> Result<AgentInput, Failure> {
        let stored = self.node.job_input(self.channel, id.job, id.attempt).await;
        let stored = stored.map_err(|_| Failure::internal("this node could not read the job"))?;
        let last = stored.map(|first| first.pos.seq);
        let mut question = self.input(id, history_max, last).await?;
        // A job without a record began on an older node, which did not send the server.
        question.server = question.server.filter(|_| stored.is_some());
        if !self
            .held
            .is_some_and(|it| it.detail.work.fields.sends_revision)
        {
            question.command_revision = None;
        }
        Ok(question)
    }

    /// A serial agent also gets its replies up to the message `last`, or up to the newest.
    pub async fn input(
        &self,
        id: AttemptId,
        history_max: usize,
        last: Option<u64>,
    ) -> Result<AgentInput, Failure> {
        let history_max = if self.is_outsider { 0 } else { history_max };
        let mut excerpt = Excerpt::read(self, id.seq, history_max).await?;
        if self.config.kind.is_serial() && history_max > 0 {
            let (name, last) = (&self.config.name, last.unwrap_or(excerpt.pos.seq));
            excerpt
                .add_replies_by(self, name, last, history_max)
                .await?;
        }
        Ok(AgentInput {
            job: id.job,
            attempt: id.attempt,
            server: Some(Uuid::from_bytes(self.channel.server)),
            channel: Uuid::from_bytes(self.channel.id),
            agent: self.config.name.clone(),
            command: excerpt.command(self),
            command_revision: (self.node.feature_level() >= STEPS_LEVEL)
                .then(|| excerpt.command_revision()),
            history: excerpt.history(self),
        })
    }
}

/// Returns the `Idempotency-Key` header, which is the same for all attempts of a job.
pub fn idempotency_header(question: &AgentInput) -> (HeaderName, HeaderValue) {
    let value = HeaderValue::try_from(question.job.to_string()).expect("an id is visible ASCII");
    (IDEMPOTENCY_KEY, value)
}

/// Summarizes on a blocking thread, one summary at a time. A summary that times out still runs to completion,
/// and the next one starts only then.
async fn summarize(
    agents: &Agents,
    question: AgentInput,
    messages: usize,
) -> Result<String, Failure> {
    let failed = || Failure::internal("an internal error occurred on this node");
    let permit = Arc::clone(&agents.summaries).acquire_owned().await;
    let permit = permit.map_err(|_| failed())?;
    let summing = accord_raft::blocking(move || {
        let _permit = permit;
        builtin::summarize(question, messages)
    });
    summing.await.map_err(|_| failed())
}

/// Returns whether a message is a job's command, or its open question.
fn is_about(job: &Job, message: Uuid) -> bool {
    let question = job.work.as_ref().and_then(|work| work.question);
    job.id == message || question.is_some_and(|it| it.id == message.into_bytes())
}

/// Cancels the command that this one replies to, or else all earlier pending commands of the same user. Both
/// are idempotent, so an attempt can be repeated after a failover.
async fn cancel(context: &AttemptContext<'_>, question: &AgentInput) -> Result<String, Failure> {
    let unreadable = |_| Failure::internal("this node could not read the channel's jobs");
    let (node, channel) = (context.node, context.channel);
    let (user, before) = (&question.command.username, question.command.seq);
    // A reply to a streamed answer stands for one to its command.
    let mut target = question.command.reply_to;
    if let Some(id) = target {
        let replied = node
            .find_message(channel, id, before)
            .await
            .map_err(unreadable)?;
        let command = replied
            .filter(|it| it.agent.is_some())
            .and_then(|it| it.reply_to);
        target = command.map(Uuid::from_bytes).or(target);
    }
    let is_target = |job: &Job| match target {
        Some(id) => is_about(job, id) && (context.agents.is_open || job.username == *user),
        None => job.username == *user,
    };
    let mut jobs = Vec::new();
    let mut after = None;
    loop {
        let page = node.jobs(channel, None, Consistency::Stale, after, JOBS_PAGE);
        let page = page.await.map_err(unreadable)?;
        let waiting = page.items.into_iter();
        jobs.extend(
            waiting.filter(|job| !job.state.is_over() && job.seq < before && is_target(job)),
        );
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let mut ended = Vec::new();
    // Cancel the newest first, because cancelling an older job would start the next one.
    for job in jobs.into_iter().rev() {
        match node.cancel_job(channel, job.id).await {
            Ok(()) => ended.push(format!("/{} (message {})", job.agent, job.seq)),
            Err(ExecuteError::Rejected(_)) => {}
            Err(ExecuteError::Write(_)) => {
                return Err(Failure::internal("the command could not be cancelled"));
            }
        }
    }
    match ended.as_slice() {
        [] => Ok("You have no pending commands.".to_owned()),
        ended => Ok(format!("Cancelled: {}.", ended.join(", "))),
    }
}
