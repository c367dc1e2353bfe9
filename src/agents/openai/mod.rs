//! Calls any server that implements OpenAI's chat completions API, whether a hosted provider or a local
//! model.

mod completion;
mod dialect;
pub(super) mod finish;
mod format;
mod overflow;
mod parts;
mod stream;
pub(super) mod text;

use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use hyper::http::header;
use tokio::time::Instant;

use super::http::Client;
use super::http::Connection;
use super::http::StreamingResponse;
use super::partial::Partial;
#[cfg(any(test, feature = "fuzzing"))]
use super::partial::stored::Stored;
use super::question::AgentInput;
use super::retry::Failure;
use super::retry::FailureKind;
use super::runner::idempotency_header;
use crate::config::agents::OpenAiConfig;
use crate::config::secret::Secret;
use dialect::Dialect;
use stream::StreamReader;

/// The maximum size of a response that is not streamed.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of retries with another dialect: one for each of its three features.
const DIALECT_RETRIES_MAX: usize = 3;
/// The initial and the maximum delay between retries while a server is starting.
const STARTUP_DELAY: Duration = Duration::from_secs(1);
const STARTUP_DELAY_MAX: Duration = Duration::from_secs(30);
/// A connection that closes sooner than this, without a response, went to a proxy or tunnel with no backend.
/// A server that crashes on a request takes longer.
const NO_BACKEND_MAX: Duration = Duration::from_secs(1);

/// A configured model server.
pub struct OpenAi {
    config: OpenAiConfig,
    api_key: Option<(HeaderName, Secret)>,
    /// The dialect that the server last accepted.
    dialect: Mutex<Dialect>,
}

impl OpenAi {
    pub fn new(config: OpenAiConfig, api_key: Option<Secret>) -> OpenAi {
        let header = config.api_key_header.clone();
        let dialect = Dialect {
            completion_tokens: false,
            system_role: config.system_role,
            asks_usage: true,
        };
        OpenAi {
            config,
            api_key: api_key.map(|key| (header.unwrap_or(header::AUTHORIZATION), key)),
            dialect: Mutex::new(dialect),
        }
    }

    /// Makes one attempt, appending the reply to `partial` as it arrives. `question` reads the current input.
    /// `config` may have the system prompt of a server's agent.
    pub async fn call<F: Future<Output = Result<AgentInput, Failure>>>(
        &self,
        config: &OpenAiConfig,
        client: &Client,
        link: Option<Connection>,
        question: impl Fn() -> F,
        partial: &Partial,
    ) -> Result<(), Failure> {
        let result = match self.send(config, client, link, question).await {
            Ok(response) => read(response, partial).await,
            Err(failure) => Err(failure),
        };
        // A server may echo the key that it rejects.
        result.map_err(|mut failure| {
            if let (Some(reason), Some((_, key))) = (&mut failure.reason, &self.api_key) {
                *reason = key.redact(reason);
            }
            failure
        })
    }

    /// Sends the request. Retries with less history or another dialect if necessary, and while the server is starting.
    async fn send<F: Future<Output = Result<AgentInput, Failure>>>(
        &self,
        config: &OpenAiConfig,
        client: &Client,
        mut link: Option<Connection>,
        question: impl Fn() -> F,
    ) -> Result<StreamingResponse, Failure> {
        let mut dialect = *self.dialect();
        let mut tokens_max = self.config.context.tokens_max;
        let mut retries_left = DIALECT_RETRIES_MAX;
        let (began, mut pause) = (Instant::now(), STARTUP_DELAY);
        loop {
            // A server may take minutes to start, and text may be deleted meanwhile.
            let question = question().await?;
            let body = format::request(config, dialect, tokens_max, &question);
            let sent_at = Instant::now();
            let result = self
                .post(client, link.take(), &question, body.clone())
                .await;
            let refusal = match result {
                Ok(response) => {
                    *self.dialect() = dialect;
                    return Ok(response);
                }
                Err(refusal) => refusal,
            };
            let shrinks = |&tokens: &usize| {
                format::request(config, dialect, tokens, &question).len() < body.len()
            };
            if overflow::is_reported_by(&refusal)
                && let Some(less) = overflow::smaller_limits(tokens_max, &body).find(shrinks)
            {
                tokens_max = less;
                continue;
            }
            if let Some(other) = dialect.after(&refusal).filter(|_| retries_left > 0)
                && format::request(config, other, tokens_max, &question) != body
            {
                dialect = other;
                retries_left -= 1;
                continue;
            }
            let wait = refusal.retry_after.unwrap_or_default().max(pause);
            let until = began.elapsed().saturating_add(wait).saturating_add(pause);
            let is_starting = is_starting(refusal.kind, sent_at.elapsed());
            if !is_starting || until >= self.config.timeouts.total {
                return Err(refusal);
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "no event signals that the server is ready"
            )]
            tokio::time::sleep(wait).await;
            pause = (2 * pause).min(STARTUP_DELAY_MAX);
        }
    }

    async fn post(
        &self,
        client: &Client,
        link: Option<Connection>,
        question: &AgentInput,
        body: Bytes,
    ) -> Result<StreamingResponse, Failure> {
        let accept = match self.config.stream {
            true => HeaderValue::from_static("text/event-stream, application/json"),
            false => HeaderValue::from_static("application/json"),
        };
        let mut headers = vec![idempotency_header(question), (header::ACCEPT, accept)];
        headers.extend(self.api_key.as_ref().map(|(name, key)| {
            let text = match *name == header::AUTHORIZATION {
                true => format!("Bearer {}", key.expose()),
                false => key.expose().to_owned(),
            };
            let mut value = HeaderValue::try_from(text).expect("secrets hold visible ASCII only");
            value.set_sensitive(true);
            (name.clone(), value)
        }));
        let (endpoint, timeouts) = (&self.config.endpoint, &self.config.timeouts);
        client.post(link, endpoint, timeouts, headers, body).await
    }

    fn dialect(&self) -> MutexGuard<'_, Dialect> {
        // No code panics while it holds the lock.
        self.dialect
            .lock()
            .unwrap_or_else(|error| error.into_inner())
    }
}

/// Returns whether a failure, which took `after` to arrive, means that the server or its backend is still
/// loading the model. Such a failure does not use up an attempt.
fn is_starting(refusal: FailureKind, after: Duration) -> bool {
    match refusal {
        FailureKind::Status(status) => matches!(status, 502 | 503),
        FailureKind::Cut => after < NO_BACKEND_MAX,
        FailureKind::Connect
        | FailureKind::Timeout
        | FailureKind::Garbage
        | FailureKind::TooLarge
        | FailureKind::Internal
        | FailureKind::Changed
        | FailureKind::Conflict => false,
    }
}

async fn read(mut response: StreamingResponse, partial: &Partial) -> Result<(), Failure> {
    let mut reader = StreamReader::default();
    // A server that cannot stream ignores `stream` and returns the complete response.
    if response.media_type() != "text/event-stream" {
        let body = response.read_to_end(RESPONSE_BYTES_MAX).await?;
        return reader.read_whole(&body, partial);
    }
    loop {
        let chunk = match response.chunk().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return reader.finish(true, partial),
            // Some servers send their last token and then leave the connection open.
            Err(failure) => {
                let ended = reader.finish(false, partial);
                return ended.map_err(|ended| if ended.is_transient { failure } else { ended });
            }
        };
        if reader.take(&chunk, partial)? {
            return reader.finish(true, partial);
        }
        if !partial.is_blank() {
            response.mark_started();
        }
    }
}

/// Parses `bytes` as a stream in chunks of `at_a_time` bytes, and returns the result and the reply. For the
/// fuzz targets.
#[cfg(any(test, feature = "fuzzing"))]
pub fn said(bytes: &[u8], at_a_time: usize, partial: Partial) -> (Result<bool, Failure>, Stored) {
    let (mut reader, mut stored) = (StreamReader::default(), Stored::default());
    let mut ended = Ok(false);
    for chunk in bytes.chunks(at_a_time.max(1)) {
        ended = reader.take(chunk, &partial);
        stored.follow(&partial);
        if !matches!(ended, Ok(false)) {
            break;
        }
    }
    let _ = StreamReader::default().read_whole(bytes, &partial);
    let _ = reader.finish(true, &partial);
    (ended, stored.finish(partial))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_not_ready_differs_from_one_that_fails() {
        let early = |kind, seconds| is_starting(kind, Duration::from_secs(seconds));
        assert!(early(FailureKind::Status(502), 0) && early(FailureKind::Status(503), 60));
        assert!(!early(FailureKind::Status(500), 0) && !early(FailureKind::Status(429), 0));
        // A tunnel hangs up when it finds nobody, a server when a question is its end.
        assert!(early(FailureKind::Cut, 0) && !early(FailureKind::Cut, 1));
        assert!(!early(FailureKind::Timeout, 0));
    }
}
