//! From requests to values: ids in paths, headers, JSON bodies.
//!
//! Everything from a client is bounded in size and in the time that it may take, and becomes either
//! a value that is right or an error with a sentence.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::names::IdempotencyKey;
use accord_raft::names::NameError;
use accord_raft::names::Username;
use axum::body::Body;
use axum::extract::FromRequest;
use axum::extract::FromRequestParts;
use axum::extract::RawPathParams;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header;
use axum::http::request::Parts;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::problem::Problem;
use crate::access::rights::Scope;
use crate::app::App;
use crate::parse::object;
use crate::parse::parse_id;

/// How long a client may take to send a body, all of it.
const BODY_READ_MAX: Duration = Duration::from_secs(10);
/// Bytes of a body that is too large which are still read, so that the client gets to see the
/// answer instead of a reset connection.
const BODY_DISCARD_BYTES_MAX: usize = 1 << 20;

/// Why an id in a path is none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error(
        "The {what} id in the path is not a UUID such as 01900000-0000-7000-8000-000000000000."
    )]
    Malformed { what: String },
    #[error("The path is not valid UTF-8.")]
    NotUtf8,
}

/// `{server}` of the path.
#[derive(Clone, Copy, Debug)]
pub struct ServerId(pub Uuid);

/// `{server}` and `{channel}` of the path.
#[derive(Clone, Copy, Debug)]
pub struct ChannelIds {
    pub server: Uuid,
    pub channel: Uuid,
}

/// `{server}`, `{channel}` and `{job}` of the path.
#[derive(Clone, Copy, Debug)]
pub struct JobIds {
    pub server: Uuid,
    pub channel: Uuid,
    pub job: Uuid,
}

/// `{server}`, `{channel}` and `{scheduled}` of the path.
#[derive(Clone, Copy, Debug)]
pub struct ScheduledIds {
    pub server: Uuid,
    pub channel: Uuid,
    pub scheduled: Uuid,
}

/// `{channel}` of a path without a server.
#[derive(Clone, Copy, Debug)]
pub struct ChannelId(pub Uuid);

impl<S: Send + Sync> FromRequestParts<S> for ServerId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ServerId(path_id(parts, state, "server").await?))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ChannelIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ChannelIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for JobIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(JobIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
            job: path_id(parts, state, "job").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ScheduledIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ScheduledIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
            scheduled: path_id(parts, state, "scheduled").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ChannelId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ChannelId(path_id(parts, state, "channel").await?))
    }
}

/// `{user}` of the path.
#[derive(Debug)]
pub struct User(pub Username);

impl<S: Send + Sync> FromRequestParts<S> for User {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let params = RawPathParams::from_request_parts(parts, state)
            .await
            .map_err(|_| IdError::NotUtf8)?;
        let user = params.iter().find(|(name, _)| *name == "user");
        Ok(User(Username::parse(user.map_or("", |(_, user)| user))?))
    }
}

/// The narrowest that the path names. A channel without its server is a matter of the whole cluster.
pub async fn scope(parts: &mut Parts) -> Result<Scope, IdError> {
    let params = RawPathParams::from_request_parts(parts, &())
        .await
        .map_err(|_| IdError::NotUtf8)?;
    let id = |what| id_in(&params, what).map(|id| id.map(Uuid::into_bytes));
    Ok(match (id("server")?, id("channel")?) {
        (None, _) => Scope::All,
        (Some(server), None) => Scope::Server(server),
        (Some(server), Some(channel)) => Scope::Channel(server, channel),
    })
}

async fn path_id<S: Send + Sync>(
    parts: &mut Parts,
    state: &S,
    what: &'static str,
) -> Result<Uuid, IdError> {
    let params = RawPathParams::from_request_parts(parts, state)
        .await
        .map_err(|_| IdError::NotUtf8)?;
    id_in(&params, what)?.ok_or_else(|| IdError::Malformed {
        what: what.to_owned(),
    })
}

fn id_in(params: &RawPathParams, what: &str) -> Result<Option<Uuid>, IdError> {
    let found = params.iter().find(|(name, _)| *name == what);
    let malformed = || IdError::Malformed {
        what: what.to_owned(),
    };
    found
        .map(|(_, value)| parse_id(value).ok_or_else(malformed))
        .transpose()
}

/// The channel that a path is about, if it names one.
pub fn channel_in(path: &str) -> Option<Uuid> {
    let mut parts = path.split('/').skip_while(|part| *part != "channels");
    parts.nth(1).and_then(parse_id)
}

/// Why a header cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("The header {name} is given more than once.")]
    Repeated { name: &'static str },
    #[error("The header {name} is not valid UTF-8.")]
    NotText { name: &'static str },
    #[error("The header {name} must be {expected}.")]
    Malformed {
        name: &'static str,
        expected: &'static str,
    },
}

/// `Idempotency-Key`, taken as it stands.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, Problem> {
    let Some(text) = single(headers, "Idempotency-Key")? else {
        return Ok(None);
    };
    let key: Result<IdempotencyKey, NameError> = IdempotencyKey::parse(text);
    Ok(Some(key?))
}

/// `Last-Event-ID`: the seq of the last message that the client got.
pub fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, HeaderError> {
    const NAME: &str = "Last-Event-ID";
    // A browser that has seen no message yet sends none, or an empty one.
    let Some(text) = single(headers, NAME)?.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let seq = digits.then(|| text.parse().ok()).flatten();
    seq.map(Some).ok_or(HeaderError::Malformed {
        name: NAME,
        expected: "the seq of a message",
    })
}

fn single<'a>(headers: &'a HeaderMap, name: &'static str) -> Result<Option<&'a str>, HeaderError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(HeaderError::Repeated { name });
    }
    let text = std::str::from_utf8(value.as_bytes()).map_err(|_| HeaderError::NotText { name })?;
    Ok(Some(text))
}

/// Why a request body cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("The body must be JSON, with the content type application/json.")]
    NotJsonType,
    #[error("The body must be sent as it is: the Content-Encoding is not understood.")]
    Encoded,
    #[error("The body must not have more than {bytes_max} bytes.")]
    TooLarge { bytes_max: usize },
    #[error("The body took too long to arrive.")]
    TooSlow,
    #[error("The body ended before it was whole.")]
    CutOff,
    #[error("{0}")]
    Malformed(String),
}

/// A JSON object as the request's body. Fields that are not known are ignored.
#[derive(Debug)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Arc<App>> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Problem> {
        let bytes_max = app.limits.request_bytes_max;
        let is_json = is_json(request.headers());
        let is_encoded = is_encoded(request.headers());
        // Read in any case: a client that is still sending when the connection closes would see
        // the reset, not the answer.
        let body = tokio::time::timeout(BODY_READ_MAX, read(request.into_body(), bytes_max));
        let bytes = body.await.map_err(|_| BodyError::TooSlow)?;
        if is_encoded {
            return Err(BodyError::Encoded.into());
        }
        if !is_json {
            return Err(BodyError::NotJsonType.into());
        }
        let value = object(&bytes?).map_err(BodyError::Malformed)?;
        Ok(Json(value))
    }
}

fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE);
    let text = value.and_then(|value| value.to_str().ok()).unwrap_or("");
    let media_type = text.split(';').next().unwrap_or("").trim();
    media_type.eq_ignore_ascii_case("application/json")
}

fn is_encoded(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    codings.any(|coding| {
        let coding = coding.trim_ascii();
        !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity")
    })
}

/// Reads a body for nothing: a client that is still sending when the connection closes would see the reset, not
/// the answer.
pub async fn discard(body: Body) {
    let _ = tokio::time::timeout(BODY_READ_MAX, read(body, 0)).await;
}

async fn read(body: Body, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut discarded = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| BodyError::CutOff)?;
        if discarded > 0 || bytes.len() + chunk.len() > bytes_max {
            discarded += chunk.len();
            if discarded > BODY_DISCARD_BYTES_MAX {
                break;
            }
        } else {
            bytes.extend_from_slice(&chunk);
        }
    }
    if discarded > 0 {
        return Err(BodyError::TooLarge { bytes_max });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_may_name_a_channel() {
        let id = "01900000-0000-7000-8000-00000000abcd";
        let channel = parse_id(id);
        for path in [
            "/api/servers/x/channels/{}/messages",
            "/api/cluster/channels/{}",
        ] {
            assert_eq!(channel_in(&path.replace("{}", id)), channel, "{path}");
        }
        for path in [
            "/api/servers/x/channels",
            "/api/servers/x/channels/y",
            "/",
            "",
        ] {
            assert_eq!(channel_in(path), None, "{path}");
        }
    }

    fn headers(name: &'static str, values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn keys() {
        let key = |values: &[&str]| idempotency_key(&headers("idempotency-key", values));
        assert_eq!(key(&[]).unwrap(), None);
        assert_eq!(key(&["k-1"]).unwrap().unwrap().as_str(), "k-1");
        for bad in [&[""][..], &["a\tb"], &["a", "a"]] {
            assert!(key(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn content_types() {
        let is = |value: &str| is_json(&headers("content-type", &[value]));
        assert!(is("application/json"));
        assert!(is("Application/JSON ; charset=utf-8"));
        assert!(!is("text/plain"));
        assert!(!is("application/jsonx"));
        assert!(!is_json(&HeaderMap::new()));
    }
}
