//! Chooses the node for each request, and handles retries and failover.
//!
//! Invariant: the token goes only to the URLs that the user gave, never to an address from a response.
//! The one exception needs a flag: `backup create --remember-nodes`.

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
use super::http::Node;
use super::http::Request;
use super::output::note;
use crate::secrets::TOKEN_VARIABLE;
use crate::secrets::token_from_environment;
use accord_common::config::endpoint::Endpoint;
use accord_common::net::outbound;
use accord_common::net::tls;

/// The nodes of `accord dev`.
const URLS_DEFAULT: &str = "http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083";
/// Roughly the duration of an election after a node dies.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The delay after a 429 without `Retry-After`.
const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(1);
/// How long to retry a request to a node that this command has started.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Retries are reported only after they have lasted this long.
const WARN_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectionOptions {
    /// Comma-separated nodes of the cluster; if one fails, the next is used
    #[arg(long, alias = "url", env = "ACCORD_URLS", value_name = "URL")]
    #[arg(value_delimiter = ',', value_parser = parse_url, default_value = URLS_DEFAULT)]
    urls: Vec<Endpoint>,
    /// A certificate authority (PEM) to trust in addition to the system's
    #[arg(long, env = "ACCORD_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// How long to retry a failing request
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    timeout: Duration,
}

impl ConnectionOptions {
    /// Appends nodes by their `host:port`. They use TLS if any given URL does.
    pub fn add_fallbacks(&mut self, addresses: &[String]) {
        let has_tls = self.urls.iter().any(|url| url.tls);
        let scheme = if has_tls { "https" } else { "http" };
        for address in addresses {
            match parse_url(&format!("{scheme}://{address}")) {
                Ok(url) if self.urls.contains(&url) => {}
                Ok(url) => self.urls.push(url),
                Err(_) => note(&format!("ignoring the invalid address {address:?}")),
            }
        }
    }
}

pub struct Nodes {
    all: Vec<Node>,
    current: Cell<usize>,
    /// Whether any node has been reached. Until then, a wrong address is more likely than a restart, so the
    /// command fails without waiting.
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

    /// Returns a client of a node that this command has started, with that node's own API key.
    pub fn local(address: &str, key: &str) -> Result<Nodes, Error> {
        let url = parse_url(address).map_err(|cause| Error::Input(cause.to_owned()))?;
        let authorization = HeaderValue::try_from(format!("Bearer {key}")).ok();
        Ok(Nodes {
            all: vec![Node::new(
                url,
                outbound::tls_config(Vec::new()),
                authorization,
            )],
            current: Cell::new(0),
            was_reached: Cell::new(true),
            timeout: LOCAL_TIMEOUT,
        })
    }

    pub fn all(&self) -> &[Node] {
        &self.all
    }

    pub fn current(&self) -> &Node {
        &self.all[self.current.get()]
    }

    /// Sends the following requests to the next node.
    pub fn switch(&self) {
        self.current().disconnect();
        self.current.set((self.current.get() + 1) % self.all.len());
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether one of the URLs is exactly this `host:port`.
    pub fn names(&self, address: &str) -> bool {
        self.all.iter().any(|node| node.url.authority == address)
    }

    /// Sends the request, with retries and failover, and returns the first successful response.
    pub async fn fetch<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Response<T>, Error> {
        self.fetch_observed(request, |_| {}).await
    }

    /// Works like [`Nodes::fetch`], and passes the error of each failed attempt to `observe`.
    pub async fn fetch_observed<T: DeserializeOwned>(
        &self,
        request: &Request,
        observe: impl FnMut(&Error),
    ) -> Result<Response<T>, Error> {
        self.fetch_with(request, &mut self.retry(), observe).await
    }

    /// Works like [`Nodes::fetch_observed`], for as long as `retry` allows.
    pub async fn fetch_with<T: DeserializeOwned>(
        &self,
        request: &Request,
        retry: &mut Retry<'_>,
        mut observe: impl FnMut(&Error),
    ) -> Result<Response<T>, Error> {
        loop {
            match self.current().fetch(request).await {
                Ok(response) => {
                    self.was_reached.set(true);
                    return Ok(response);
                }
                Err(error) => {
                    observe(&error);
                    retry.wait_after(error).await?;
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

/// The retry state for one series of consecutive failures.
pub struct Retry<'a> {
    nodes: &'a Nodes,
    began: Instant,
    timeout: Duration,
    backoff: Duration,
    /// The last failure of each node, by its index in the list.
    failures: BTreeMap<usize, String>,
    has_warned: bool,
}

impl Retry<'_> {
    /// Waits until the next attempt is due. Fails if the error is permanent or the timeout has expired.
    pub async fn wait_after(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }
        if !matches!(error, Error::Unreachable(_)) {
            self.nodes.was_reached.set(true);
        }
        let left = self.timeout.saturating_sub(self.began.elapsed());
        let wait = match &error {
            // Rate limits are per node, so failing over would evade the limit.
            Error::Rejected(problem) if problem.status == 429 => {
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
        nodes.switch();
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
        if !self.has_warned && self.began.elapsed() > WARN_AFTER {
            self.has_warned = true;
            note(&format!("{failure} (retrying)"));
        }
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        Ok(jittered(self.backoff).min(left))
    }
}

pub fn none_reachable() -> Error {
    let advice = "specify the cluster with --urls or ACCORD_URLS, or start one with `accord dev`";
    Error::Unreachable(format!("no node can be reached; {advice}"))
}

/// Returns a random fraction of `limit`, so that the clients of a dead node do not all retry at once.
fn jittered(limit: Duration) -> Duration {
    let [.., random] = Uuid::now_v7().into_bytes();
    limit * u32::from(random) / u32::from(u8::MAX)
}

/// Parses a URL, or `HOST:PORT` as in `cluster.toml`.
fn parse_url(text: &str) -> Result<Endpoint, &'static str> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    Endpoint::parse(&format!("{scheme}{}", text.trim()))
        .ok()
        .filter(|url| !url.target.contains('?'))
        .ok_or("expected a URL such as https://chat.example.org or 127.0.0.1:8081, without a user or a query")
}
