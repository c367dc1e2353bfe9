//! The JSON that describes a job to a webhook or a worker. No I/O.

use accord_raft::Permit;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::question::AgentInput;
use super::question::Line;
use super::steps::Steps;
use super::window;
use crate::config::agents::ContextConfig;
use accord_common::command;

pub struct RequestBody<'a> {
    pub question: &'a AgentInput,
    pub limits: ContextConfig,
    pub state: Option<&'a RawValue>,
    pub progress: &'a Progress,
    pub claimed: Option<Claimed>,
}

/// The results of a job's earlier leases.
#[derive(Debug, Default)]
pub struct Progress {
    pub waits: u32,
    pub checkpoint: Option<Box<RawValue>>,
    pub steps: Steps,
    /// Covers the steps and their copies.
    pub(super) _memory: Option<Permit>,
    /// The key of the last wait.
    pub key: Option<String>,
    /// The question of the last wait.
    pub question: Option<Line>,
    /// The asker's reply to the last question.
    pub input: Option<Line>,
}

/// The fields that only the response to a claim has.
#[derive(Debug, Serialize)]
pub struct Claimed {
    pub lease: String,
    pub lease_ms: u64,
    pub expires_at: u64,
    pub reply: &'static str,
    pub message_bytes_max: usize,
    pub answer_bytes_max: u64,
}

#[derive(Debug, Serialize)]
struct Request<'a> {
    /// The job id. It is the same in all attempts. Without a state, it is also the `Idempotency-Key`.
    job: Uuid,
    /// Always 1 for a webhook, whose retries have the same body. The `Accord-Attempt` header has the real number.
    attempt: u32,
    agent: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<Uuid>,
    channel: Uuid,
    /// The text after the agent's name in the command, or all of it if an edit removed the name.
    text: &'a str,
    command: WireMessage<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command_revision: Option<u64>,
    /// The conversation, oldest first.
    history: Vec<WireMessage<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<&'a Steps>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    question: Option<WireMessage<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    input: Option<WireMessage<'a>>,
    #[serde(flatten)]
    claimed: Option<&'a Claimed>,
}

/// A message in the format of the REST API.
#[derive(Debug, Serialize)]
struct WireMessage<'a> {
    id: Uuid,
    timestamp: u64,
    username: &'a str,
    message: &'a str,
    seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    thread: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shortened: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    failed: bool,
}

impl RequestBody<'_> {
    pub fn encode(&self) -> Bytes {
        let (question, progress) = (self.question, self.progress);
        let body = question.command.body.as_str();
        let all: Vec<&Line> = question.history.iter().collect();
        let history = window::fitting(&all, question.command.tokens(), &self.limits);
        let request = Request {
            job: question.job,
            attempt: if self.claimed.is_some() {
                question.attempt
            } else {
                1
            },
            agent: &question.agent,
            server: question.server,
            channel: question.channel,
            text: command::parse_command(body).map_or(body, |command| command.rest),
            command: to_wire(&question.command),
            command_revision: question.command_revision,
            history: history.iter().map(to_wire).collect(),
            state: self.state,
            checkpoint: progress.checkpoint.as_deref(),
            steps: Some(&progress.steps).filter(|it| !it.is_empty()),
            key: progress.key.as_deref(),
            question: progress.question.as_ref().map(to_wire),
            input: progress.input.as_ref().map(to_wire),
            claimed: self.claimed.as_ref(),
        };
        serde_json::to_vec(&request)
            .expect("strings and numbers serialize to JSON")
            .into()
    }
}

fn to_wire(line: &Line) -> WireMessage<'_> {
    WireMessage {
        id: line.id,
        timestamp: line.timestamp_ms,
        username: &line.username,
        message: &line.body,
        seq: line.seq,
        reply_to: line.reply_to,
        agent: line.agent.as_deref(),
        data: line
            .data
            .as_deref()
            .and_then(|data| serde_json::from_str(data).ok()),
        thread: line.thread,
        shortened: line.is_shortened,
        failed: line.is_failed,
    }
}
