//! A configured agent, and the execution of one attempt.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ExecuteError;
use accord_raft::Job;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::machine::Message;
use futures_util::FutureExt as _;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use uuid::Uuid;

use super::Agents;
use super::builtin;
use super::builtin::Request;
use super::command::find_agent;
use super::counters::AgentCounters;
use super::http::Connection;
use super::openai::OpenAi;
use super::partial::Partial;
use super::question::AgentInput;
use super::question::Line;
use super::retry::Failure;
use super::retry::FailureKind;
use super::webhook::Webhook;
use crate::config::agents::AgentConfig;
use crate::config::agents::AgentKind;
use crate::config::agents::CONTEXT_MESSAGES_MAX;
use crate::config::secret::SecretError;

/// The timeout of the built-in agent, which waits only for the channel itself.
const BUILTIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The page size with which `/cancel` scans the jobs.
const JOBS_PAGE: usize = 1_000;
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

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
}

/// The dependencies of an attempt.
pub struct AttemptContext<'a> {
    pub agents: &'a Agents,
    pub node: &'a Node,
    pub channel: &'a Arc<Channel>,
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
            AgentKind::OpenAi(openai) => {
                let key = openai.api_key.as_ref().map(|key| key.read()).transpose()?;
                let plain = !openai.endpoint.tls && !openai.endpoint.is_loopback();
                if plain && key.is_some() {
                    tracing::warn!(agent = %config.name, "the agent's API key is sent without TLS");
                }
                Runner::OpenAi(Box::new(OpenAi::new(openai.clone(), key)))
            }
            AgentKind::Webhook(webhook) => {
                let secret = webhook.secret.read()?;
                Runner::Webhook(Box::new(Webhook::new(webhook.clone(), secret)))
            }
        };
        Ok(Agent {
            config,
            counters: AgentCounters::default(),
            runner,
        })
    }

    /// Returns whether the agent runs inside the node.
    pub fn is_builtin(&self) -> bool {
        self.config.kind == AgentKind::Builtin
    }

    /// Returns how long a job waits for an unreachable agent.
    pub fn away_max(&self) -> Duration {
        match &self.config.kind {
            AgentKind::Builtin => Duration::ZERO,
            AgentKind::OpenAi(config) => config.timeouts.away,
            AgentKind::Webhook(config) => config.timeouts.away,
        }
    }

    /// Opens a connection for the next attempt. Returns `None` for the built-in agent.
    pub async fn connect(&self, agents: &Agents) -> Result<Option<Connection>, Failure> {
        let (endpoint, timeouts) = match &self.config.kind {
            AgentKind::Builtin => return Ok(None),
            AgentKind::OpenAi(config) => (&config.endpoint, &config.timeouts),
            AgentKind::Webhook(config) => (&config.endpoint, &config.timeouts),
        };
        agents.client.connect(endpoint, timeouts).await.map(Some)
    }

    /// Runs one attempt with a timeout. A panic becomes an ordinary failure.
    pub async fn attempt(
        &self,
        context: &AttemptContext<'_>,
        id: AttemptId,
        link: Option<Connection>,
        partial: &Partial,
    ) -> Result<(), Failure> {
        let (timeout, history_max) = match &self.config.kind {
            // The built-in agent loads history itself if the command needs it.
            AgentKind::Builtin => (BUILTIN_TIMEOUT, 0),
            AgentKind::OpenAi(config) => (
                config.timeouts.total,
                // Load extra messages, because some are filtered out of the conversation.
                (2 * config.context.messages_max).min(CONTEXT_MESSAGES_MAX),
            ),
            AgentKind::Webhook(config) => (config.timeouts.total, config.context.messages_max),
        };
        let calling = async {
            let question = self.question(context, id, history_max).await?;
            self.call(context, id, &question, link, partial).await
        };
        let caught = AssertUnwindSafe(calling).catch_unwind();
        match tokio::time::timeout(timeout, caught).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                // The panic hook has already logged the details.
                tracing::error!(agent = %self.config.name, job = %id.job, "an attempt panicked");
                Err(internal("an internal error occurred on this node"))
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
        question: &AgentInput,
        link: Option<Connection>,
        partial: &Partial,
    ) -> Result<(), Failure> {
        let client = &context.agents.client;
        match &self.runner {
            Runner::OpenAi(openai) => openai.call(client, link, question, partial).await,
            Runner::Webhook(webhook) => webhook.call(client, link, question, partial).await,
            Runner::Builtin => {
                let name = &self.config.name;
                let text = match Request::parse(&question.command.body, name) {
                    Request::Help => builtin::help(&context.agents.configs),
                    Request::Summary { messages } => {
                        let question = self.question(context, id, messages).await?;
                        summarize(context.agents, question, messages).await?
                    }
                    Request::Roll(dice) => builtin::roll(question, &dice),
                    Request::Cancel => cancel(context, question).await?,
                    Request::Usage(usage) => usage.to_owned(),
                };
                partial.push(&text);
                Ok(())
            }
        }
    }

    async fn question(
        &self,
        context: &AttemptContext<'_>,
        id: AttemptId,
        history_max: usize,
    ) -> Result<AgentInput, Failure> {
        // The range includes the command. This node is the leader, so it has applied the command.
        let range = Range::Before {
            seq: id.seq + 1,
            limit: history_max + 1,
        };
        let page = context
            .node
            .messages(context.channel, range, Consistency::Stale)
            .await
            .map_err(|_| internal("this node could not read the channel"))?;
        let configs = &context.agents.configs;
        let mut lines = page.messages.iter().map(|message| line(message, configs));
        let command = lines.next().filter(|line| line.seq == id.seq);
        let command = command.ok_or_else(|| internal("this node does not have the command"))?;
        let mut history: Vec<Line> = lines.collect();
        history.reverse();
        Ok(AgentInput {
            job: id.job,
            attempt: id.attempt,
            channel: Uuid::from_bytes(context.channel.id),
            agent: self.config.name.clone(),
            command,
            history,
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
    let failed = || internal("an internal error occurred on this node");
    let permit = Arc::clone(&agents.summaries).acquire_owned().await;
    let permit = permit.map_err(|_| failed())?;
    let summing = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        builtin::summarize(&question, messages)
    });
    summing.await.map_err(|_| failed())
}

/// Cancels the command that this one replies to, or else all earlier pending commands of the same user. Both
/// are idempotent, so an attempt can be repeated after a failover.
async fn cancel(context: &AttemptContext<'_>, question: &AgentInput) -> Result<String, Failure> {
    let unreadable = |_| internal("this node could not read the channel's jobs");
    let (node, channel) = (context.node, context.channel);
    let (user, before) = (&question.command.username, question.command.seq);
    let is_target = |job: &Job| match question.command.reply_to {
        Some(command) => job.id == command && (context.agents.is_open || job.username == *user),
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
                return Err(internal("the command could not be cancelled"));
            }
        }
    }
    match ended.as_slice() {
        [] => Ok("You have no pending commands.".to_owned()),
        ended => Ok(format!("Cancelled: {}.", ended.join(", "))),
    }
}

fn line(message: &Message, agents: &[AgentConfig]) -> Line {
    Line {
        id: Uuid::from_bytes(message.id),
        seq: message.seq,
        timestamp_ms: message.timestamp_ms,
        username: message.username.to_string(),
        body: message.body.to_string(),
        agent: message.agent.as_ref().map(ToString::to_string),
        reply_to: message.reply_to.map(Uuid::from_bytes),
        is_command: message.agent.is_none() && find_agent(agents, &message.body).is_some(),
    }
}

fn internal(detail: &str) -> Failure {
    Failure::new(FailureKind::Internal, detail)
}
