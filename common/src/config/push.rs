//! The `[[endpoint]]` sections: the services to which subscriptions may push their events
//! (docs/build/subscriptions.md).

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;
use uuid::Uuid;

use super::agents;
use super::agents::AgentSection;
use super::agents::RetryPolicy;
use super::agents::WebhookConfig;
use super::error::ConfigError;
use super::error::invalid;
use super::error::within;

/// The maximum length of the name of an endpoint or of a subscription.
pub const NAME_CHARS_MAX: usize = 64;
const ENDPOINTS_MAX: usize = 256;

/// An unvalidated `[[endpoint]]` section.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PushSection {
    pub name: String,
    url: Option<String>,
    proxy: Option<String>,
    secret_env: Option<String>,
    pub secret_file: Option<PathBuf>,
    scopes: Option<Vec<String>>,
    timeout_ms: Option<u64>,
    backoff_ms: Option<u64>,
    backoff_max_ms: Option<u64>,
    concurrency: Option<usize>,
    events_max: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushConfig {
    pub name: String,
    pub webhook: WebhookConfig,
    /// Its limit on attempts does not apply.
    pub retry: RetryPolicy,
    pub concurrency: usize,
    pub events_max: usize,
    scopes: BTreeSet<AllowedScope>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AllowedScope {
    Cluster,
    AllServers,
    Server([u8; 16]),
}

impl PushConfig {
    /// Whether the subscriptions of a server, or with `None` those of the cluster, may use the endpoint.
    pub fn allows(&self, server: Option<[u8; 16]>) -> bool {
        let has = |scope| self.scopes.contains(&scope);
        match server {
            None => has(AllowedScope::Cluster),
            Some(server) => has(AllowedScope::AllServers) || has(AllowedScope::Server(server)),
        }
    }
}

/// Validates the name of an endpoint or of a subscription. The error completes a sentence about it.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_first = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = name.len() <= NAME_CHARS_MAX
        && name.starts_with(is_first)
        && name.chars().all(|c| is_first(c) || matches!(c, '-' | '_'));
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "must be 1 to {NAME_CHARS_MAX} lower-case letters, digits, hyphens or underscores, starting with a letter or a digit"
        )
    })
}

pub fn check_endpoints(sections: Vec<PushSection>) -> Result<Vec<PushConfig>, ConfigError> {
    if sections.len() > ENDPOINTS_MAX {
        let reason = format!("may appear at most {ENDPOINTS_MAX} times");
        return Err(invalid("endpoint", reason));
    }
    let mut names = BTreeSet::new();
    let check_new = |section: PushSection| {
        check_name(&section.name).map_err(|reason| invalid("endpoint.name", reason))?;
        match names.insert(section.name.clone()) {
            true => check(section),
            false => Err(invalid(
                "endpoint",
                format!("has name \"{}\" twice", section.name),
            )),
        }
    };
    sections.into_iter().map(check_new).collect()
}

fn check(section: PushSection) -> Result<PushConfig, ConfigError> {
    let label = format!("endpoint \"{}\"", section.name);
    let key = |key| format!("{label}: {key}");
    let backoff_ms = section.backoff_ms.unwrap_or(1_000);
    let as_agent = AgentSection {
        url: section.url,
        proxy: section.proxy,
        secret_env: section.secret_env,
        secret_file: section.secret_file,
        timeout_ms: section.timeout_ms,
        backoff_ms: Some(backoff_ms),
        backoff_max_ms: section.backoff_max_ms.or(Some(backoff_ms.max(60_000))),
        ..AgentSection::default()
    };
    let (webhook, retry) = agents::check_webhook(&label, &as_agent)?;
    let (concurrency, events_max) = (
        section.concurrency.unwrap_or(8),
        section.events_max.unwrap_or(100),
    );
    within(&key("concurrency"), concurrency, 1..=256)?;
    within(&key("events_max"), events_max, 1..=1_000)?;
    let parse = |scope: &String| match scope.as_str() {
        "cluster" => Some(AllowedScope::Cluster),
        "servers" => Some(AllowedScope::AllServers),
        id => Some(AllowedScope::Server(Uuid::try_parse(id).ok()?.into_bytes())),
    };
    let scopes = match &section.scopes {
        None => Some(BTreeSet::from([AllowedScope::Cluster])),
        Some(scopes) => scopes.iter().map(parse).collect(),
    };
    let reason = "must list \"cluster\", \"servers\" or the ids of servers";
    Ok(PushConfig {
        scopes: (scopes.filter(|it| !it.is_empty()))
            .ok_or_else(|| invalid(&key("scopes"), reason))?,
        name: section.name,
        webhook,
        retry,
        concurrency,
        events_max,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: &str = "name = 'hook'\nurl = 'http://127.0.0.1:1/'\nsecret_env = 'SECRET'\n";

    fn parse(texts: &[&str]) -> Result<Vec<PushConfig>, String> {
        let sections = texts.iter().map(|text| toml::from_str(text).unwrap());
        check_endpoints(sections.collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn an_endpoint_serves_only_its_scopes() {
        let named = format!("scopes = ['{}']", Uuid::from_bytes([1; 16]));
        for (scopes, expected) in [
            ("", [true, false, false]),
            ("scopes = ['servers']", [false, true, true]),
            (&named, [false, true, false]),
        ] {
            let endpoint = parse(&[&format!("{LEAST}{scopes}")]).unwrap().remove(0);
            let allowed = [None, Some([1; 16]), Some([2; 16])].map(|it| endpoint.allows(it));
            assert_eq!(allowed, expected, "{scopes}");
        }
    }

    #[test]
    fn errors_name_the_endpoint_and_the_key() {
        for (text, key) in [
            (format!("{LEAST}scopes = ['general']"), "scopes"),
            (format!("{LEAST}scopes = []"), "scopes"),
            (format!("{LEAST}events_max = 0"), "events_max"),
            (format!("{LEAST}backoff_max_ms = 5"), "backoff_max_ms"),
            (LEAST.replace("secret_env", "#"), "secret_env"),
            (LEAST.replace("http://", ""), "url"),
        ] {
            let error = parse(&[&text]).unwrap_err();
            assert!(
                error.contains(&format!("endpoint \"hook\": {key}")),
                "{error}"
            );
        }
        assert!(parse(&[LEAST, LEAST]).unwrap_err().contains("twice"));
    }
}
