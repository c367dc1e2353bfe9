//! `/api/agents`: lists the agents configured on this node.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use super::json_of;
use crate::config::agents::BUILTIN_COMMANDS;
use crate::ops::app::App;

/// The public description of an agent. It omits the agent's address and secrets.
#[derive(Debug, Serialize)]
struct AgentView<'a> {
    name: &'a str,
    kind: &'static str,
    description: &'a str,
    /// The slash commands that call the agent.
    commands: Vec<String>,
}

pub async fn list(State(app): State<Arc<App>>) -> Response {
    let views: Vec<AgentView<'_>> = app
        .agents
        .all
        .iter()
        .map(|agent| {
            let own = format!("/{}", agent.config.name);
            let words = BUILTIN_COMMANDS.iter().filter(|_| agent.is_builtin());
            AgentView {
                name: &agent.config.name,
                kind: agent.config.kind.name(),
                description: &agent.config.description,
                commands: [own]
                    .into_iter()
                    .chain(words.map(|word| format!("/{word}")))
                    .collect(),
            }
        })
        .collect();
    json_of(&views)
}
