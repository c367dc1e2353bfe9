//! Defines, finds and deletes the agents of a server.

use std::ops::RangeInclusive;

use accord_raft::Consistency;
use accord_raft::JobsOf;
use accord_raft::machine::directory::SetAgent;
use accord_raft::machine::directory::SetAgentRejection;
use accord_raft::machine::directory::WORK_LEVEL;
use accord_raft::machine::directory::agents;
use accord_raft::machine::directory::agents::AGENTS_MAX;
use accord_raft::machine::directory::agents::AgentFields;
use accord_raft::machine::directory::agents::Definition;
use accord_raft::names::Username;
use axum::http::StatusCode;
use serde::Deserialize;

use super::app::App;
use crate::access::rights::Id;
use crate::access::rights::Scope;
use crate::agents::Defined;
use crate::config::agents as config;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const UNKNOWN_AGENT: Kind = Kind::new("unknown-agent", StatusCode::NOT_FOUND, "No such agent");
const UNKNOWN_PROVIDER: Kind = Kind::new(
    "unknown-provider",
    StatusCode::BAD_REQUEST,
    "No such provider",
);
const NAME_TAKEN: Kind = Kind::new(
    "agent-name-taken",
    StatusCode::CONFLICT,
    "The cluster has an agent of this name",
);
const TOO_MANY_AGENTS: Kind = Kind::new("too-many-agents", StatusCode::CONFLICT, "Too many agents");
/// These limits keep a server's definitions small enough to read for one message.
const SYSTEM_PROMPT_BYTES_MAX: usize = 16 << 10;
const CALLERS_MAX: usize = 256;
const BACKOFF_MAX_MS: RangeInclusive<u64> = 10..=accord_raft::RETRY_MS_MAX;

#[derive(Debug, Deserialize)]
pub struct AgentRequest {
    kind: String,
    reply: Option<String>,
    description: Option<String>,
    provider: Option<String>,
    system_prompt: Option<String>,
    state: Option<bool>,
    triggers: Option<Vec<String>>,
    callers: Option<Vec<String>>,
    calls_per_user_per_day: Option<u32>,
    attempts_max: Option<u32>,
    backoff_max_ms: Option<u64>,
    serial: Option<bool>,
    parts: Option<bool>,
    /// A definition cannot name an address or a secret, and its author must not believe that it has.
    url: Option<serde::de::IgnoredAny>,
    base_url: Option<serde::de::IgnoredAny>,
}

pub async fn require_level(app: &App) -> Result<(), Problem> {
    let checked = app.node.require_level(WORK_LEVEL).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Finds an agent that `scope` defines. It confirms an absence with a linearizable read.
pub async fn find<'a>(app: &'a App, scope: Scope, name: &str) -> Result<Defined<'a>, Problem> {
    let found = match scope {
        Scope::All => app.agents.configured(name),
        Scope::Server(server) | Scope::Channel(server, _) => {
            let read_failed = |error| Problem::of_read(error, Subject::Server);
            let mut found = app
                .agents
                .find_in(&app.node, server, name)
                .map_err(read_failed)?;
            if found.is_none() {
                let caught_up = app.node.catch_up_directory(Consistency::Linearizable).await;
                caught_up.map_err(read_failed)?;
                super::rules::require_scope(app, scope).await?;
                found = app
                    .agents
                    .find_in(&app.node, server, name)
                    .map_err(read_failed)?;
            }
            found.filter(|agent| agent.of_server.is_some())
        }
    };
    found.ok_or_else(unknown)
}

pub fn unknown() -> Problem {
    Problem::new(
        UNKNOWN_AGENT,
        "There is no such agent here. Define it with PUT, or check its scope: the agents of cluster.toml are under /api/agents, and others under their server.",
    )
}

pub async fn define<'a>(
    app: &'a App,
    server: Id,
    name: &str,
    request: AgentRequest,
) -> Result<Defined<'a>, Problem> {
    config::check_agent_name(name)
        .map_err(|reason| Problem::bad_request(format!("An agent's name {reason}.")))?;
    if app.agents.configured(name).is_some() {
        let detail = "cluster.toml has an agent of this name; nothing was written.";
        return Err(Problem::new(NAME_TAKEN, detail));
    }
    let definition = request.parse(app)?;
    set(app, server, name, Some(definition)).await?;
    find(app, Scope::Server(server), name).await
}

/// Deletes an agent and cancels its jobs. Deleting an unknown agent succeeds.
pub async fn delete(app: &App, server: Id, name: &str) -> Result<(), Problem> {
    config::check_agent_name(name).map_err(|_| unknown())?;
    let is_stored = app
        .node
        .server_agent(server, name)
        .is_ok_and(|it| it.is_some());
    let is_configured = app.agents.configured(name).is_some();
    if is_configured && !is_stored {
        return Err(unknown());
    }
    set(app, server, name, None).await?;
    if !is_configured {
        (app.node
            .cancel_jobs(Scope::Server(server), name, JobsOf::Agent))
        .await;
    }
    Ok(())
}

async fn set(
    app: &App,
    server: Id,
    name: &str,
    definition: Option<Definition>,
) -> Result<(), Problem> {
    let operation = SetAgent {
        server,
        name,
        definition,
    };
    let result = app.node.set_agent(&operation).await;
    result.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
}

impl AgentRequest {
    fn parse(self, app: &App) -> Result<Definition, Problem> {
        if self.url.is_some() || self.base_url.is_some() {
            return Err(Problem::bad_request(
                "Addresses and secrets come only from cluster.toml. Use a worker, or a \"provider\".",
            ));
        }
        let kind = match (self.kind.as_str(), self.provider) {
            ("worker", None) if self.system_prompt.is_none() => agents::Kind::Worker {
                has_state: self.state.unwrap_or(false),
            },
            ("worker", _) => {
                return Err(invalid(
                    "provider",
                    "and \"system_prompt\" apply only to a model",
                ));
            }
            ("model", None) => return Err(invalid("provider", "is missing")),
            ("model", _) if self.state == Some(true) => {
                return Err(invalid("state", "applies only to a worker"));
            }
            ("model", Some(provider)) if app.agents.provider(&provider).is_none() => {
                let detail = "The field \"provider\" must name an agent that has shared = true in cluster.toml.";
                return Err(Problem::new(UNKNOWN_PROVIDER, detail));
            }
            ("model", Some(provider)) => {
                let system_prompt = self.system_prompt.filter(|it| !it.trim().is_empty());
                if system_prompt
                    .as_ref()
                    .is_some_and(|it| it.len() > SYSTEM_PROMPT_BYTES_MAX)
                {
                    return Err(invalid(
                        "system_prompt",
                        &format!("must be at most {SYSTEM_PROMPT_BYTES_MAX} bytes"),
                    ));
                }
                agents::Kind::Model {
                    provider,
                    system_prompt,
                }
            }
            _ => return Err(invalid("kind", "must be \"worker\" or \"model\"")),
        };
        if let Some(description) = &self.description {
            config::check_description(description)
                .map_err(|reason| invalid("description", &reason))?;
        }
        if self
            .callers
            .as_ref()
            .is_some_and(|it| it.len() > CALLERS_MAX)
        {
            return Err(invalid(
                "callers",
                &format!("can name at most {CALLERS_MAX} users"),
            ));
        }
        for caller in self.callers.iter().flatten() {
            Username::parse_subject(caller.as_str())?;
        }
        let is_streamed =
            config::parse_reply(self.reply.as_deref()).map_err(|it| invalid("reply", it))?;
        let has_parts = self.parts.unwrap_or(false);
        if has_parts && !(is_streamed && matches!(kind, agents::Kind::Model { .. })) {
            return Err(invalid(
                "parts",
                "applies only to a model whose \"reply\" is \"stream\"",
            ));
        }
        Ok(Definition {
            kind,
            description: self.description,
            is_streamed,
            triggers: config::parse_triggers(self.triggers.as_deref())
                .map_err(|it| invalid("triggers", it))?,
            fields: AgentFields {
                attempts_max: within("attempts_max", self.attempts_max, config::ATTEMPTS)?,
                backoff_max_ms: within("backoff_max_ms", self.backoff_max_ms, BACKOFF_MAX_MS)?,
                is_serial: self.serial.unwrap_or(false),
                has_parts,
            },
            callers: self.callers,
            calls_per_user_per_day: self.calls_per_user_per_day,
        })
    }
}

/// Checks the range of an optional field.
pub fn within<T: Copy + PartialOrd + std::fmt::Display>(
    field: &str,
    value: Option<T>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, Problem> {
    if value.is_none_or(|it| range.contains(&it)) {
        return Ok(value);
    }
    let (least, most) = range.into_inner();
    Err(invalid(
        field,
        &format!("must be between {least} and {most}"),
    ))
}

fn invalid(field: &str, reason: &str) -> Problem {
    Problem::bad_request(format!("The field \"{field}\" {reason}."))
}

impl From<SetAgentRejection> for Problem {
    fn from(rejection: SetAgentRejection) -> Problem {
        match rejection {
            SetAgentRejection::NoSuchServer => Problem::unknown_server(),
            SetAgentRejection::TooManyAgents => Problem::new(
                TOO_MANY_AGENTS,
                format!("A server has at most {AGENTS_MAX} agents; nothing was written."),
            ),
        }
    }
}
