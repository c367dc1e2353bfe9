//! Parses and validates the `[[agent]]` sections of `cluster.toml`.
//!
//! Errors name the agent and the key. A key that does not apply to the agent's kind is an error, because the
//! operator expected it to have an effect.
//!
//! All nodes should have the same agents, but they do not compare them, so a model or API key can change in a
//! rolling restart. A mismatch has a limited effect: a leader that does not know a job's agent leaves the job
//! for its next attempt, as if the agent had not responded (docs/adr/0020).

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use accord_raft::machine::channel::LEASE_MS_MAX;
use accord_raft::machine::directory::agents::Triggers;
use hyper::http::HeaderName;
use hyper::http::header;
use serde::Deserialize;

use super::endpoint::Endpoint;
use super::error::ConfigError;
use super::error::invalid;
use super::error::within;
use super::secret::SecretSource;

/// The commands of the built-in agent. These names are reserved.
pub const BUILTIN_COMMANDS: [&str; 4] = ["help", "summary", "roll", "cancel"];
/// The maximum number of agents. Each agent has its own metric series.
const AGENTS_MAX: usize = 32;
/// The maximum length of an agent's name, which is also the username of its replies.
pub const NAME_CHARS_MAX: usize = 32;
const DESCRIPTION_CHARS_MAX: usize = 200;
const SYSTEM_PROMPT_BYTES_MAX: usize = 64 << 10;
const MODEL_CHARS_MAX: usize = 200;
/// The maximum number of context messages sent to an agent with a command.
pub const CONTEXT_MESSAGES_MAX: usize = 200;
/// The allowed lengths of a lease.
pub const LEASE_MS: RangeInclusive<u64> = 100..=LEASE_MS_MAX;
/// The valid values of `attempts_max`.
pub const ATTEMPTS: RangeInclusive<u32> = 1..=100;
/// The default lengths of a lease. A worker's library sends heartbeats, but a webhook's service may send none.
const WORKER_LEASE_MS: u64 = 30_000;
const WEBHOOK_LEASE_MS: u64 = 300_000;
const AWAY_MS_MAX: u64 = 86_400_000;

/// An unvalidated `[[agent]]` section.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentSection {
    pub name: String,
    pub kind: String,
    pub description: Option<String>,
    pub base_url: Option<String>,
    pub url: Option<String>,
    pub proxy: Option<String>,
    pub model: Option<String>,
    pub api_key_env: Option<String>,
    pub api_key_file: Option<PathBuf>,
    pub api_key_header: Option<String>,
    pub secret_env: Option<String>,
    pub secret_file: Option<PathBuf>,
    pub system_prompt: Option<String>,
    pub system_role: Option<bool>,
    pub stream: Option<bool>,
    pub reply_tokens_max: Option<u32>,
    pub context_messages: Option<usize>,
    pub context_tokens_max: Option<usize>,
    pub timeout_ms: Option<u64>,
    pub connect_timeout_ms: Option<u64>,
    pub away_timeout_ms: Option<u64>,
    pub first_byte_timeout_ms: Option<u64>,
    pub idle_timeout_ms: Option<u64>,
    pub attempts_max: Option<u32>,
    pub backoff_ms: Option<u64>,
    pub backoff_max_ms: Option<u64>,
    pub concurrency: Option<usize>,
    pub state: Option<bool>,
    pub serial: Option<bool>,
    pub reply: Option<String>,
    pub parts: Option<bool>,
    pub triggers: Option<Vec<String>>,
    pub shared: Option<bool>,
    pub lease_ms: Option<u64>,
}

/// The validated configuration of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentConfig {
    /// Lower-case letters, digits, hyphens and underscores, starting with a letter.
    pub name: String,
    pub description: String,
    pub kind: AgentKind,
    pub retry: RetryPolicy,
    /// The maximum number of concurrent attempts for this agent on one node.
    pub concurrency: usize,
    /// Whether the reply is a streamed message.
    pub is_streamed: bool,
    /// Whether a model's or webhook's reasoning, tool calls and sources become parts of the reply.
    pub has_parts: bool,
    pub triggers: Triggers,
    /// Whether the agents of servers may use this one's model.
    pub is_shared: bool,
    pub lease_ms: u64,
}

impl AgentConfig {
    /// Returns the settings of a server's worker agent.
    pub fn default_worker() -> AgentConfig {
        let section = AgentSection {
            name: "worker".to_owned(),
            kind: "worker".to_owned(),
            ..AgentSection::default()
        };
        check(section).expect("the defaults are valid")
    }
}

/// The attempt limit and exponential backoff of an agent's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    pub attempts_max: u32,
    /// The delay after the first attempt. It doubles after each further attempt.
    pub backoff: Duration,
    pub backoff_max: Duration,
}

/// The agent's kind, with the settings specific to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentKind {
    Builtin,
    OpenAi(OpenAiConfig),
    Webhook(WebhookConfig),
    Worker(WorkerConfig),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// Whether a claim has the channel's state.
    pub has_state: bool,
    pub is_serial: bool,
    pub context: ContextConfig,
    /// The time that a due job waits for a claim. Zero means no limit.
    pub away: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenAiConfig {
    /// The full URL, including `chat/completions`.
    pub endpoint: Endpoint,
    pub model: String,
    pub api_key: Option<SecretSource>,
    /// The header that carries the bare API key. `None` sends `Authorization: Bearer`.
    pub api_key_header: Option<HeaderName>,
    pub system_prompt: Option<String>,
    /// Whether the system prompt is sent as a separate message with the `system` role.
    pub system_role: bool,
    /// Whether to request a streamed response.
    pub stream: bool,
    /// Whether a channel's commands run one at a time, in order.
    pub is_serial: bool,
    pub reply_tokens_max: Option<u32>,
    pub context: ContextConfig,
    pub timeouts: Timeouts,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookConfig {
    pub endpoint: Endpoint,
    pub secret: SecretSource,
    /// Whether a request has the channel's state, and a reply may have a transaction.
    pub has_state: bool,
    /// Whether a channel's commands run one at a time, in order.
    pub is_serial: bool,
    pub context: ContextConfig,
    pub timeouts: Timeouts,
}

/// Limits on the channel history sent to an agent with a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContextConfig {
    pub messages_max: usize,
    /// The limit on the estimated number of model tokens.
    pub tokens_max: usize,
}

/// The timeouts of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The timeout of the whole attempt.
    pub total: Duration,
    /// The timeout for connecting, including the TLS handshake.
    pub connect: Duration,
    /// The time that a due job waits for an unreachable agent. Waiting uses no attempts.
    pub away: Duration,
    /// The maximum time from the request to the first text of the response.
    pub first_byte: Duration,
    /// The maximum time between two chunks of the response.
    pub idle: Duration,
}

impl AgentKind {
    /// Returns the value of `kind` in the configuration and the API.
    pub fn name(&self) -> &'static str {
        match self {
            AgentKind::Builtin => "builtin",
            AgentKind::OpenAi(_) => "openai",
            AgentKind::Webhook(_) => "webhook",
            AgentKind::Worker(_) => "worker",
        }
    }

    pub fn is_serial(&self) -> bool {
        match self {
            AgentKind::Builtin => false,
            AgentKind::OpenAi(config) => config.is_serial,
            AgentKind::Webhook(config) => config.is_serial,
            AgentKind::Worker(config) => config.is_serial,
        }
    }

    /// Whether the agent gets the channel's state.
    pub fn has_state(&self) -> bool {
        match self {
            AgentKind::Builtin | AgentKind::OpenAi(_) => false,
            AgentKind::Webhook(config) => config.has_state,
            AgentKind::Worker(config) => config.has_state,
        }
    }

    pub fn context(&self) -> ContextConfig {
        match self {
            AgentKind::Builtin => ContextConfig {
                messages_max: 0,
                tokens_max: 0,
            },
            AgentKind::OpenAi(config) => config.context,
            AgentKind::Webhook(config) => config.context,
            AgentKind::Worker(config) => config.context,
        }
    }

    /// Returns how long a job waits for an agent that is unreachable, or claims nothing.
    pub fn away_max(&self) -> Duration {
        match self {
            AgentKind::Builtin => Duration::ZERO,
            AgentKind::OpenAi(config) => config.timeouts.away,
            AgentKind::Webhook(config) => config.timeouts.away,
            AgentKind::Worker(config) => config.away,
        }
    }

    /// Returns the address that nodes call, if there is one.
    pub fn endpoint(&self) -> Option<(&Endpoint, &Timeouts)> {
        match self {
            AgentKind::Builtin | AgentKind::Worker(_) => None,
            AgentKind::OpenAi(config) => Some((&config.endpoint, &config.timeouts)),
            AgentKind::Webhook(config) => Some((&config.endpoint, &config.timeouts)),
        }
    }

    /// Whether the agent runs outside the node.
    pub fn is_external(&self) -> bool {
        match self {
            AgentKind::Builtin => false,
            AgentKind::OpenAi(_) | AgentKind::Webhook(_) | AgentKind::Worker(_) => true,
        }
    }
}

/// Validates each section, and checks that names are unique and at most one agent is built in.
pub fn check_agents(sections: Vec<AgentSection>) -> Result<Vec<AgentConfig>, ConfigError> {
    if sections.len() > AGENTS_MAX {
        let reason = format!("may appear at most {AGENTS_MAX} times");
        return Err(invalid("agent", reason));
    }
    let mut agents: Vec<AgentConfig> = Vec::with_capacity(sections.len());
    for section in sections {
        let agent = check(section)?;
        if agents.iter().any(|other| other.name == agent.name) {
            return Err(invalid(
                "agent",
                format!("has name \"{}\" twice", agent.name),
            ));
        }
        let builtin = |agent: &AgentConfig| agent.kind == AgentKind::Builtin;
        if builtin(&agent) && agents.iter().any(builtin) {
            return Err(invalid("agent", "may have kind \"builtin\" only once"));
        }
        agents.push(agent);
    }
    Ok(agents)
}

fn check(section: AgentSection) -> Result<AgentConfig, ConfigError> {
    check_agent_name(&section.name).map_err(|reason| invalid("agent.name", reason))?;
    let label = format!("agent \"{}\"", section.name);
    let keys = KeyValidator(&label);
    let kind = match section.kind.as_str() {
        "builtin" => {
            keys.reject_keys(
                &section,
                "builtin",
                &[
                    OPENAI_KEYS,
                    WEBHOOK_KEYS,
                    LEASE_KEYS,
                    HTTP_KEYS,
                    EXTERNAL_KEYS,
                ],
            )?;
            AgentKind::Builtin
        }
        "openai" => {
            keys.reject_keys(&section, "openai", &[WEBHOOK_KEYS, LEASE_KEYS])?;
            AgentKind::OpenAi(openai(&keys, &section)?)
        }
        "webhook" => {
            keys.reject_keys(&section, "webhook", &[OPENAI_KEYS])?;
            AgentKind::Webhook(webhook(&keys, &section)?)
        }
        "worker" => {
            let concurrency: &[KeyGiven] = &[("concurrency", |s| s.concurrency.is_some())];
            keys.reject_keys(
                &section,
                "worker",
                &[OPENAI_KEYS, WEBHOOK_KEYS, HTTP_KEYS, concurrency],
            )?;
            AgentKind::Worker(worker(&keys, &section)?)
        }
        _ => {
            let reason = "must be \"builtin\", \"openai\", \"webhook\" or \"worker\"";
            return Err(keys.invalid("kind", reason));
        }
    };
    let description = section.description.clone().unwrap_or_else(|| match kind {
        AgentKind::Builtin => "Built in: works without any network.".to_owned(),
        AgentKind::OpenAi(ref openai) => format!("Asks the model {}.", openai.model),
        AgentKind::Webhook(_) => "Calls a webhook.".to_owned(),
        AgentKind::Worker(_) => "Runs on a worker.".to_owned(),
    });
    check_description(&description).map_err(|reason| keys.invalid("description", reason))?;
    let lease_ms = match kind {
        AgentKind::Webhook(_) => WEBHOOK_LEASE_MS,
        _ => WORKER_LEASE_MS,
    };
    let is_streamed =
        parse_reply(section.reply.as_deref()).map_err(|it| keys.invalid("reply", it))?;
    let has_parts = section.parts.unwrap_or(false);
    if has_parts && !is_streamed {
        return Err(keys.invalid("parts", "needs reply = \"stream\""));
    }
    Ok(AgentConfig {
        is_streamed,
        has_parts,
        triggers: parse_triggers(section.triggers.as_deref())
            .map_err(|it| keys.invalid("triggers", it))?,
        is_shared: section.shared.unwrap_or(false),
        lease_ms: keys.number("lease_ms", section.lease_ms, lease_ms, LEASE_MS)?,
        retry: retry(&keys, &section)?,
        concurrency: keys.number("concurrency", section.concurrency, 8, 1..=256)?,
        name: section.name,
        description,
        kind,
    })
}

fn openai(keys: &KeyValidator<'_>, section: &AgentSection) -> Result<OpenAiConfig, ConfigError> {
    let base = keys.endpoint("base_url", section.base_url.as_deref(), section)?;
    let endpoint = base.below("chat/completions");
    let model = keys.required("model", section.model.clone())?;
    keys.text("model", &model, MODEL_CHARS_MAX)?;
    let prompt = section.system_prompt.as_deref().unwrap_or_default();
    if prompt.len() > SYSTEM_PROMPT_BYTES_MAX {
        let reason = format!("must be at most {SYSTEM_PROMPT_BYTES_MAX} bytes");
        return Err(keys.invalid("system_prompt", reason));
    }
    if let Some(tokens) = section.reply_tokens_max {
        keys.number("reply_tokens_max", Some(tokens), 0, 1..=1_000_000)?;
    }
    Ok(OpenAiConfig {
        endpoint,
        model,
        api_key: keys.secret(
            ["api_key_env", "api_key_file"],
            section.api_key_env.as_ref(),
            section.api_key_file.as_ref(),
        )?,
        api_key_header: keys.header("api_key_header", section.api_key_header.as_deref())?,
        system_role: section.system_role.unwrap_or(true),
        system_prompt: (!prompt.trim().is_empty()).then(|| prompt.to_owned()),
        stream: section.stream.unwrap_or(true),
        is_serial: section.serial.unwrap_or(false),
        reply_tokens_max: section.reply_tokens_max,
        context: context(keys, section)?,
        timeouts: timeouts(keys, section, MODEL_TIMEOUTS)?,
    })
}

/// Validates the keys that an `[[endpoint]]` shares with a webhook agent.
pub(super) fn check_webhook(
    label: &str,
    section: &AgentSection,
) -> Result<(WebhookConfig, RetryPolicy), ConfigError> {
    let keys = KeyValidator(label);
    Ok((webhook(&keys, section)?, retry(&keys, section)?))
}

fn webhook(keys: &KeyValidator<'_>, section: &AgentSection) -> Result<WebhookConfig, ConfigError> {
    let secret = keys.secret(
        ["secret_env", "secret_file"],
        section.secret_env.as_ref(),
        section.secret_file.as_ref(),
    )?;
    Ok(WebhookConfig {
        endpoint: keys.endpoint("url", section.url.as_deref(), section)?,
        // The secret is required. Without signatures, anyone who knows the URL could impersonate the
        // cluster.
        secret: keys.required("secret_env", secret)?,
        has_state: section.state.unwrap_or(false),
        is_serial: section.serial.unwrap_or(false),
        context: context(keys, section)?,
        timeouts: timeouts(keys, section, WEBHOOK_TIMEOUTS)?,
    })
}

fn worker(keys: &KeyValidator<'_>, section: &AgentSection) -> Result<WorkerConfig, ConfigError> {
    let away = keys.number(
        "away_timeout_ms",
        section.away_timeout_ms,
        AWAY_MS_MAX,
        0..=AWAY_MS_MAX,
    )?;
    Ok(WorkerConfig {
        has_state: section.state.unwrap_or(false),
        is_serial: section.serial.unwrap_or(false),
        context: context(keys, section)?,
        away: Duration::from_millis(away),
    })
}

fn context(keys: &KeyValidator<'_>, section: &AgentSection) -> Result<ContextConfig, ConfigError> {
    let messages = section.context_messages;
    let tokens = section.context_tokens_max;
    Ok(ContextConfig {
        messages_max: keys.number("context_messages", messages, 20, 0..=CONTEXT_MESSAGES_MAX)?,
        tokens_max: keys.number("context_tokens_max", tokens, 4_000, 100..=1_000_000)?,
    })
}

/// The default total and idle timeouts of an agent kind.
struct DefaultTimeouts {
    total_ms: u64,
    idle_ms: u64,
}

/// Long defaults, because a model sends nothing while it loads, reads a long prompt or reasons. Some servers
/// discard their progress when the client disconnects, so with a short timeout no attempt would ever finish.
const MODEL_TIMEOUTS: DefaultTimeouts = DefaultTimeouts {
    total_ms: 600_000,
    idle_ms: 120_000,
};
const WEBHOOK_TIMEOUTS: DefaultTimeouts = DefaultTimeouts {
    total_ms: 30_000,
    idle_ms: 10_000,
};

fn timeouts(
    keys: &KeyValidator<'_>,
    section: &AgentSection,
    defaults: DefaultTimeouts,
) -> Result<Timeouts, ConfigError> {
    let total = section.timeout_ms;
    let total = keys.number("timeout_ms", total, defaults.total_ms, 100..=3_600_000)?;
    let away = section.away_timeout_ms;
    let away = keys.number("away_timeout_ms", away, 3_600_000, 0..=AWAY_MS_MAX)?;
    let within_total = 50..=total.max(50);
    let part = |key, value, default: u64| {
        let value = keys.number(key, value, default.min(total), within_total.clone())?;
        Ok(Duration::from_millis(value))
    };
    Ok(Timeouts {
        total: Duration::from_millis(total),
        connect: part("connect_timeout_ms", section.connect_timeout_ms, 3_000)?,
        away: Duration::from_millis(away),
        first_byte: part(
            "first_byte_timeout_ms",
            section.first_byte_timeout_ms,
            total,
        )?,
        idle: part("idle_timeout_ms", section.idle_timeout_ms, defaults.idle_ms)?,
    })
}

fn retry(keys: &KeyValidator<'_>, section: &AgentSection) -> Result<RetryPolicy, ConfigError> {
    let backoff = keys.number("backoff_ms", section.backoff_ms, 500, 10..=600_000)?;
    let most = section.backoff_max_ms;
    let most = keys.number(
        "backoff_max_ms",
        most,
        backoff.max(30_000),
        // The store treats a longer delay as a clock error.
        backoff..=accord_raft::RETRY_MS_MAX,
    )?;
    Ok(RetryPolicy {
        attempts_max: keys.number("attempts_max", section.attempts_max, 8, ATTEMPTS)?,
        backoff: Duration::from_millis(backoff),
        backoff_max: Duration::from_millis(most),
    })
}

/// Returns whether the value of `reply` asks for a streamed message.
pub fn parse_reply(reply: Option<&str>) -> Result<bool, &'static str> {
    match reply {
        None | Some("message") => Ok(false),
        Some("stream") => Ok(true),
        Some(_) => Err("must be \"message\" or \"stream\""),
    }
}

pub fn reply_name(is_streamed: bool) -> &'static str {
    if is_streamed { "stream" } else { "message" }
}

pub fn parse_triggers(names: Option<&[String]>) -> Result<Triggers, &'static str> {
    const REASON: &str = "must list one or more of \"command\", \"reply\" and \"direct\"";
    let mut triggers = Triggers {
        command: names.is_none(),
        ..Triggers::default()
    };
    for name in names.unwrap_or_default() {
        match name.as_str() {
            "command" => triggers.command = true,
            "reply" => triggers.reply = true,
            "direct" => triggers.direct = true,
            _ => return Err(REASON),
        }
    }
    Some(triggers)
        .filter(|it| *it != Triggers::default())
        .ok_or(REASON)
}

pub fn trigger_names(
    Triggers {
        command,
        reply,
        direct,
    }: Triggers,
) -> Vec<&'static str> {
    let all = [("command", command), ("reply", reply), ("direct", direct)];
    all.into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name))
        .collect()
}

pub fn check_description(text: &str) -> Result<(), String> {
    check_line(text, DESCRIPTION_CHARS_MAX)
}

fn check_line(text: &str, chars_max: usize) -> Result<(), String> {
    let chars = text.chars().count();
    match (1..=chars_max).contains(&chars) && !text.chars().any(char::is_control) {
        true => Ok(()),
        false => Err(format!(
            "must be 1 to {chars_max} characters without line breaks"
        )),
    }
}

/// Validates an agent's name. The error completes a sentence about it.
pub fn check_agent_name(name: &str) -> Result<(), String> {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    let good = name.len() <= NAME_CHARS_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(inner);
    if !good {
        let reason = format!(
            "must be 1 to {NAME_CHARS_MAX} lower-case letters, digits, hyphens or underscores, \
             starting with a letter, not \"{}\"",
            name.escape_debug()
        );
        return Err(reason);
    }
    if BUILTIN_COMMANDS.contains(&name) {
        let reason = format!("must not be \"{name}\": that is a command of the built-in agent");
        return Err(reason);
    }
    Ok(())
}

/// A key's name, and a function that tests whether a section sets the key.
type KeyGiven = (&'static str, fn(&AgentSection) -> bool);

const OPENAI_KEYS: &[KeyGiven] = &[
    ("base_url", |s| s.base_url.is_some()),
    ("model", |s| s.model.is_some()),
    ("api_key_env", |s| s.api_key_env.is_some()),
    ("api_key_file", |s| s.api_key_file.is_some()),
    ("api_key_header", |s| s.api_key_header.is_some()),
    ("system_prompt", |s| s.system_prompt.is_some()),
    ("system_role", |s| s.system_role.is_some()),
    ("stream", |s| s.stream.is_some()),
    ("shared", |s| s.shared.is_some()),
    ("reply_tokens_max", |s| s.reply_tokens_max.is_some()),
];

const WEBHOOK_KEYS: &[KeyGiven] = &[
    ("url", |s| s.url.is_some()),
    ("secret_env", |s| s.secret_env.is_some()),
    ("secret_file", |s| s.secret_file.is_some()),
];

/// Keys of the kinds whose jobs an outside service can hold.
const LEASE_KEYS: &[KeyGiven] = &[
    ("state", |s| s.state.is_some()),
    ("lease_ms", |s| s.lease_ms.is_some()),
];

/// Keys of all kinds but the built-in one.
const EXTERNAL_KEYS: &[KeyGiven] = &[
    ("serial", |s| s.serial.is_some()),
    ("reply", |s| s.reply.is_some()),
    ("triggers", |s| s.triggers.is_some()),
    ("context_messages", |s| s.context_messages.is_some()),
    ("context_tokens_max", |s| s.context_tokens_max.is_some()),
    ("away_timeout_ms", |s| s.away_timeout_ms.is_some()),
];

/// Keys of the kinds that a node calls.
const HTTP_KEYS: &[KeyGiven] = &[
    ("parts", |s| s.parts.is_some()),
    ("proxy", |s| s.proxy.is_some()),
    ("timeout_ms", |s| s.timeout_ms.is_some()),
    ("connect_timeout_ms", |s| s.connect_timeout_ms.is_some()),
    ("first_byte_timeout_ms", |s| {
        s.first_byte_timeout_ms.is_some()
    }),
    ("idle_timeout_ms", |s| s.idle_timeout_ms.is_some()),
];

/// Validates the keys of a section, and begins its errors with the section's label.
struct KeyValidator<'a>(&'a str);

impl KeyValidator<'_> {
    fn invalid(&self, key: &str, reason: impl Into<String>) -> ConfigError {
        invalid(&format!("{}: {key}", self.0), reason)
    }

    fn reject_keys(
        &self,
        section: &AgentSection,
        kind: &str,
        lists: &[&[KeyGiven]],
    ) -> Result<(), ConfigError> {
        let given = lists.iter().copied().flatten();
        match given.into_iter().find(|(_, given)| given(section)) {
            Some((key, _)) => Err(self.invalid(key, format!("does not apply to kind \"{kind}\""))),
            None => Ok(()),
        }
    }

    fn required<T>(&self, key: &str, value: Option<T>) -> Result<T, ConfigError> {
        value.ok_or_else(|| self.invalid(key, "is missing"))
    }

    fn text(&self, key: &str, text: &str, chars_max: usize) -> Result<(), ConfigError> {
        check_line(text, chars_max).map_err(|reason| self.invalid(key, reason))
    }

    fn number<T>(
        &self,
        key: &str,
        value: Option<T>,
        default: T,
        range: RangeInclusive<T>,
    ) -> Result<T, ConfigError>
    where
        T: PartialOrd + std::fmt::Display + Copy,
    {
        let Some(value) = value else {
            return Ok(default);
        };
        within(&format!("{}: {key}", self.0), value, range)?;
        Ok(value)
    }

    fn endpoint(
        &self,
        key: &str,
        url: Option<&str>,
        section: &AgentSection,
    ) -> Result<Endpoint, ConfigError> {
        let url = self.required(key, url)?;
        let endpoint =
            Endpoint::parse(url).map_err(|error| self.invalid(key, error.to_string()))?;
        let endpoint = endpoint.through(section.proxy.as_deref());
        endpoint.map_err(|error| self.invalid("proxy", error.to_string()))
    }

    /// Parses the name of the API key header. Rejects headers that the HTTP request itself needs.
    fn header(&self, key: &str, name: Option<&str>) -> Result<Option<HeaderName>, ConfigError> {
        const RESERVED: [HeaderName; 6] = [
            header::HOST,
            header::CONNECTION,
            header::CONTENT_LENGTH,
            header::CONTENT_TYPE,
            header::TRANSFER_ENCODING,
            header::ACCEPT,
        ];
        let Some(name) = name else {
            return Ok(None);
        };
        // Do not echo the value, which may be the API key itself.
        match HeaderName::try_from(name) {
            Ok(name) if !RESERVED.contains(&name) => Ok(Some(name)),
            _ => Err(self.invalid(key, "must be the name of a header, such as \"api-key\"")),
        }
    }

    fn secret(
        &self,
        keys: [&str; 2],
        variable: Option<&String>,
        file: Option<&PathBuf>,
    ) -> Result<Option<SecretSource>, ConfigError> {
        match (variable, file) {
            (Some(_), Some(_)) => {
                Err(self.invalid(keys[0], format!("and {} are mutually exclusive", keys[1])))
            }
            (Some(name), None) => {
                if !is_variable(name) {
                    // Do not echo the value, which may be the secret itself.
                    let reason = "must be the name of an environment variable, in upper-case \
                                  letters, digits and underscores";
                    return Err(self.invalid(keys[0], reason));
                }
                Ok(Some(SecretSource::Variable(name.clone())))
            }
            (None, Some(path)) => Ok(Some(SecretSource::File(path.clone()))),
            (None, None) => Ok(None),
        }
    }
}

/// Whether `name` is a valid upper-case variable name. Errors print the name, so lower case is rejected to
/// catch an API key pasted by mistake.
fn is_variable(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    name.chars().all(inner) && !name.starts_with(|c: char| c.is_ascii_digit()) && !name.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::File;

    fn parse(text: &str) -> Result<Vec<AgentConfig>, String> {
        let file = File::parse(text, "test.toml").map_err(|error| error.to_string())?;
        check_agents(file.agent).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn refused(text: &str, part: &str) {
        let error = parse(text).expect_err("it should be refused");
        assert!(error.contains(part), "{error:?} does not say {part:?}");
    }

    const ASK: &str = r#"
[[agent]]
name = "ask"
kind = "openai"
base_url = "http://127.0.0.1:11434/v1"
model = "llama3.2"
api_key_env = "OPENAI_API_KEY"
timeout_ms = 30000
attempts_max = 8
backoff_ms = 500
"#;
    const HOOK: &str = "[[agent]]\nname = \"hook\"\nkind = \"webhook\"\n\
                        url = \"https://a.example/hook\"\nsecret_file = \"/run/secret\"\n";
    const BUILTIN: &str = "[[agent]]\nname = \"accord\"\nkind = \"builtin\"\n";

    #[test]
    fn the_design_s_example_is_enough() {
        let agents = parse(&format!("{ASK}{HOOK}{BUILTIN}")).unwrap();
        let kinds: Vec<_> = agents.iter().map(|agent| agent.kind.name()).collect();
        assert_eq!(kinds, ["openai", "webhook", "builtin"]);
        let AgentKind::OpenAi(ask) = &agents[0].kind else {
            panic!("{:?}", agents[0]);
        };
        assert_eq!(ask.endpoint.target, "/v1/chat/completions");
        assert!(ask.stream && ask.system_role);
        assert_eq!(ask.timeouts.connect, Duration::from_secs(3));
        assert_eq!(ask.timeouts.away, Duration::from_secs(3_600));
        assert_eq!(agents[0].retry.backoff_max, Duration::from_secs(30));
        assert_eq!(
            ask.api_key,
            Some(SecretSource::Variable("OPENAI_API_KEY".to_owned()))
        );
    }

    #[test]
    fn a_model_has_minutes_and_a_service_seconds() {
        let defaults = |text: &str| match &parse(text).unwrap()[0].kind {
            AgentKind::OpenAi(config) => config.timeouts,
            AgentKind::Webhook(config) => config.timeouts,
            AgentKind::Builtin | AgentKind::Worker(_) => panic!("it asks nobody"),
        };
        let seconds = |times: Timeouts| {
            [times.total, times.first_byte, times.idle].map(|time| time.as_secs())
        };
        let model = ASK.replace("timeout_ms = 30000\n", "");
        assert_eq!(seconds(defaults(&model)), [600, 600, 120]);
        assert_eq!(seconds(defaults(HOOK)), [30, 30, 10]);
        // A shorter total timeout shortens the timeouts of the parts.
        assert_eq!(seconds(defaults(ASK)), [30, 30, 30]);
    }

    #[test]
    fn errors_name_the_agent_and_the_key() {
        refused(
            &ASK.replace("model = \"llama3.2\"\n", ""),
            "agent \"ask\": model is missing",
        );
        refused(&ASK.replace("http://", "ftp://"), "agent \"ask\": base_url");
        refused(
            &ASK.replace("http://", "http://key@"),
            "agent \"ask\": base_url",
        );
        refused(&ASK.replace("30000", "99"), "agent \"ask\": timeout_ms");
        refused(
            &format!("{ASK}idle_timeout_ms = 30001\n"),
            "agent \"ask\": idle_timeout_ms",
        );
        refused(
            &format!("{ASK}backoff_max_ms = 499\n"),
            "agent \"ask\": backoff_max_ms",
        );
        refused(
            &format!("{ASK}api_key_file = \"x\"\n"),
            "api_key_env and api_key_file",
        );
        refused(
            &format!("{ASK}concurrency = 0\n"),
            "agent \"ask\": concurrency",
        );
        refused(&ASK.replace("openai", "chat"), "agent \"ask\": kind");
        refused(
            &HOOK.replace("secret_file = \"/run/secret\"\n", ""),
            "agent \"hook\": secret_env is missing",
        );
        refused(&format!("{ASK}api_key = \"sk-1\"\n"), "api_key");
        for bad in ["", "a b", "Host"] {
            let text = format!("{ASK}api_key_header = \"{bad}\"\n");
            refused(&text, "agent \"ask\": api_key_header");
        }
    }

    #[test]
    fn keys_of_another_kind_are_refused() {
        refused(
            &format!("{HOOK}model = \"m\"\n"),
            "model does not apply to kind \"webhook\"",
        );
        refused(
            &format!("{BUILTIN}timeout_ms = 1000\n"),
            "timeout_ms does not apply to kind \"builtin\"",
        );
        refused(
            &format!("{ASK}url = \"http://a/\"\n"),
            "url does not apply to kind \"openai\"",
        );
    }

    #[test]
    fn parts_need_a_streamed_reply_of_a_model_or_webhook() {
        refused(&format!("{HOOK}parts = true\n"), "parts needs reply");
        refused(&format!("{BUILTIN}parts = true\n"), "parts does not apply");
    }

    #[test]
    fn names_are_words_of_their_own() {
        refused(&format!("{ASK}{ASK}"), "\"ask\" twice");
        refused(
            &format!("{BUILTIN}{}", BUILTIN.replace("accord", "other")),
            "only once",
        );
        for bad in ["", "Ask", "1a", "a b", "help", "cancel", "ä"] {
            refused(&ASK.replace("\"ask\"", &format!("\"{bad}\"")), "agent.name");
        }
    }

    #[test]
    fn a_key_in_the_wrong_place_is_not_repeated() {
        let key_as_name = |key: &str| ASK.replace("OPENAI_API_KEY", key);
        let hook_key_as_name = HOOK.replace("secret_file", "secret_env");
        for text in [
            key_as_name("sk-very-secret"),
            // A word by itself, but no name that a variable of the environment would have.
            key_as_name("sk_very_secret"),
            key_as_name("verysecret"),
            key_as_name("0very"),
            hook_key_as_name.replace("/run/secret", "very"),
            format!("{ASK}api_key = \"sk-very-secret\"\n"),
            format!("{ASK}api_key_header = \"Bearer very\"\n"),
            format!("{ASK}secret = \"very\"\n"),
            format!("{ASK}concurrency = \"sk-very-secret\"\n"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(!error.contains("very"), "{error}");
        }
        for good in ["OPENAI_API_KEY", "_K2"] {
            assert!(parse(&key_as_name(good)).is_ok());
        }
    }
}
