//! A webhook agent receives the command as signed JSON and responds with the reply.
//!
//! Invariant: all requests with one idempotency key have a byte-identical body, unless the text of a message has changed
//! or expired, or a checkpoint was saved. The body therefore has no field that a reaction, a reply or the end of a stream changes.

mod clip;
mod paragraphs;
mod parts;
pub mod push;
mod signature;
pub mod stream;

use std::time::SystemTime;

use accord_raft::Lease;
use accord_raft::machine::channel::Transaction;
use hyper::http::HeaderName;
use hyper::http::HeaderValue;
use hyper::http::header;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::http::Client;
use super::http::Connection;
use super::http::now;
use super::partial::Partial;
use super::question::AgentInput;
use super::request::Progress;
use super::request::RequestBody;
use super::retry::Failure;
use super::retry::FailureKind;
use super::runner::Attachments;
use super::runner::IDEMPOTENCY_KEY;
use super::state::{ProposedTransaction, SentState};
use crate::config::agents::WebhookConfig;
use crate::config::secret::Secret;
use crate::parse::fields::optional_data;
use crate::parse::object;
use crate::parse::transaction::TransactionFields;
use crate::parse::unused::WithUnused;
use stream::Format;

/// The maximum size of a JSON response.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const SIGNATURE: HeaderName = HeaderName::from_static("accord-signature");
/// The attempt number, starting at 1.
const ATTEMPT: HeaderName = HeaderName::from_static("accord-attempt");
const LEASE: HeaderName = HeaderName::from_static("accord-lease");
/// The headers of the Standard Webhooks specification.
const WEBHOOK_ID: HeaderName = HeaderName::from_static("webhook-id");
const WEBHOOK_TIMESTAMP: HeaderName = HeaderName::from_static("webhook-timestamp");
const WEBHOOK_SIGNATURE: HeaderName = HeaderName::from_static("webhook-signature");

/// A configured webhook and its signing secret.
pub struct Webhook {
    config: WebhookConfig,
    pub(super) secret: Secret,
}

/// The body of a JSON response.
#[derive(Debug, Deserialize)]
struct Reply {
    message: String,
    data: Option<Box<RawValue>>,
    /// Services that were written for other chat systems send this. The author is always the agent.
    #[serde(rename = "username")]
    _username: Option<IgnoredAny>,
}

/// The additional field of a JSON response by a webhook that has the state.
#[derive(Debug, Deserialize)]
struct StateReply {
    state: Option<WithUnused<TransactionFields>>,
}

/// The media type of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MediaType {
    Json,
    Streamed(Format),
}

impl MediaType {
    /// Treats a missing media type as text. Rejects other types, which are usually error pages and not meant
    /// for a chat.
    fn of(media_type: &str) -> Result<MediaType, Failure> {
        match media_type {
            "application/json" => Ok(MediaType::Json),
            "text/plain" | "" => Ok(MediaType::Streamed(Format::Text)),
            "text/event-stream" => Ok(MediaType::Streamed(Format::Events)),
            _ => {
                let detail = "the response is not JSON, plain text or an event stream";
                Err(Failure::new(FailureKind::Garbage, detail))
            }
        }
    }
}

impl Webhook {
    pub fn new(config: WebhookConfig, secret: Secret) -> Webhook {
        Webhook { config, secret }
    }

    /// Makes one attempt. The reply has a transaction only if the request has a state.
    pub async fn call(
        &self,
        client: &Client,
        link: Option<Connection>,
        (question, progress): (&AgentInput, &Progress),
        state: Option<SentState>,
        lease: Option<Lease>,
        partial: &Partial,
    ) -> Result<Attachments, Failure> {
        let body = RequestBody {
            question,
            limits: self.config.context,
            state: state.as_ref().map(|it| &*it.json),
            progress,
            claimed: None,
        };
        let body = body.encode();
        let (mut id, state_at, mut memory) = match state {
            Some(state) => (state.key, Some(state.pos), Some(state.memory)),
            None => (question.job.to_string(), None, None),
        };
        if progress.waits > 0 {
            id += &format!("-w{}", progress.waits);
        }
        if let Some(memory) = &mut memory {
            memory.force_resize(body.len());
        }
        let mut headers = signed_headers(&self.secret, id, question.attempt, &body);
        let accepted = "application/json, text/plain, text/event-stream";
        headers.push((header::ACCEPT, HeaderValue::from_static(accepted)));
        headers.extend(lease.map(|lease| {
            let mut value = visible(lease.expose());
            value.set_sensitive(true);
            (LEASE, value)
        }));
        let (endpoint, timeouts) = (&self.config.endpoint, &self.config.timeouts);
        let mut response = client.post(link, endpoint, timeouts, headers, body).await?;
        drop(memory);
        let may_accept = response.status == 202 && lease.is_some();
        let accepted = Attachments {
            is_accepted: true,
            ..Attachments::default()
        };
        if may_accept && response.is_empty().await? {
            return Ok(accepted);
        }
        if let MediaType::Streamed(format) = MediaType::of(&response.media_type())? {
            stream::read(format, &mut response, partial).await?;
            return Ok(Attachments::default());
        }
        let body = response.read_to_end(RESPONSE_BYTES_MAX).await?;
        // A receipt such as `{"ok":true}` is no answer.
        let has_no_answer = |json: serde_json::Value| json.get("message").is_none();
        if may_accept && serde_json::from_slice(&body).is_ok_and(has_no_answer) {
            return Ok(accepted);
        }
        let (text, data) = reply(&body)?;
        let transaction = match state_at {
            Some(state_at) => transaction(&body)?.map(|transaction| ProposedTransaction {
                transaction,
                state_at,
            }),
            None => None,
        };
        partial.push(&text);
        Ok(Attachments {
            data,
            transaction,
            is_accepted: false,
        })
    }
}

/// Returns the headers that identify a request and prove its origin.
fn signed_headers(
    secret: &Secret,
    id: String,
    attempt: u32,
    body: &[u8],
) -> Vec<(HeaderName, HeaderValue)> {
    let since = now().duration_since(SystemTime::UNIX_EPOCH);
    let (unix_s, secret) = (since.unwrap_or_default().as_secs(), secret.expose());
    let standard = signature::standard(secret, &id, unix_s, body);
    vec![
        (IDEMPOTENCY_KEY, visible(id.clone())),
        (ATTEMPT, attempt.into()),
        (SIGNATURE, visible(signature::header(secret, unix_s, body))),
        (WEBHOOK_ID, visible(id)),
        (WEBHOOK_TIMESTAMP, unix_s.into()),
        (WEBHOOK_SIGNATURE, visible(standard)),
    ]
}

fn visible(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("it is visible ASCII")
}

/// Returns the text and the data in a JSON response.
fn reply(body: &[u8]) -> Result<(String, Option<String>), Failure> {
    let garbage = |detail: &str, reason| Failure {
        reason,
        ..Failure::new(FailureKind::Garbage, detail)
    };
    let WithUnused(reply, unused) = serde_json::from_slice::<WithUnused<Reply>>(body)
        .map_err(|_| garbage("the response is not a JSON object with a \"message\"", None))?;
    unused.require_neutral().map_err(|reason| {
        garbage(
            "the response has a restriction that a reply cannot apply",
            Some(reason),
        )
    })?;
    // Earlier releases ignored this field, so a service may use it for something else.
    let data = reply.data.filter(|data| data.get().starts_with('{'));
    let data = optional_data(data.as_deref());
    let data = data.map_err(|error| {
        garbage(
            "the \"data\" in the response is invalid",
            Some(error.to_string()),
        )
    })?;
    Ok((reply.message, data))
}

/// Returns the transaction in a JSON response.
fn transaction(body: &[u8]) -> Result<Option<Transaction>, Failure> {
    let invalid = |reason| Failure {
        reason: Some(reason),
        ..Failure::new(
            FailureKind::Garbage,
            "the \"state\" in the response is invalid",
        )
    };
    let state = object::<StateReply>(body).map_err(invalid)?.state;
    state
        .map_or(Ok(None), TransactionFields::parse_in_reply)
        .map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::question::testing::line;
    use crate::agents::question::testing::question;
    use crate::config::agents::ContextConfig;
    use crate::config::agents::Timeouts;
    use crate::config::endpoint::Endpoint;
    use crate::config::secret::SecretSource;
    use std::time::Duration;

    fn request(
        config: &WebhookConfig,
        question: &AgentInput,
        state: Option<&RawValue>,
    ) -> bytes::Bytes {
        let (limits, progress, claimed) = (config.context, &Progress::default(), None);
        RequestBody {
            question,
            limits,
            state,
            progress,
            claimed,
        }
        .encode()
    }

    #[test]
    fn golden() {
        let time = Duration::from_secs(1);
        let config = WebhookConfig {
            endpoint: Endpoint::parse("http://a/hook").unwrap(),
            secret: SecretSource::Variable("X".to_owned()),
            has_state: false,
            is_serial: false,
            context: ContextConfig {
                messages_max: 10,
                tokens_max: 1_000,
            },
            timeouts: Timeouts {
                total: time,
                connect: time,
                away: time,
                first_byte: time,
                idle: time,
            },
        };
        let mut question = question("/ask  why?", vec![line(1, "bea", "hi")]);
        let body = request(&config, &question, None);
        question.attempt = 2;
        assert_eq!(
            request(&config, &question, None),
            body,
            "the key is the same"
        );
        assert_eq!(
            std::str::from_utf8(&body).unwrap(),
            "{\"job\":\"00000000-0000-0000-0000-000000000002\",\"attempt\":1,\"agent\":\"ask\",\
             \"channel\":\"00000000-0000-0000-0000-000000000063\",\"text\":\"why?\",\
             \"command\":{\"id\":\"00000000-0000-0000-0000-000000000002\",\
             \"timestamp\":1700000000002,\"username\":\"ann\",\"message\":\"/ask  why?\",\"seq\":2},\
             \"history\":[{\"id\":\"00000000-0000-0000-0000-000000000001\",\
             \"timestamp\":1700000000001,\"username\":\"bea\",\"message\":\"hi\",\"seq\":1}]}"
        );
    }

    #[test]
    fn a_reply_with_a_restriction_fails() {
        let with = |field: &str| reply(format!(r#"{{"message":"a",{field}}}"#).as_bytes());
        for field in [
            r#""deliver_at":5"#,
            r#""private":true"#,
            r#""if":{"k":null}"#,
        ] {
            assert_eq!(
                with(field).unwrap_err().kind,
                FailureKind::Garbage,
                "{field}"
            );
        }
        for field in [
            r#""private":false"#,
            r#""username":"bot""#,
            r#""data":[1]"#,
            r##""channel":"#a""##,
        ] {
            assert_eq!(with(field), Ok(("a".to_owned(), None)), "{field}");
        }
        assert!(transaction(br#"{"state":{"set":{"k":1},"if":{"k":null}}}"#).is_ok());
        assert!(transaction(br#"{"state":{"set":{"k":1},"dry_run":true}}"#).is_err());
    }

    #[test]
    fn replies_are_json_or_text() {
        let (json, text) = (MediaType::Json, MediaType::Streamed(Format::Text));
        assert_eq!(
            reply(br#"{"message":"a","x":1,"data": { "b": 1.50 }}"#),
            Ok(("a".to_owned(), Some(r#"{"b":1.50}"#.to_owned())))
        );
        for bad in ["{}", "plain", r#"{"message":"a","data":{"b":1e999}}"#] {
            let failure = reply(bad.as_bytes()).unwrap_err();
            assert_eq!(failure.kind, FailureKind::Garbage);
        }
        for (media_type, media) in [("application/json", json), ("text/plain", text), ("", text)] {
            assert_eq!(MediaType::of(media_type), Ok(media));
        }
        for bad in ["text/html", "application/problem+json", "image/png", "json"] {
            let failure = MediaType::of(bad).unwrap_err();
            assert_eq!(failure.kind, FailureKind::Garbage, "{bad}");
        }
    }
}
