//! `/api/agents` and `/api/servers/{server}/agents`: lists agents, and defines those of a server.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::machine::directory::agents::Definition;
use accord_raft::machine::directory::agents::Kind;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::extract::Json;
use super::json_of;
use crate::access::Caller;
use crate::access::listing::VisibleServers;
use crate::access::rights::Scope;
use crate::agents::Defined;
use crate::config::agents::AgentKind;
use crate::config::agents::BUILTIN_COMMANDS;
use crate::config::agents::reply_name;
use crate::config::agents::trigger_names;
use crate::config::rights::Right;
use crate::ops;
use crate::ops::agents::AgentRequest;
use crate::ops::app::App;
use crate::protocol::path::NameInPath;
use crate::protocol::path::ServerId;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The public description of an agent. It omits the agent's address and secrets.
#[derive(Debug, Serialize)]
struct AgentView<'a> {
    name: &'a str,
    kind: &'static str,
    description: &'a str,
    /// The slash commands that call the agent.
    commands: Vec<String>,
    scope: &'static str,
    reply: &'static str,
    triggers: Vec<&'static str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    parts: bool,
    #[serde(flatten)]
    definition: Option<DefinitionView<'a>>,
}

/// The fields that only a server's managers see.
#[derive(Debug, Serialize)]
struct DefinitionView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    system_prompt: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    callers: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    calls_per_user_per_day: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempts_max: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff_max_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    serial: bool,
}

/// A user who may read nothing gets an empty list.
pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    if caller.check(&app.access, Right::Read, Scope::All).is_err() {
        app.access.prepare_list(Consistency::Linearizable).await?;
    }
    let visible = caller.visible_servers(&app.access).await?;
    let reads_nothing = matches!(visible, VisibleServers::Only(servers) if servers.is_empty());
    let agents: Vec<_> = app
        .agents
        .all_configured()
        .filter(|_| !reads_nothing)
        .collect();
    Ok(json_of(&agents.iter().map(view).collect::<Vec<_>>()))
}

/// A user who may read none of the server's channels gets an empty list.
pub async fn list_in_server(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
) -> Result<Response, Problem> {
    let (id, scope) = (server.into_bytes(), Scope::Server(server.into_bytes()));
    if let Err(refusal) = caller.require(&app.access, Right::Read, scope).await {
        let visible = caller.visible_servers(&app.access).await?;
        if visible.include(&app.access, id) != Ok(true) {
            return match caller.reads_only_as_member(&app.access, id)? {
                true => Err(refusal.into()),
                false => Ok(json_of(&[(); 0])),
            };
        }
    }
    ops::rules::require_scope(&app, scope).await?;
    let agents = app.agents.all_in(&app.node, id);
    let agents = agents.map_err(|error| Problem::of_read(error, Subject::Server))?;
    Ok(json_of(&agents.iter().map(view).collect::<Vec<_>>()))
}

pub async fn show(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    NameInPath(name): NameInPath,
) -> Result<Response, Problem> {
    ops::agents::require_level(&app).await?;
    let agent = ops::agents::find(&app, scope, &name).await?;
    Ok(json_of(&full_view(&agent)))
}

pub async fn define(
    State(app): State<Arc<App>>,
    ServerId(server): ServerId,
    NameInPath(name): NameInPath,
    Json(request): Json<AgentRequest>,
) -> Result<Response, Problem> {
    let agent = ops::agents::define(&app, server.into_bytes(), &name, request).await?;
    Ok(json_of(&full_view(&agent)))
}

pub async fn delete(
    State(app): State<Arc<App>>,
    ServerId(server): ServerId,
    NameInPath(name): NameInPath,
) -> Result<StatusCode, Problem> {
    ops::agents::delete(&app, server.into_bytes(), &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn view<'a>(agent: &'a Defined<'_>) -> AgentView<'a> {
    let config = &*agent.config;
    let words = (BUILTIN_COMMANDS.into_iter()).filter(|_| config.kind == AgentKind::Builtin);
    let names = [config.name.as_str()].into_iter().chain(words);
    let commands = names.filter(|_| config.triggers.command);
    AgentView {
        name: &config.name,
        kind: agent.kind_name(),
        description: &config.description,
        commands: commands.map(|name| format!("/{name}")).collect(),
        scope: if agent.of_server.is_some() {
            "server"
        } else {
            "cluster"
        },
        reply: reply_name(config.is_streamed),
        triggers: trigger_names(config.triggers),
        shared: config.is_shared,
        parts: config.has_parts,
        definition: None,
    }
}

fn full_view<'a>(agent: &'a Defined<'_>) -> AgentView<'a> {
    let details = |definition: &'a Definition| {
        let (provider, system_prompt, state) = match &definition.kind {
            Kind::Worker { has_state } => (None, None, Some(*has_state)),
            Kind::Model {
                provider,
                system_prompt,
            } => (Some(provider.as_str()), system_prompt.as_deref(), None),
        };
        DefinitionView {
            provider,
            system_prompt,
            state,
            callers: definition.callers.as_deref(),
            calls_per_user_per_day: definition.calls_per_user_per_day,
            attempts_max: definition.fields.attempts_max,
            backoff_max_ms: definition.fields.backoff_max_ms,
            serial: definition.fields.is_serial,
        }
    };
    AgentView {
        definition: agent
            .of_server
            .as_ref()
            .map(|(_, it)| details(&it.definition)),
        ..view(agent)
    }
}
