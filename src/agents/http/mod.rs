//! Requests to agents: HTTP/1.1, one connection for each, nothing beyond what was asked for.
//!
//! Invariants: a connection goes to the endpoint's host and nowhere else (no redirect is followed, no
//! proxy asked); each step has its time, and giving up a call closes its connection; the caller
//! takes the body in pieces, so how much is kept is its own bound; of what the other side sends only
//! the reason of a refusal gets into an error, as a line of its own that people in a chat never see.
//!
//! A connection each: an attempt costs the other side far more than a handshake, and one that was
//! kept open may have died in the meantime, which would be one more way to fail.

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
use connection::ConnectError;
use connection::ConnectionTask;
use connection::Connector;
pub use connection::Link;

mod connection;
#[cfg(test)]
mod tests;

/// How long the reason of a refusal may take: the refusal itself is known.
const REASON_MAX: Duration = Duration::from_secs(2);
/// Some providers say a pause in milliseconds, too, and whether there is any use in asking again.
const RETRY_AFTER_MS: HeaderName = HeaderName::from_static("retry-after-ms");
const SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");

/// What all calls of a node share.
#[derive(Clone)]
pub struct Client(Connector);

/// An answer that is a success and has a body, which is still to come.
#[derive(Debug)]
pub struct StreamingResponse {
    pub headers: HeaderMap,
    body: Incoming,
    waits: Waits,
    idle: Duration,
    _task: ConnectionTask,
}

/// Until when the next piece of an answer is waited for.
#[derive(Clone, Copy, Debug)]
enum Waits {
    /// The first word may take long, whatever else is sent meanwhile.
    FirstWord { until: Instant, whole: Duration },
    /// A pause in the middle may not.
    Pause,
}

impl Client {
    /// Trusts the certificate authorities that this machine trusts.
    pub fn new() -> Client {
        Client(Connector::new(outbound::tls_config([])))
    }

    /// Connects, and asks nothing yet.
    pub async fn connect(&self, endpoint: &Endpoint, timeouts: &Timeouts) -> Result<Link, Failure> {
        let connecting = tokio::time::timeout(timeouts.connect, self.link(endpoint)).await;
        connecting.map_err(|_| {
            let detail = format!("no connection within {} ms", timeouts.connect.as_millis());
            Failure::new(FailureKind::Connect, detail)
        })?
    }

    /// Posts JSON and returns when the head of a success has come, on the connection that is given if it
    /// is still open. `timeouts.total` is the caller's.
    pub async fn post(
        &self,
        link: Option<Link>,
        endpoint: &Endpoint,
        timeouts: &Timeouts,
        headers: Vec<(HeaderName, HeaderValue)>,
        body: Bytes,
    ) -> Result<StreamingResponse, Failure> {
        let Link { mut sender, task } = match link.filter(|link| !link.sender.is_closed()) {
            Some(link) => link,
            None => self.connect(endpoint, timeouts).await?,
        };
        let mut request = Request::post(&endpoint.target)
            .header(header::HOST, &endpoint.authority)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONNECTION, "close")
            .body(Full::new(body))
            .map_err(|_| Failure::new(FailureKind::Internal, "the request cannot be written"))?;
        request.headers_mut().extend(headers);
        let whole = timeouts.first_byte;
        let until = Instant::now() + whole;
        let response = tokio::time::timeout_at(until, sender.send_request(request))
            .await
            .map_err(|_| timed_out("no answer", whole))?
            .map_err(|error| broken(&error))?;
        let status = response.status();
        let (parts, body) = response.into_parts();
        let mut answer = StreamingResponse {
            headers: parts.headers,
            body,
            waits: Waits::FirstWord { until, whole },
            idle: timeouts.idle,
            _task: task,
        };
        // 204 and 205 are successes that have nothing to say, and would have nothing the next time.
        if !status.is_success() || matches!(status.as_u16(), 204 | 205) {
            return Err(answer.refusal(status.as_u16()).await);
        }
        Ok(answer)
    }

    async fn link(&self, endpoint: &Endpoint) -> Result<Link, Failure> {
        self.0.connect(endpoint).await.map_err(|error| {
            let reason = match error {
                ConnectError::Tcp(error) => error.kind().to_string(),
                ConnectError::Tls(error) => {
                    // Of certificates mostly, which an operator has to see.
                    tracing::debug!(%error, host = %endpoint.host, "no TLS with an agent");
                    "TLS failed".to_owned()
                }
                ConnectError::Http(error) => return broken(&error),
            };
            Failure::new(FailureKind::Connect, format!("no connection: {reason}"))
        })
    }
}

impl StreamingResponse {
    /// The first word of the answer has come.
    pub fn has_begun(&mut self) {
        self.waits = Waits::Pause;
    }

    /// The next piece of the body; `None` at its end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let frame = self.body.frame();
            let frame = match self.waits {
                Waits::FirstWord { until, whole } => tokio::time::timeout_at(until, frame)
                    .await
                    .map_err(|_| timed_out("no answer", whole))?,
                Waits::Pause => tokio::time::timeout(self.idle, frame)
                    .await
                    .map_err(|_| timed_out("the answer stopped", self.idle))?,
            };
            match frame {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    // Trailers are of no interest.
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
                Some(Err(_)) => {
                    let detail = "the answer was cut off";
                    return Err(Failure::new(FailureKind::Cut, detail));
                }
            }
        }
    }

    /// The whole body, if it has at most so many bytes.
    pub async fn whole(&mut self, bytes_max: usize) -> Result<Vec<u8>, Failure> {
        let mut whole = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if whole.len() + chunk.len() > bytes_max {
                let detail = format!("the answer has more than {bytes_max} bytes");
                return Err(Failure::new(FailureKind::TooLarge, detail));
            }
            // Some send white space while they work.
            if !chunk.trim_ascii().is_empty() {
                self.has_begun();
            }
            whole.extend_from_slice(&chunk);
        }
        Ok(whole)
    }

    /// An answer that is no success, and what it says of that.
    async fn refusal(&mut self, status: u16) -> Failure {
        let detail = format!("the answer was the status {status}");
        let mut failure = Failure::new(FailureKind::Status(status), detail);
        let header = |name| self.headers.get(name).and_then(|value| value.to_str().ok());
        failure.retry_after = header(RETRY_AFTER_MS)
            .and_then(retry_after_ms)
            .or_else(|| header(header::RETRY_AFTER).and_then(|value| retry_after(value, now())));
        if header(SHOULD_RETRY) == Some("false") {
            failure.is_passing = false;
        }
        let body = tokio::time::timeout(REASON_MAX, self.whole(refusal::BODY_BYTES_MAX)).await;
        if let Ok(Ok(body)) = body {
            let refusal = Refusal::read(&self.media_type(), &body);
            failure.is_passing &= !refusal.is_broke;
            // A key that is not accepted may be repeated, in part at least.
            failure.reason = refusal.reason.filter(|_| status != 401);
        }
        failure
    }

    /// The media type, without parameters, in lower case.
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

/// A connection that ended, or on which no HTTP is spoken.
fn broken(error: &hyper::Error) -> Failure {
    if error.is_parse() || error.is_parse_too_large() {
        return Failure::new(FailureKind::Garbage, "the answer is not HTTP");
    }
    Failure::new(FailureKind::Cut, "the connection ended before the answer")
}

/// For `Retry-After` with a date, and for signatures.
#[expect(
    clippy::disallowed_methods,
    reason = "the other side's clock is what it is compared with"
)]
pub fn now() -> SystemTime {
    SystemTime::now()
}
