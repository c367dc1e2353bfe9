//! Queries the client ports of a cluster's nodes, for commands such as `accord rejoin`.

use std::io;
use std::time::Duration;

use accord_cli::secrets::token_from_environment;
use bytes::Bytes;
use reqwest::Method;

use super::credentials::token;
use crate::config::Config;
use crate::config::endpoint::Endpoint;
use crate::config::rights::Right;
use crate::net::outbound;
use crate::net::tls;

/// A running node responds immediately, so the timeout is short.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a node waits for a leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum number of attempts while a node responds with 429.
const ATTEMPTS_MAX: usize = 5;
/// The lifetime of a signed token: longer than any command runs.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);

/// The user of a signed token. It must differ from the built-in agent's name, which `auth.reserve_names` reserves.
const TOKEN_USER: &str = "accord-repair";

/// Returns whether a server accepted the connection, but the TLS handshake failed.
pub fn is_tls_mismatch(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(outbound::RequestError::Tls(_)))
}

pub struct Probe {
    client: outbound::Client,
    scheme: &'static str,
    token: Option<String>,
    /// The addresses that must not receive the token.
    untrusted: Vec<String>,
}

impl Probe {
    /// Creates a probe. An unreadable secret or certificate authority is skipped, and surfaces as a failed
    /// request.
    pub fn new(config: &Config) -> Probe {
        let signed = || {
            let grant = serde_json::json!({ "server": "*", "allow": [Right::Manage] });
            token::sign(
                config.access.auth.as_ref()?,
                TOKEN_USER,
                grant,
                TOKEN_LIFETIME,
            )
            .ok()
        };
        let authorities = config
            .tls
            .peer
            .as_ref()
            .and_then(|peer| tls::certificates(&peer.ca_file).ok());
        Probe {
            client: outbound::Client::new(outbound::tls_config(authorities.unwrap_or_default())),
            scheme: config.tls.scheme(),
            token: token_from_environment().or_else(signed),
            untrusted: Vec::new(),
        }
    }

    /// Sends later requests to `api` without the token.
    pub fn distrust(&mut self, api: &str) {
        self.untrusted.push(api.to_owned());
    }

    /// Requests `path` from the node at the address `api`. Returns the status and the body of the response.
    pub async fn get(&self, api: &str, path: &str) -> io::Result<(u16, Bytes)> {
        self.send(Method::GET, api, path, REQUEST_TIMEOUT).await
    }

    /// Works like [`Probe::get`], for a request that waits for other nodes.
    pub async fn get_slow(&self, api: &str, path: &str) -> io::Result<(u16, Bytes)> {
        self.send(Method::GET, api, path, WRITE_TIMEOUT).await
    }

    /// Works like [`Probe::get`], for a write without a body.
    pub async fn post(&self, api: &str, path: &str) -> io::Result<(u16, Bytes)> {
        self.send(Method::POST, api, path, WRITE_TIMEOUT).await
    }

    async fn send(
        &self,
        method: Method,
        api: &str,
        path: &str,
        timeout: Duration,
    ) -> io::Result<(u16, Bytes)> {
        let url =
            Endpoint::parse(&format!("{}://{api}{path}", self.scheme)).map_err(io::Error::other)?;
        let is_trusted = self.untrusted.iter().all(|it| it != api);
        let token = self.token.as_deref().filter(|_| is_trusted);
        for _ in 0..ATTEMPTS_MAX {
            match self
                .client
                .send(method.clone(), &url, token, timeout)
                .await?
            {
                (429, _) => accord_raft::pause(REQUEST_TIMEOUT).await,
                response => return Ok(response),
            }
        }
        Err(io::Error::other("the node's rate limit was exceeded"))
    }
}
