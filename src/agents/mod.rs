//! Runs the agents that reply to slash commands.
//!
//! ```text
//! message "/ask why?" ─▶ command: find agent ─▶ job, in the channel's replicated state (accord_raft)
//!                                             │ due, on the leader
//!                                             ▼
//!              executor: slot ─▶ connect ─▶ claim ─▶ runner: built-in, openai, webhook ─▶ settle
//!                                             │ streamed output
//!                                             ▼
//!                                   deltas to all nodes, unreplicated ─▶ rich sockets, event streams
//! ```
//!
//! A worker's job waits on the leader instead, until any node claims it for a worker (`claim.rs`). With
//! `reply = "stream"`, output is appended to a stored message, and there are no deltas.
//!
//! An external service may be called more than once for a job. The reply is posted to the channel only once,
//! because claims and settlements are fenced by job id and attempt number (docs/internals/agent-jobs.md).
//!
//! Invariants:
//! - No code in this module runs in a channel's own task.
//! - A hung agent call holds only one slot, one task and one connection.
//! - URLs come only from the configuration.
//! - Secrets never appear in any output.

mod away;
mod builtin;
mod chronology;
pub mod claim;
pub mod counters;
pub mod defined;
pub mod delta;
mod excerpt;
mod executor;
mod http;
pub mod openai;
pub mod partial;
mod question;
mod refusal;
mod request;
mod reserve;
pub mod retry;
mod runner;
mod slots;
mod sse;
mod state;
pub mod steps;
mod superseded;
pub mod webhook;
mod window;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;

use accord_common::command;
use accord_raft::machine::directory::agents::Call;
use tokio::sync::Semaphore;

pub use defined::Defined;
pub use executor::Executor;
pub use retry::Failure;
pub use retry::FailureKind;
pub use runner::Agent;

use crate::config::agents::AgentConfig;
use crate::config::secret::Secret;
use crate::config::secret::SecretError;
use http::Client;

/// The calls of agents with a daily limit that this node has accepted, and whose counts it has not applied yet.
pub type UncountedCalls = Arc<Mutex<BTreeSet<Call>>>;

/// An error that prevents an agent from starting.
#[derive(Debug, thiserror::Error)]
#[error("agent \"{agent}\": {source}")]
pub struct AgentError {
    agent: String,
    source: SecretError,
}

/// The agents configured on this node.
pub struct Agents {
    /// The agents, in configuration order.
    pub all: Vec<Agent>,
    configs: Vec<AgentConfig>,
    client: Client,
    /// Whether any client may post under any username. If so, `/cancel` does not check the command's author.
    is_open: bool,
    /// Allows one summary at a time. Summaries are CPU-bound, so this limits them to one core.
    summaries: Arc<Semaphore>,
}

impl Agents {
    /// Creates the agents and reads their secrets.
    ///
    /// # Errors
    /// Fails if a secret is missing or invalid.
    pub fn start(configs: Vec<AgentConfig>, is_open: bool) -> Result<Arc<Agents>, AgentError> {
        let all = configs.iter().map(|config| {
            Agent::start(config.clone()).map_err(|source| AgentError {
                agent: config.name.clone(),
                source,
            })
        });
        Ok(Arc::new(Agents {
            all: all.collect::<Result<_, _>>()?,
            configs,
            client: Client::new(),
            is_open,
            summaries: Arc::new(Semaphore::new(1)),
        }))
    }

    /// Returns the name of the agent that a slash command would call. No agent may have that name.
    pub fn name_in(&self, body: &str) -> Option<String> {
        match command::find_agent(&self.configs, body) {
            Some(agent) => Some(agent.name.clone()),
            None => {
                let word = command::parse_command(body)?.word;
                (word.len() <= crate::config::agents::NAME_CHARS_MAX)
                    .then(|| word.to_ascii_lowercase())
            }
        }
    }

    /// Returns each webhook's name and signing secret.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, &Secret)> {
        let all = self.all.iter();
        all.filter_map(|it| Some((it.config.name.as_str(), it.signing_secret()?)))
    }

    /// Returns the counters of a configured agent.
    pub fn counters(&self, name: &str) -> Option<&counters::AgentCounters> {
        Some(&self.all[self.configured(name)?.host?].counters)
    }

    /// Returns a hint for the author of an unknown command.
    pub fn hint(&self, body: &str) -> Option<String> {
        command::hint(&self.configs, body)
    }
}
