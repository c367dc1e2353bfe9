//! An agent that is any server which speaks OpenAI's chat completions: a provider, or a model on a
//! machine of one's own.

mod answer;
mod dialect;
mod format;
mod reading;
mod text;

use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use hyper::http::header;
use tokio::time::Instant;

use super::http::Client;
use super::http::Link;
use super::http::StreamingResponse;
use super::partial::Partial;
use super::question::Question;
use super::retry::Failure;
use super::retry::FailureKind;
use super::runner::idempotency;
use crate::config::agents::OpenAiConfig;
use crate::config::secret::Secret;
use answer::End;
use dialect::Dialect;
use reading::Reading;

/// Most bytes of an answer in one piece.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Forms of a request that are tried beside the first one: there are two things that have two each.
const OTHER_FORMS_MAX: usize = 2;
/// Between two questions whether a server is ready, at first and at most.
const READY_PAUSE: Duration = Duration::from_secs(1);
const READY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A connection that ends sooner, and without a byte, was that of a proxy or a tunnel with nobody behind it. A
/// server that dies of a question takes longer.
const NOBODY_BEHIND_MAX: Duration = Duration::from_secs(1);

/// See the module.
pub struct OpenAi {
    config: OpenAiConfig,
    api_key: Option<(HeaderName, Secret)>,
    /// The form that the server took last.
    dialect: Mutex<Dialect>,
}

impl OpenAi {
    pub fn new(config: OpenAiConfig, api_key: Option<Secret>) -> OpenAi {
        let header = config.api_key_header.clone();
        let dialect = Dialect {
            completion_tokens: false,
            system_role: config.system_role,
        };
        OpenAi {
            config,
            api_key: api_key.map(|key| (header.unwrap_or(header::AUTHORIZATION), key)),
            dialect: Mutex::new(dialect),
        }
    }

    /// One attempt. What has come of the answer so far is in `partial`.
    pub async fn ask(
        &self,
        client: &Client,
        link: Option<Link>,
        question: &Question,
        partial: &Partial,
    ) -> Result<(), Failure> {
        let asked = match self.answer(client, link, question).await {
            Ok(answer) => read(answer, partial).await,
            Err(failure) => Err(failure),
        };
        // A server may repeat the key that it does not like.
        asked.map_err(|mut failure| {
            if let (Some(reason), Some((_, key))) = (&mut failure.reason, &self.api_key) {
                *reason = key.hidden_in(reason);
            }
            failure
        })
    }

    /// Asks in the form that the server understands, and until it is ready.
    async fn answer(
        &self,
        client: &Client,
        mut link: Option<Link>,
        question: &Question,
    ) -> Result<StreamingResponse, Failure> {
        let mut dialect = *self.dialect();
        let mut body = format::request(&self.config, dialect, question);
        let mut forms_left = OTHER_FORMS_MAX;
        let (began, mut pause) = (Instant::now(), READY_PAUSE);
        loop {
            let asked_at = Instant::now();
            let asked = self.post(client, link.take(), question, body.clone()).await;
            let refusal = match asked {
                Ok(answer) => {
                    *self.dialect() = dialect;
                    return Ok(answer);
                }
                Err(refusal) => refusal,
            };
            if let Some(other) = dialect.after(&refusal).filter(|_| forms_left > 0) {
                let other_body = format::request(&self.config, other, question);
                if other_body != body {
                    (dialect, body) = (other, other_body);
                    forms_left -= 1;
                    continue;
                }
            }
            let wait = refusal.retry_after.unwrap_or_default().max(pause);
            let until = began.elapsed().saturating_add(wait).saturating_add(pause);
            let is_early = is_early(refusal.kind, asked_at.elapsed());
            if !is_early || until >= self.config.timeouts.total {
                return Err(refusal);
            }
            #[expect(clippy::disallowed_methods, reason = "nobody says when it is ready")]
            tokio::time::sleep(wait).await;
            pause = (2 * pause).min(READY_PAUSE_MAX);
        }
    }

    async fn post(
        &self,
        client: &Client,
        link: Option<Link>,
        question: &Question,
        body: Bytes,
    ) -> Result<StreamingResponse, Failure> {
        let accept = match self.config.stream {
            true => HeaderValue::from_static("text/event-stream, application/json"),
            false => HeaderValue::from_static("application/json"),
        };
        let mut headers = vec![idempotency(question), (header::ACCEPT, accept)];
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
        // Nothing panics while holding it.
        self.dialect
            .lock()
            .unwrap_or_else(|error| error.into_inner())
    }
}

/// Whether a refusal that came after so long says that the server, or the one behind it, still loads its model.
/// That is no reason to spend an attempt.
fn is_early(refusal: FailureKind, after: Duration) -> bool {
    match refusal {
        FailureKind::Status(status) => matches!(status, 502 | 503),
        FailureKind::Cut => after < NOBODY_BEHIND_MAX,
        FailureKind::Connect
        | FailureKind::Timeout
        | FailureKind::Garbage
        | FailureKind::TooLarge
        | FailureKind::Internal => false,
    }
}

async fn read(mut answer: StreamingResponse, partial: &Partial) -> Result<(), Failure> {
    let mut reading = Reading::default();
    // A server that cannot stream answers in one piece, whatever it was asked for.
    if answer.media_type() != "text/event-stream" {
        let body = answer.whole(ANSWER_BYTES_MAX).await?;
        let mut whole = answer::piece(&body)?;
        whole.end.get_or_insert(End::Said);
        reading.add(&whole, partial);
        return reading.finish(true, partial);
    }
    loop {
        let chunk = match answer.chunk().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return reading.finish(true, partial),
            // Some servers send their last token and then leave the connection open.
            Err(failure) => {
                let ended = reading.finish(false, partial);
                return ended.map_err(|ended| if ended.is_passing { failure } else { ended });
            }
        };
        if reading.take(&chunk, partial)? {
            return reading.finish(true, partial);
        }
        if !partial.is_blank() {
            answer.has_begun();
        }
    }
}

/// What a server that sends these bytes, so many at a time, has said: for the fuzz targets.
#[cfg(any(test, feature = "fuzzing"))]
pub fn said(bytes: &[u8], at_a_time: usize, bytes_max: usize) -> (Result<bool, Failure>, String) {
    let partial = Partial::new(bytes_max);
    let mut reading = Reading::default();
    let mut ended = Ok(false);
    for chunk in bytes.chunks(at_a_time.max(1)) {
        ended = reading.take(chunk, &partial);
        if !matches!(ended, Ok(false)) {
            break;
        }
    }
    let _ = answer::piece(bytes);
    let _ = reading.finish(true, &partial);
    (ended, partial.into_text())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_not_ready_differs_from_one_that_fails() {
        let early = |kind, seconds| is_early(kind, Duration::from_secs(seconds));
        assert!(early(FailureKind::Status(502), 0) && early(FailureKind::Status(503), 60));
        assert!(!early(FailureKind::Status(500), 0) && !early(FailureKind::Status(429), 0));
        // A tunnel hangs up when it finds nobody, a server when a question is its end.
        assert!(early(FailureKind::Cut, 0) && !early(FailureKind::Cut, 1));
        assert!(!early(FailureKind::Timeout, 0));
    }
}
