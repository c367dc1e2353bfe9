//! Which node a command asks, and when it turns to the next one.
//!
//! Invariant: requests, and so the token, go only to the URLs that the user named, never to an address from
//! an answer.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::time::Instant;

use hyper::Response;
use hyper::header::HeaderValue;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::error::Error;
use super::http::Call;
use super::http::Node;
use super::output::note;
use crate::cli::probe::TOKEN_VARIABLE;
use crate::cli::probe::token_from_environment;
use crate::config::endpoint::Endpoint;
use crate::net::outbound;
use crate::net::tls;

/// The nodes of `accord dev`.
const URLS_DEFAULT: &str = "http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083";
/// About the length of an election after a node's death.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// For a 429 without `Retry-After`.
const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(1);
/// Shorter failures are not worth a line.
const QUIET_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectionOptions {
    /// Nodes of the cluster, with commas; when one fails, the next takes over
    #[arg(long, alias = "url", env = "ACCORD_URLS", value_name = "URL")]
    #[arg(value_delimiter = ',', value_parser = parse_url, default_value = URLS_DEFAULT)]
    urls: Vec<Endpoint>,
    /// A certificate authority (PEM) to trust besides the machine's
    #[arg(long, env = "ACCORD_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// For how long a failing request is tried again
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

pub struct Nodes {
    all: Vec<Node>,
    current: Cell<usize>,
    /// Until a node has been reached, a wrong address is more likely than a restart, and waiting is no help.
    was_reached: Cell<bool>,
    timeout: Duration,
}

impl Nodes {
    pub fn new(options: ConnectionOptions) -> Result<Nodes, Error> {
        let authorities = options
            .ca_file
            .as_deref()
            .map(tls::certificates)
            .transpose();
        let authorities = authorities.map_err(|error| Error::Input(error.to_string()))?;
        let tls = outbound::tls_config(authorities.unwrap_or_default());
        let authorization = token_from_environment()
            .map(|token| HeaderValue::try_from(format!("Bearer {token}")))
            .transpose()
            .map_err(|_| {
                Error::Input(format!(
                    "{TOKEN_VARIABLE} must hold one token or key, on one line"
                ))
            })?;
        let node = |url| Node::new(url, tls.clone(), authorization.clone());
        Ok(Nodes {
            all: options.urls.into_iter().map(node).collect(),
            current: Cell::new(0),
            was_reached: Cell::new(false),
            timeout: options.timeout,
        })
    }

    pub fn all(&self) -> &[Node] {
        &self.all
    }

    pub fn current(&self) -> &Node {
        &self.all[self.current.get()]
    }

    /// The answer of the first node that gives one.
    pub async fn fetch<T: DeserializeOwned>(&self, call: &Call) -> Result<Response<T>, Error> {
        self.fetch_observed(call, |_| {}).await
    }

    /// Like [`Nodes::fetch`], and shows each failed attempt to `observe`.
    pub async fn fetch_observed<T: DeserializeOwned>(
        &self,
        call: &Call,
        mut observe: impl FnMut(&Error),
    ) -> Result<Response<T>, Error> {
        let mut retry = self.retry();
        loop {
            match self.current().fetch(call).await {
                Ok(response) => {
                    self.was_reached.set(true);
                    return Ok(response);
                }
                Err(error) => {
                    observe(&error);
                    retry.after(error).await?;
                }
            }
        }
    }

    pub fn retry(&self) -> Retry<'_> {
        Retry {
            nodes: self,
            began: Instant::now(),
            timeout: self.timeout,
            backoff: BACKOFF_FIRST,
            failures: BTreeMap::new(),
            has_warned: false,
        }
    }

    pub fn endless_retry(&self) -> Retry<'_> {
        Retry {
            timeout: Duration::MAX,
            ..self.retry()
        }
    }
}

/// A series of failures with no success between them.
pub struct Retry<'a> {
    nodes: &'a Nodes,
    began: Instant,
    timeout: Duration,
    backoff: Duration,
    /// The last failure of each node, by its place in the list.
    failures: BTreeMap<usize, String>,
    has_warned: bool,
}

impl Retry<'_> {
    /// Returns when the next attempt is due, or with an error if there is to be none.
    pub async fn after(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }
        if !matches!(error, Error::Unreachable(_)) {
            self.nodes.was_reached.set(true);
        }
        let left = self.timeout.saturating_sub(self.began.elapsed());
        let wait = match &error {
            // Each node counts by itself: turning to the next one would evade the limit.
            Error::Refused(problem) if problem.status == 429 => {
                let wait = problem.retry_after.unwrap_or(RETRY_AFTER_DEFAULT);
                if wait > left {
                    return Err(error);
                }
                wait
            }
            _ => self.fail_over(&error, left)?,
        };
        accord_raft::pause(wait).await;
        Ok(())
    }

    fn fail_over(&mut self, error: &Error, left: Duration) -> Result<Duration, Error> {
        let nodes = self.nodes;
        let failure = format!("{}: {error}", nodes.current().url);
        self.failures.insert(nodes.current.get(), failure.clone());
        nodes.current().disconnect();
        nodes
            .current
            .set((nodes.current.get() + 1) % nodes.all.len());
        if self.failures.len() < nodes.all.len() {
            return Ok(Duration::ZERO);
        }
        if left.is_zero() || !nodes.was_reached.get() {
            self.failures.values().for_each(|failure| note(failure));
            return Err(match nodes.was_reached.get() {
                true => Error::Unavailable(
                    "no node could serve the request within --timeout".to_owned(),
                ),
                false => none_reachable(),
            });
        }
        if !self.has_warned && self.began.elapsed() > QUIET_MAX {
            self.has_warned = true;
            note(&format!("{failure} (still trying)"));
        }
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        Ok(jittered(self.backoff).min(left))
    }
}

pub fn none_reachable() -> Error {
    let advice = "name the cluster with --urls or ACCORD_URLS, or start one with `accord dev`";
    Error::Unreachable(format!("no node can be reached; {advice}"))
}

/// A random part of the time, so that clients of a dead node do not all return at once.
fn jittered(limit: Duration) -> Duration {
    let [.., random] = Uuid::now_v7().into_bytes();
    limit * u32::from(random) / u32::from(u8::MAX)
}

/// Also takes `HOST:PORT`, as `cluster.toml` has it.
fn parse_url(text: &str) -> Result<Endpoint, &'static str> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    Endpoint::parse(&format!("{scheme}{}", text.trim()))
        .ok()
        .filter(|url| !url.target.contains('?'))
        .ok_or("a node's URL looks like https://chat.example.org or 127.0.0.1:8081, without user or query")
}
