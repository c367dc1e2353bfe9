//! Sends HTTP/1.1 requests to agents, with one connection per request.
//!
//! Invariants:
//! - A connection goes only to the endpoint's host or its configured proxy. No redirect is followed.
//! - Every step has a timeout, and dropping a request closes its connection.
//! - The caller reads the body in chunks, and so controls how much is buffered.
//! - The only remote text in a failure is the reason of an error response or a TLS error. It is a separate
//!   field that chat users never see.
//!
//! Connections are not pooled. An attempt costs the agent far more than a handshake, and a stale connection
//! would be one more way to fail.

use std::time::Duration;
use std::time::SystemTime;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::Full;
use hyper::HeaderMap;
use hyper::Request;
use hyper::body::Incoming;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use hyper::http::header;
use tokio::time::Instant;

use super::refusal;
use super::refusal::Refusal;
use super::retry::Failure;
use super::retry::FailureKind;
use super::retry::retry_after;
use super::retry::retry_after_ms;
use crate::config::agents::Timeouts;
use crate::config::endpoint::Endpoint;
use crate::net::outbound;
use crate::net::outbound::USER_AGENT;
use crate::net::tls::explained;
use connection::ConnectError;
pub use connection::Connection;
use connection::ConnectionTask;
use connection::Connector;

mod connection;
#[cfg(test)]
mod tests;

/// The timeout for the body of an error response. It is short because the status is already known.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// Nonstandard headers with which some providers give the retry delay in milliseconds, or advise against a
/// retry.
const RETRY_AFTER_MS: HeaderName = HeaderName::from_static("retry-after-ms");
const SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");

/// The HTTP client that all agents of a node share.
#[derive(Clone)]
pub struct Client(Connector);

/// A successful response whose body has not been read yet.
#[derive(Debug)]
pub struct StreamingResponse {
    pub status: u16,
    pub headers: HeaderMap,
    /// The chunk that [`StreamingResponse::is_empty`] has read.
    peeked: Option<Bytes>,
    body: Incoming,
    read_timeout: ReadTimeout,
    idle: Duration,
    _task: ConnectionTask,
}

/// The timeout that applies to the next chunk of a response.
#[derive(Clone, Copy, Debug)]
enum ReadTimeout {
    /// No text has arrived yet. The deadline is long, and keep-alive bytes do not extend it.
    FirstText {
        deadline: Instant,
        timeout: Duration,
    },
    /// Text has arrived, so the shorter idle timeout applies.
    Idle,
}

impl Client {
    /// Creates a client that trusts the system's certificate authorities.
    pub fn new() -> Client {
        Client(Connector::new(outbound::tls_config([])))
    }

    /// Opens a connection without sending a request.
    pub async fn connect(
        &self,
        endpoint: &Endpoint,
        timeouts: &Timeouts,
    ) -> Result<Connection, Failure> {
        let connecting = tokio::time::timeout(timeouts.connect, self.open(endpoint)).await;
        connecting.map_err(|_| {
            let detail = format!("no connection within {} ms", timeouts.connect.as_millis());
            Failure::new(FailureKind::Connect, detail)
        })?
    }

    /// Posts JSON, and returns once the head of a successful response has arrived. Uses `link` if it is still
    /// open. The caller enforces `timeouts.total`.
    pub async fn post(
        &self,
        link: Option<Connection>,
        endpoint: &Endpoint,
        timeouts: &Timeouts,
        headers: Vec<(HeaderName, HeaderValue)>,
        body: Bytes,
    ) -> Result<StreamingResponse, Failure> {
        let Connection { mut sender, task } = match link.filter(|link| !link.sender.is_closed()) {
            Some(link) => link,
            None => self.connect(endpoint, timeouts).await?,
        };
        // Inside a tunnel, the proxy's credentials would reach the agent.
        let request = match endpoint.proxy.as_ref().filter(|_| !endpoint.tls) {
            None => Request::post(&endpoint.target),
            Some(proxy) => {
                let request = Request::post(endpoint.to_string());
                match &proxy.authorization {
                    Some(authorization) => {
                        request.header(header::PROXY_AUTHORIZATION, authorization)
                    }
                    None => request,
                }
            }
        };
        let mut request = request
            .header(header::HOST, &endpoint.authority)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONNECTION, "close")
            .body(Full::new(body))
            .map_err(|_| Failure::new(FailureKind::Internal, "the request is invalid"))?;
        request.headers_mut().extend(headers);
        let timeout = timeouts.first_byte;
        let deadline = Instant::now() + timeout;
        let response = tokio::time::timeout_at(deadline, sender.send_request(request))
            .await
            .map_err(|_| timed_out("no response", timeout))?
            .map_err(|error| classify_error(&error))?;
        let status = response.status();
        let (parts, body) = response.into_parts();
        let mut response = StreamingResponse {
            status: status.as_u16(),
            peeked: None,
            headers: parts.headers,
            body,
            read_timeout: ReadTimeout::FirstText { deadline, timeout },
            idle: timeouts.idle,
            _task: task,
        };
        // 204 and 205 have no body, and a retry would not have one either.
        if !status.is_success() || matches!(status.as_u16(), 204 | 205) {
            return Err(response.read_failure(status.as_u16()).await);
        }
        Ok(response)
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        self.0.connect(endpoint).await.map_err(|error| {
            let (cause, reason) = match error {
                ConnectError::Tcp(error) if endpoint.proxy.is_some() => {
                    (format!("the proxy is unreachable: {}", error.kind()), None)
                }
                ConnectError::Tcp(error) => (error.kind().to_string(), None),
                ConnectError::Tunnel(status) => {
                    (format!("the proxy responded with status {status}"), None)
                }
                // The description may quote names from the certificate, so only operators see it.
                ConnectError::Tls(error) => {
                    ("TLS failed".to_owned(), Some(explained(error).to_string()))
                }
                ConnectError::Http(error) => return classify_error(&error),
            };
            Failure {
                reason,
                ..Failure::new(FailureKind::Connect, format!("no connection: {cause}"))
            }
        })
    }
}

impl StreamingResponse {
    /// Returns whether the rest of the body has no bytes.
    pub async fn is_empty(&mut self) -> Result<bool, Failure> {
        while let Some(chunk) = self.chunk().await? {
            if !chunk.is_empty() {
                self.peeked = Some(chunk);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Switches to the idle timeout. Call it when the first text has arrived.
    pub fn mark_started(&mut self) {
        self.read_timeout = ReadTimeout::Idle;
    }

    /// Returns the next chunk of the body, or `None` at its end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        if let Some(peeked) = self.peeked.take() {
            return Ok(Some(peeked));
        }
        loop {
            let frame = self.body.frame();
            let frame = match self.read_timeout {
                ReadTimeout::FirstText { deadline, timeout } => {
                    tokio::time::timeout_at(deadline, frame)
                        .await
                        .map_err(|_| timed_out("no response", timeout))?
                }
                ReadTimeout::Idle => tokio::time::timeout(self.idle, frame)
                    .await
                    .map_err(|_| timed_out("no further data", self.idle))?,
            };
            match frame {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    // Ignore trailers.
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
                Some(Err(_)) => {
                    let detail = "the response was cut off";
                    return Err(Failure::new(FailureKind::Cut, detail));
                }
            }
        }
    }

    /// Reads the whole body. Fails if it exceeds `bytes_max`.
    pub async fn read_to_end(&mut self, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if body.len() + chunk.len() > bytes_max {
                let detail = format!("the response exceeds {bytes_max} bytes");
                return Err(Failure::new(FailureKind::TooLarge, detail));
            }
            // Some servers send white space as a keep-alive.
            if !chunk.trim_ascii().is_empty() {
                self.mark_started();
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    /// Converts an error response to a failure with its reason and retry hints.
    async fn read_failure(&mut self, status: u16) -> Failure {
        let detail = format!("the response had status {status}");
        let mut failure = Failure::new(FailureKind::Status(status), detail);
        let header = |name| self.headers.get(name).and_then(|value| value.to_str().ok());
        failure.retry_after = header(RETRY_AFTER_MS)
            .and_then(retry_after_ms)
            .or_else(|| header(header::RETRY_AFTER).and_then(|value| retry_after(value, now())));
        if header(SHOULD_RETRY) == Some("false") {
            failure.is_transient = false;
        }
        let body = tokio::time::timeout(
            ERROR_BODY_TIMEOUT,
            self.read_to_end(refusal::BODY_BYTES_MAX),
        )
        .await;
        if let Ok(Ok(body)) = body {
            let refusal = Refusal::read(&self.media_type(), &body);
            failure.is_transient &= !refusal.is_out_of_credit;
            // The body of a 401 may echo part of the rejected key.
            failure.reason = refusal.reason.filter(|_| status != 401);
        }
        failure
    }

    /// Returns the media type in lower case, without parameters.
    pub fn media_type(&self) -> String {
        let value = self.headers.get(header::CONTENT_TYPE);
        let text = value.and_then(|value| value.to_str().ok()).unwrap_or("");
        let media_type = text.split(';').next().unwrap_or("").trim();
        media_type.to_ascii_lowercase()
    }
}

fn timed_out(what: &str, after: Duration) -> Failure {
    let detail = format!("{what} within {} ms", after.as_millis());
    Failure::new(FailureKind::Timeout, detail)
}

/// Classifies a connection that closed early or did not carry HTTP.
fn classify_error(error: &hyper::Error) -> Failure {
    if error.is_parse() || error.is_parse_too_large() {
        return Failure::new(FailureKind::Garbage, "the response is not HTTP");
    }
    Failure::new(
        FailureKind::Cut,
        "the connection closed before the response",
    )
}

/// Returns the wall-clock time, for signatures and for `Retry-After` dates.
#[expect(
    clippy::disallowed_methods,
    reason = "it is compared with the remote server's clock"
)]
pub fn now() -> SystemTime {
    SystemTime::now()
}
