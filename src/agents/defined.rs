//! Finds an agent by its name, in the configuration or among those of a server.
//!
//! A configured agent hides a server's agent of the same name.

use std::borrow::Cow;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::Node;
use accord_raft::ReadError;
use accord_raft::Topic;
use accord_raft::Visibility;
use accord_raft::machine::channel::Terms;
use accord_raft::machine::directory::agents::Kind;
use accord_raft::machine::directory::agents::ServerAgent;
use sha2::Digest as _;
use sha2::Sha256;

use super::Agents;
use crate::config::agents::AgentConfig;
use crate::config::agents::AgentKind;

/// The start of the stored name of a direct conversation with an agent. The agent's name follows, after
/// a second slash if it is a server's.
const DIRECT_NAME_PREFIX: &str = "direct conversation with /";

/// An agent as it applies in one server.
#[derive(Clone, Debug)]
pub struct Defined<'a> {
    pub config: Cow<'a, AgentConfig>,
    /// The index of the configured agent that is this one, or provides its model.
    pub host: Option<usize>,
    /// The server and the stored definition, unless the agent is configured.
    pub of_server: Option<([u8; 16], ServerAgent)>,
}

impl Agents {
    pub fn configured(&self, name: &str) -> Option<Defined<'_>> {
        let index = self.configs.iter().position(|it| it.name == name)?;
        Some(self.configured_at(index))
    }

    pub fn all_configured(&self) -> impl Iterator<Item = Defined<'_>> {
        (0..self.configs.len()).map(|index| self.configured_at(index))
    }

    pub fn find_in(
        &self,
        node: &Node,
        server: [u8; 16],
        name: &str,
    ) -> Result<Option<Defined<'_>>, ReadError> {
        if let Some(configured) = self.configured(name) {
            return Ok(Some(configured));
        }
        let stored = node.server_agent(server, name)?;
        Ok(stored.map(|stored| self.of_server(server, stored)))
    }

    /// Lists the configured agents, and then those of the server.
    pub fn all_in(&self, node: &Node, server: [u8; 16]) -> Result<Vec<Defined<'_>>, ReadError> {
        let mut stored = node.server_agents(server)?;
        stored.retain(|it| self.configured(&it.name).is_none());
        let own = stored.into_iter().map(|it| self.of_server(server, it));
        Ok(self.all_configured().chain(own).collect())
    }

    /// Returns the index of the model that servers may use under this name.
    pub fn provider(&self, name: &str) -> Option<usize> {
        (self.configs.iter()).position(|it| it.name == name && it.is_shared)
    }

    fn configured_at(&self, index: usize) -> Defined<'_> {
        Defined {
            config: Cow::Borrowed(&self.configs[index]),
            host: Some(index),
            of_server: None,
        }
    }

    pub fn of_server(&self, server: [u8; 16], stored: ServerAgent) -> Defined<'_> {
        let (definition, fields) = (&stored.definition, stored.definition.fields);
        let host = match &definition.kind {
            Kind::Worker { .. } => None,
            Kind::Model { provider, .. } => self.provider(provider),
        };
        let mut config =
            host.map_or_else(AgentConfig::default_worker, |it| self.configs[it].clone());
        match (&mut config.kind, &definition.kind) {
            (AgentKind::Worker(worker), Kind::Worker { has_state }) => {
                (worker.has_state, worker.is_serial) = (*has_state, fields.is_serial);
            }
            (AgentKind::OpenAi(model), Kind::Model { system_prompt, .. }) => {
                model.system_prompt = system_prompt.clone().or(model.system_prompt.take());
                model.is_serial = fields.is_serial;
            }
            // This node lacks the provider, so the agent's attempts fail.
            _ => {}
        }
        config.name.clone_from(&stored.name);
        config.description = definition.description.clone().unwrap_or(config.description);
        (config.is_streamed, config.triggers) = (definition.is_streamed, definition.triggers);
        (config.is_shared, config.has_parts) = (false, fields.has_parts);
        let retry = &mut config.retry;
        retry.attempts_max = fields.attempts_max.unwrap_or(retry.attempts_max);
        retry.backoff_max =
            (fields.backoff_max_ms).map_or(retry.backoff_max, Duration::from_millis);
        Defined {
            config: Cow::Owned(config),
            host,
            of_server: Some((server, stored)),
        }
    }
}

impl Defined<'_> {
    /// Returns the value of `kind` in the API.
    pub fn kind_name(&self) -> &'static str {
        match self.of_server.as_ref().map(|(_, it)| &it.definition.kind) {
            Some(Kind::Model { .. }) => "model",
            Some(Kind::Worker { .. }) | None => self.config.kind.name(),
        }
    }

    /// Returns the queue from which workers claim the agent's jobs, unless nodes run them.
    pub fn topic(&self) -> Option<Topic> {
        let server = self
            .of_server
            .as_ref()
            .map_or([0; 16], |(server, _)| *server);
        let hash = Sha256::new_with_prefix("jobs").chain_update(server);
        let hash = hash.chain_update(&self.config.name).finalize();
        let topic = hash.first_chunk().copied().map(Topic);
        topic.filter(|_| self.kind_name() == "worker")
    }

    /// Returns the group of the first channel to which this agent can be a party.
    pub fn first_group(&self) -> u64 {
        self.of_server.as_ref().map_or(0, |(_, it)| it.first_group)
    }

    /// Returns the name to store for a direct conversation with this agent.
    pub fn direct_name(&self) -> String {
        let scope = if self.of_server.is_some() { "/" } else { "" };
        format!("{DIRECT_NAME_PREFIX}{scope}{}", self.config.name)
    }

    /// Returns whether a direct conversation was opened with this agent.
    pub fn is_party_to(&self, direct: &Channel) -> bool {
        direct.name == self.direct_name() && direct.group >= self.first_group()
    }

    /// Returns whether the channel is a direct conversation of others. An unknown channel counts as one.
    pub fn is_outsider_in(&self, node: &Node, channel: &Channel) -> bool {
        match node.visibility((channel.server, channel.id)) {
            Ok(Some(Visibility::Public | Visibility::Private)) => false,
            Ok(Some(Visibility::Direct)) => !self.is_party_to(channel),
            Ok(None) | Err(_) => true,
        }
    }

    pub fn terms(&self, message_bytes_max: usize) -> Terms {
        Terms {
            lease_ms: self.config.lease_ms,
            is_streamed: self.config.is_streamed,
            draft_bytes_max: u32::try_from(message_bytes_max).unwrap_or(u32::MAX),
            may_transact: self.config.kind.has_state() || self.kind_name() == "worker",
        }
    }
}

/// Returns the agent with which a direct conversation was opened. Any other channel can have such a name too.
pub fn party_of(direct: &Channel) -> Option<&str> {
    let rest = direct.name.strip_prefix(DIRECT_NAME_PREFIX)?;
    Some(rest.trim_start_matches('/'))
}
