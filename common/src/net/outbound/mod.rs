//! Outbound HTTP/1.1 to the identity provider and to the nodes' client ports.
//!
//! Invariants: no redirect is followed and no proxy is used, unless the caller configures one; a request that
//! was sent is never retried here; no error contains the URL, whose query may hold a secret.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::Limited;
use reqwest::header;
use tokio_rustls::rustls::ClientConfig;

use super::tls::explain_cause;
use crate::config::endpoint::Endpoint;
use crate::config::outbound_proxy::OutboundProxy;

mod hosts;
#[cfg(test)]
mod tests;
mod trust;

pub use hosts::request;
pub use trust::tls_config;

/// The maximum size of a response body in [`Client::send`].
const BODY_BYTES_MAX: usize = 256 << 10;
pub const USER_AGENT: &str = concat!("accord/", env!("CARGO_PKG_VERSION"));

/// A client for infrequent requests with small responses. Each request opens its own connection.
pub struct Client(reqwest::Client);

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The URL or a header is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The name lookup or the TCP handshake failed. Nothing was sent.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The TLS handshake failed. Nothing was sent.
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The connection failed, possibly after the server received the request.
    #[error("{0}")]
    Transfer(String),
}

impl Client {
    pub fn new(tls: ClientConfig) -> Client {
        Client(build_client(tls, |builder| {
            builder.pool_max_idle_per_host(0)
        }))
    }

    /// Sends a request without a body, and returns the response's status and body. `timeout` covers both.
    pub async fn send(
        &self,
        method: reqwest::Method,
        endpoint: &Endpoint,
        token: Option<&str>,
        timeout: Duration,
    ) -> io::Result<(u16, Bytes)> {
        let exchange = Box::pin(async {
            let mut request = request(&self.0, method, endpoint);
            if let Some(token) = token {
                request = request.bearer_auth(token);
            }
            let response = request.header(header::CONNECTION, "close").send().await?;
            let status = response.status().as_u16();
            let body = read_body(response, BODY_BYTES_MAX).await?;
            Ok::<_, RequestError>((status, body))
        });
        tokio::time::timeout(timeout, exchange)
            .await?
            .map_err(io::Error::other)
    }
}

/// Converts a configured proxy for [`build_client`].
pub fn proxy(proxy: &OutboundProxy) -> reqwest::Proxy {
    let converted = reqwest::Proxy::all(hosts::url(&proxy.endpoint).0)
        .expect("an endpoint is a valid http URL");
    match &proxy.authorization {
        Some(authorization) => converted.custom_http_auth(authorization.clone()),
        None => converted,
    }
}

/// Builds a reqwest client that keeps this module's invariants. `configure` adds the caller's settings.
pub fn build_client(
    tls: ClientConfig,
    configure: impl FnOnce(reqwest::ClientBuilder) -> reqwest::ClientBuilder,
) -> reqwest::Client {
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(USER_AGENT)
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .no_proxy()
        .dns_resolver(hosts::Resolver)
        // Callers set their own timeouts.
        .tcp_keepalive(None)
        .tcp_keepalive_interval(None)
        .tcp_keepalive_retries(None)
        .tcp_user_timeout(None);
    configure(builder)
        .build()
        .expect("reqwest uses the same version of rustls")
}

/// Reads the whole body. Fails as soon as it exceeds `bytes_max`.
pub async fn read_body(
    response: reqwest::Response,
    bytes_max: usize,
) -> Result<Bytes, RequestError> {
    let body = Limited::new(reqwest::Body::from(response), bytes_max);
    match body.collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(RequestError::Transfer(root_cause(&*error))),
    }
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> RequestError {
        let error = error.without_url();
        let cause = explain_cause(&error).unwrap_or_else(|| root_cause(&error));
        // reqwest has no predicate for TLS. Its connector reports a failed handshake as a bare `io::Error`, and
        // wraps the errors of DNS and TCP in types of its own.
        let connector_error = error.source().and_then(|client| client.source());
        if error.is_builder() {
            RequestError::Invalid(cause)
        } else if !error.is_connect() {
            RequestError::Transfer(cause)
        } else if connector_error.is_some_and(|error| error.is::<io::Error>()) {
            RequestError::Tls(cause)
        } else {
            RequestError::Connect(cause)
        }
    }
}

/// Returns the innermost error's message. The outer ones say only "error sending request" and the like.
fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
